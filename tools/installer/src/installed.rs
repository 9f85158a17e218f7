//! What setup has recorded on this host, for its next run and for the commands that report on the host.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::containerd::{Record, Stage};

/// What `d7y status` and `d7y doctor` say while [`is_uninstalling`] is true.
pub const UNINSTALLING: &str =
    "d7y is being uninstalled: new pods no longer use it, and it is removed when its last container is gone";
pub(crate) const UNINSTALL_UNIT: &str = "d7y-uninstall.service";
pub(crate) const STATE_FILE: &str = "/var/lib/d7y/setup.json";
pub(crate) const HOME: &str = "/var/lib/d7y";

/// True while an uninstall waits for the last container.
pub fn is_uninstalling() -> bool {
    let record = Record::load(Path::new("/")).ok().flatten();
    uninstall_unit().exists() && record.is_some_and(|record| record.stage == Stage::Draining)
}

pub(crate) fn uninstall_unit() -> PathBuf {
    Path::new("/etc/systemd/system").join(UNINSTALL_UNIT)
}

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
        fs::read(root.join(STATE_FILE.trim_start_matches('/')))
            .ok()
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .unwrap_or_default()
    }
}

/// The data of a daemon, which may be on another disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Data {
    Store,
    Snapshots,
}

impl Data {
    pub const ALL: [Self; 2] = [Self::Store, Self::Snapshots];

    pub fn of(daemon: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|data| data.daemon() == daemon)
    }

    pub fn daemon(self) -> &'static str {
        match self {
            Self::Store => "d7y-peer",
            Self::Snapshots => "d7y-snapshotter",
        }
    }

    /// The path of its key in the daemon's configuration.
    pub fn key(self) -> &'static [&'static str] {
        match self {
            Self::Store => &["store", "directory"],
            Self::Snapshots => &["rootDirectory"],
        }
    }

    pub fn default_path(self) -> PathBuf {
        Path::new(HOME).join(self.name())
    }

    pub fn in_containerd(self, containerd: &Path) -> PathBuf {
        containerd.join("d7y").join(self.name())
    }

    fn name(self) -> &'static str {
        self.daemon().trim_start_matches("d7y-")
    }
}
