//! Saves what one run of `d7y setup` or `d7y uninstall` leaves for the next, and has the lock between them.

use std::fs::File;

use anyhow::{Context, Result, ensure};

use super::files::{Content, Edit, Journal};
use crate::installed::STATE_FILE;
pub use crate::installed::State;

impl State {
    pub(super) fn save(&self, journal: &mut Journal) -> Result<()> {
        match *self == Self::load() {
            true => Ok(()),
            false => journal.apply(&Edit::new(STATE_FILE, Content::Text(serde_json::to_string(self)?))),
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
