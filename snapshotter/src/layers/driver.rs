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
    /// The driver that a setting gives on such a kernel. `None` if the setting demands EROFS and the kernel cannot mount it.
    pub fn of(choice: DriverChoice, kernel: &FileBackedErofs) -> Option<Self> {
        match (choice, kernel) {
            (DriverChoice::Auto | DriverChoice::Erofs, FileBackedErofs::Mounts)
            | (DriverChoice::Erofs, FileBackedErofs::ZeroFills) => Some(Self::Erofs),
            (DriverChoice::Erofs, _) => None,
            (DriverChoice::Auto | DriverChoice::Fuse, _) => Some(Self::Fuse),
        }
    }

    /// The driver that the snapshotter chose at its last start. Releases up to 0.4.0 do not record it.
    pub fn in_use(run_directory: &Path) -> Option<Self> {
        let name = fs::read_to_string(run_directory.join(RECORD)).ok()?;
        [Self::Erofs, Self::Fuse].into_iter().find(|driver| driver.to_string() == name)
    }

    /// Probes the kernel, and records the choice. `is_live` says that containers may be waiting for this start, which then must not fail.
    pub async fn choose(choice: DriverChoice, place: &Place, is_live: bool) -> Result<Self, DriverError> {
        let driver = match Self::by_probe(choice, place).await {
            Ok(driver) => driver,
            Err(error) if is_live => {
                let driver = Self::after_failure(&error, choice, Self::in_use(place.run()));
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

    async fn by_probe(choice: DriverChoice, place: &Place) -> Result<Self, DriverError> {
        if choice == DriverChoice::Fuse {
            return Ok(Self::Fuse);
        }
        let scratch = place.bootstraps();
        let probed = tokio::task::spawn_blocking(move || mounts::probe_file_backed_erofs(&scratch)).await;
        let kernel =
            probed.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(DriverError::Probe)?;
        let driver = Self::of(choice, &kernel).ok_or_else(|| DriverError::NoErofs(kernel.to_string()))?;
        match driver {
            Self::Fuse => tracing::info!("{kernel}; using the FUSE driver"),
            Self::Erofs if kernel == FileBackedErofs::ZeroFills => {
                tracing::warn!("{kernel}; update the kernel, or set driver to auto");
            }
            Self::Erofs => {}
        }
        Ok(driver)
    }

    /// The probe fails on a full disk. The kernel is then the same as at the last start.
    fn after_failure(error: &DriverError, choice: DriverChoice, last: Option<Self>) -> Self {
        match (error, last) {
            (DriverError::NoErofs(_), _) => Self::Fuse,
            (DriverError::Probe(_), Some(last)) => last,
            (DriverError::Probe(_), None) if choice == DriverChoice::Erofs => Self::Erofs,
            (DriverError::Probe(_), None) => Self::Fuse,
        }
    }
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

    #[test]
    fn auto_takes_erofs_only_where_it_is_safe() {
        for (kernel, auto, demanded) in [
            (FileBackedErofs::Mounts, Erofs, Some(Erofs)),
            (FileBackedErofs::ZeroFills, Fuse, Some(Erofs)),
            (FileBackedErofs::NoModule, Fuse, None),
            (FileBackedErofs::KernelRefuses(String::new()), Fuse, None),
            (FileBackedErofs::FileSystemRefuses(String::new()), Fuse, None),
        ] {
            let choices = [DriverChoice::Auto, DriverChoice::Erofs, DriverChoice::Fuse];
            let chosen = choices.map(|choice| Driver::of(choice, &kernel));
            assert_eq!(chosen, [Some(auto), demanded, Some(Fuse)], "{kernel:?}");
        }
    }

    #[tokio::test]
    async fn failed_probe_stops_only_a_start_without_mounts() {
        let directory = tempfile::tempdir().unwrap();
        let place = Place::create(&directory.path().join("root"), &directory.path().join("run")).unwrap();
        fs::remove_dir(place.bootstraps()).unwrap();
        fs::write(place.bootstraps(), "the probe cannot write below a file").unwrap();
        let choose = |is_live| Driver::choose(DriverChoice::Auto, &place, is_live);

        assert!(matches!(choose(false).await, Err(DriverError::Probe(_))));
        assert_eq!(choose(true).await.unwrap(), Fuse);
        assert_eq!(Driver::in_use(place.run()), Some(Fuse));
        fs::write(place.run().join(RECORD), Erofs.to_string()).unwrap();
        assert_eq!(choose(true).await.unwrap(), Erofs);
    }
}
