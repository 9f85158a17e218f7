//! `/etc/d7y/containerd.json`: what `d7y setup` has told containerd and the kubelet, so that it can be restored before they start.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::layout::Layout;

/// Relative to the root directory.
pub const RECORD: &str = "etc/d7y/containerd.json";

/// How far containerd uses d7y.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    /// New pods use d7y.
    Selected,
    /// New pods use the previous snapshotter. The plugin stays for the existing containers.
    Draining,
    Removed,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Record {
    pub stage: Stage,
    pub layout: Layout,
}

impl Record {
    pub fn load(root: &Path) -> Result<Option<Self>> {
        let path = root.join(RECORD);
        let parsed = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
        };
        parsed.map(Some).with_context(|| format!("cannot read {}", path.display()))
    }

    /// Stops restoring `config`, from which the user has removed d7y by hand.
    pub fn forget(root: &Path, config: &Path) -> Result<()> {
        if Self::load(root).is_ok_and(|record| record.is_some_and(|record| record.layout.config == config)) {
            fs::remove_file(root.join(RECORD)).with_context(|| format!("cannot remove /{RECORD}"))?;
        }
        Ok(())
    }
}
