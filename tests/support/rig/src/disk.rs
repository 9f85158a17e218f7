//! A small file system of its own for a host, which a test can fill.

use std::fs::File;
use std::path::PathBuf;

use anyhow::{Context, Result};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;

use super::command::{command, run};
use super::lab::Lab;
use super::places::make_dir;

/// A hundredth of it is more than a test's image, and a fifth of it more than d7y leaves free by itself.
const DISK_BYTES: u64 = 2 << 30;

/// A mounted ext4 file system, which ends with the lab.
pub struct Disk {
    dir: PathBuf,
}

impl Disk {
    /// Mounts it at the directory of a host that is added later.
    ///
    /// # Errors
    /// `mkfs.ext4` or `mount` fails.
    pub fn mount(lab: &Lab, host: &str) -> Result<Self> {
        let (image, dir) = (lab.dir().join(format!("{host}.img")), lab.dir().join(host));
        make_dir(&dir)?;
        File::create(&image)?.set_len(DISK_BYTES)?;
        run(command("mkfs.ext4", ["-q", "-m", "0", "-O", "^has_journal"]).arg(&image))?;
        run(command("mount", ["-o", "loop"]).arg(&image).arg(&dir))?;
        Ok(Self { dir })
    }

    /// A file system that is already mounted at this directory.
    pub(super) fn at(dir: PathBuf) -> Self {
        Self { dir }
    }

    /// Resizes a filler file so that this percentage of the disk is used.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn fill_to(&self, percent: u64) -> Result<()> {
        let filler = File::create(self.dir.join("filler")).context("failed to create the filler file")?;
        let space = statvfs(&self.dir)?;
        let blocks = space.f_bavail.saturating_sub(space.f_blocks * (100 - percent) / 100);
        match fallocate(&filler, FallocateFlags::empty(), 0, (blocks * space.f_frsize).max(1)) {
            // ext4 keeps the blocks that it could allocate.
            Ok(()) | Err(Errno::NOSPC) => Ok(()),
            Err(error) => Err(error).context("failed to fill the disk"),
        }
    }
}
