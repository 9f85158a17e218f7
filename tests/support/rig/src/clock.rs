//! A wall clock of a process's own, by libfaketime. The monotonic clock and the times of files stay the machine's.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use nix::unistd::Pid;

/// A file that says how far the clock is off; the process reads it at every look at the time.
#[derive(Clone, Debug)]
pub struct Clock {
    library: PathBuf,
    file: PathBuf,
}

impl Clock {
    /// One that is right.
    ///
    /// # Errors
    /// libfaketime is not installed, or the file cannot be written.
    pub fn new(file: PathBuf) -> Result<Self> {
        let library = library().context("libfaketime is not installed: cargo xtask setup")?;
        let clock = Self { library, file };
        clock.set("+0y")?;
        Ok(clock)
    }

    /// Sets it ahead of the machine's or behind it, by an offset such as `+10y` or `-1h`.
    ///
    /// # Errors
    /// The disk's.
    pub fn set(&self, offset: &str) -> Result<()> {
        // The file is never empty.
        let next = self.file.with_extension("next");
        let set = fs::write(&next, offset).and_then(|()| fs::rename(&next, &self.file));
        set.with_context(|| format!("cannot write {}", self.file.display()))
    }

    /// Has a command go by this clock, where it asks the C library for the time: Go's programs do not.
    pub fn give_to(&self, command: &mut Command) {
        command.env("LD_PRELOAD", &self.library).env("FAKETIME_TIMESTAMP_FILE", &self.file);
        for setting in ["FAKETIME_NO_CACHE", "FAKETIME_DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"] {
            command.env(setting, "1");
        }
    }

    /// Removes the names of the shared memory that the library has made for a process, which keeps what it has open. A process
    /// that is killed would leave them.
    pub fn tidy_after(pid: Pid) {
        for name in ["faketime_shm", "sem.faketime_sem"] {
            let _ = fs::remove_file(format!("/dev/shm/{name}_{pid}"));
        }
    }
}

/// The library, where Debian has it.
pub fn library() -> Option<PathBuf> {
    let below = fs::read_dir("/usr/lib").ok()?.filter_map(Result::ok);
    let mut places = below.map(|entry| entry.path().join("faketime/libfaketimeMT.so.1"));
    places.find(|place| Path::exists(place))
}
