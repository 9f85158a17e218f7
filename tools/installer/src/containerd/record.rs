//! `/etc/d7y/containerd.json`: what `d7y setup` has told containerd and the kubelet, so that it can be restored before they start.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::layout::Layout;
use crate::disk::missing_as_none;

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
        let parsed = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        missing_as_none(parsed).with_context(|| format!("cannot read {}", path.display()))
    }

    /// The containerd that d7y serves. On a host with several, the one that setup connected wins over the one that is detected.
    pub fn layout_in_use(root: &Path) -> Option<Layout> {
        let recorded = Self::load(root).ok().flatten().filter(|record| record.stage != Stage::Removed);
        match (recorded.map(|record| record.layout), Layout::detect(root).ok()) {
            // The detected layout is more recent: a kubelet may have been installed since.
            (Some(recorded), Some(detected)) if recorded.socket == detected.socket => Some(detected),
            (recorded, detected) => recorded.or(detected),
        }
    }

    /// Stops restoring `config`, from which the user has removed d7y by hand.
    pub fn forget(root: &Path, config: &Path) -> Result<()> {
        if Self::load(root).is_ok_and(|record| record.is_some_and(|record| record.layout.config == config)) {
            fs::remove_file(root.join(RECORD)).with_context(|| format!("cannot remove /{RECORD}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_containerd_that_setup_connected_stays_in_use() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let in_use = || Record::layout_in_use(root.path()).unwrap().distribution;
        write("usr/bin/containerd", "");
        write("etc/systemd/system/containerd.service", "");
        let record = Record { stage: Stage::Selected, layout: Layout::detect(root.path()).unwrap() };
        write(RECORD, &serde_json::to_string(&record).unwrap());
        write("var/lib/kubelet/config.yaml", "");
        assert_eq!(in_use(), "kubeadm");
        write("etc/systemd/system/k0sworker.service", "");
        write("var/lib/k0s/bin/containerd", "");
        assert_eq!(in_use(), "containerd");
        fs::remove_file(root.path().join(RECORD)).unwrap();
        assert_eq!(in_use(), "k0s");
    }
}
