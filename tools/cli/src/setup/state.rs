//! What one run of `d7y setup` or `d7y uninstall` leaves for the next, and the lock between them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::files::{Content, Edit, Journal};

const FILE: &str = "/var/lib/d7y/setup.json";

#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct State {
    /// For each daemon, a hash of the files that it was last started with.
    pub started_with: BTreeMap<String, String>,
    /// Services whose files a run has changed. If that run was killed, the next one restarts them.
    pub to_restart: Vec<String>,
    /// The same for Docker, which restarts after them.
    pub restart_docker: bool,
    /// Whether the Helm chart's agent has installed this host.
    pub is_from_chart: bool,
}

impl State {
    /// A missing or damaged file only causes restarts.
    pub fn load() -> Self {
        Self::load_below(Path::new("/"))
    }

    pub fn load_below(root: &Path) -> Self {
        fs::read(root.join(FILE.trim_start_matches('/')))
            .ok()
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .unwrap_or_default()
    }

    pub fn save(&self, journal: &mut Journal) -> Result<()> {
        match *self == Self::load() {
            true => Ok(()),
            false => journal.apply(&Edit::new(FILE, Content::Text(serde_json::to_string(self)?))),
        }
    }
}

/// Waits for any other run. The lock is on a directory that always exists, so that no file is left after an uninstall.
pub fn lock() -> Result<File> {
    ensure!(rustix::process::geteuid().is_root(), "this command needs root; run it with sudo");
    let directory = File::open("/etc").context("cannot open /etc")?;
    directory.lock().context("cannot lock /etc")?;
    Ok(directory)
}
