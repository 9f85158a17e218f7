//! Chooses the driver for new mounts at each start of the snapshotter (`docs/adr/0064`).
//!
//! A mount keeps the driver that made it, so a node can have mounts of both.

use std::fs;
use std::io;
use std::path::Path;

use d7y_fuse::mounts::{self, FileBackedErofs};

use crate::config::DriverChoice;
use crate::place::{Place, write_whole};

/// The file in the run directory that names the driver of new mounts.
const RECORD: &str = "driver";

/// What serves a layer's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Driver {
    /// The kernel's EROFS; FUSE serves the devices only.
    Erofs,
    /// FUSE serves all.
    #[default]
    Fuse,
}

#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    #[error("{0}; set driver to auto or fuse")]
    NoErofs(String),
    #[error("cannot find out whether the kernel mounts EROFS from plain files")]
    Probe(#[source] io::Error),
}

impl Driver {
    /// The driver that the snapshotter chose at its last start. Releases up to 0.4.0 do not record it.
    pub fn in_use(run_directory: &Path) -> Option<Self> {
        let name = fs::read_to_string(run_directory.join(RECORD)).ok()?;
        [Self::Erofs, Self::Fuse].into_iter().find(|driver| driver.to_string() == name)
    }

    /// Records the choice, after a probe of the kernel if it is EROFS. `is_live` says that containers may be waiting for this start, which
    /// then must not fail.
    pub async fn choose(choice: DriverChoice, place: &Place, is_live: bool) -> Result<Self, DriverError> {
        let probed = match choice {
            DriverChoice::Auto | DriverChoice::Fuse => Ok(Self::Fuse),
            DriverChoice::Erofs => probe_erofs(place).await.map(|()| Self::Erofs),
        };
        let driver = match probed {
            Ok(driver) => driver,
            Err(error) if is_live => {
                let driver = match error {
                    DriverError::NoErofs(_) => Self::Fuse,
                    // The probe fails on a full disk. The kernel is then the same as at the last start.
                    DriverError::Probe(_) => Self::in_use(place.run()).unwrap_or(Self::Erofs),
                };
                let error = &error as &dyn std::error::Error;
                tracing::warn!(error, "using the {driver} driver until the snapshotter restarts");
                driver
            }
            Err(error) => return Err(error),
        };
        if let Err(error) = write_whole(&place.run().join(RECORD), driver.to_string().as_bytes()) {
            tracing::warn!(%error, "failed to record the driver, so d7y doctor may name another one");
        }
        Ok(driver)
    }
}

async fn probe_erofs(place: &Place) -> Result<(), DriverError> {
    let scratch = place.bootstraps();
    let probed = tokio::task::spawn_blocking(move || mounts::probe_file_backed_erofs(&scratch)).await;
    match probed.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(DriverError::Probe)? {
        FileBackedErofs::Mounts => {}
        kernel @ FileBackedErofs::ZeroFills => {
            tracing::warn!("{kernel}; update the kernel, or set driver to auto")
        }
        kernel => return Err(DriverError::NoErofs(kernel.to_string())),
    }
    Ok(())
}

impl std::fmt::Display for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Erofs => "EROFS",
            Self::Fuse => "FUSE",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Driver::{Erofs, Fuse};
    use super::*;

    #[tokio::test]
    async fn failed_probe_stops_only_a_start_of_erofs_without_mounts() {
        let directory = tempfile::tempdir().unwrap();
        let place = Place::create(&directory.path().join("root"), &directory.path().join("run")).unwrap();
        fs::remove_dir(place.bootstraps()).unwrap();
        fs::write(place.bootstraps(), "the probe cannot write below a file").unwrap();
        let choose = |choice, is_live| Driver::choose(choice, &place, is_live);

        assert!(matches!(choose(DriverChoice::Erofs, false).await, Err(DriverError::Probe(_))));
        assert_eq!(choose(DriverChoice::Erofs, true).await.unwrap(), Erofs);
        assert_eq!(choose(DriverChoice::Auto, false).await.unwrap(), Fuse);
        assert_eq!(Driver::in_use(place.run()), Some(Fuse));
        assert_eq!(choose(DriverChoice::Erofs, true).await.unwrap(), Fuse);
    }
}
