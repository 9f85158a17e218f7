//! A cloud's disk for a host: ext4 on loop devices, with limits on bytes, operations and dirty memory.
//!
//! The `throttle` module has the devices and their limits.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result};

use super::command::{command, run};
use super::disk::Disk;
use super::lab::Lab;
use super::places::make_dir;
pub use super::throttle::DiskLimits;
use super::throttle::{self, Devices};

/// The file behind a disk is sparse.
const DISK_BYTES: u64 = 40 << 30;

/// A mounted disk, which ends with the lab.
pub struct SlowDisk {
    devices: Devices,
    lab: String,
    mount_point: PathBuf,
}

impl SlowDisk {
    /// Mounts a disk without limits for a host that is added later. `directory` is relative to the host's, and may be empty.
    ///
    /// # Errors
    /// The machine has no I/O controller or loop devices, or e2fsprogs is older than 1.47.
    pub fn mount(lab: &Lab, host: &str, directory: &str) -> Result<Self> {
        let image = throttle::image_of(lab.dir(), host);
        let (mount_point, target) = (image.with_extension("mount"), lab.dir().join(host).join(directory));
        lab.while_open(|| {
            File::create(&image)?.set_len(DISK_BYTES)?;
            let devices = Devices::attach(lab.id(), &image)?;
            let upper = devices.path();
            // Otherwise ext4 zeroes its inode tables in the background, at the disk's expense.
            run(command("mkfs.ext4", ["-q", "-m0", "-Eassume_storage_prezeroed=1,nodiscard"]).arg(&upper))?;
            [&mount_point, &target].into_iter().try_for_each(make_dir)?;
            run(&mut command("mount", [&upper, &mount_point]))?;
            make_dir(mount_point.join("data"))?;
            run(command("mount", ["--bind"]).arg(mount_point.join("data")).arg(&target))?;
            Ok(Self { devices, lab: lab.id().to_owned(), mount_point })
        })
    }

    /// Sets the limits, or lifts them with `None`.
    ///
    /// # Errors
    /// The kernel is older than 6.2, which added the limit on a device's dirty memory.
    pub fn limit(&self, limits: Option<DiskLimits>) -> Result<()> {
        self.devices.limit(&self.lab, limits)
    }

    /// The bytes that have reached the disk since it was mounted.
    ///
    /// # Errors
    /// The device is gone.
    pub fn written_bytes(&self) -> Result<u64> {
        self.devices.written_bytes()
    }

    /// The space that files take, including data that is not written yet.
    ///
    /// # Errors
    /// The disk is gone.
    pub fn used_bytes(&self) -> Result<u64> {
        let stat = rustix::fs::statvfs(&self.mount_point)?;
        Ok((stat.f_blocks - stat.f_bfree) * stat.f_frsize)
    }

    /// Writes the disk's files and drops them from the page cache.
    ///
    /// # Errors
    /// A file cannot be opened.
    pub fn evict(&self) -> Result<()> {
        rustix::fs::syncfs(File::open(&self.mount_point)?)?;
        evict_below(&self.mount_point).context("failed to drop a disk's files from the page cache")
    }

    /// Reads the disk's files into the page cache. Some virtual machines drop pages that have been idle for half a minute.
    ///
    /// # Errors
    /// find or cat is missing.
    pub fn load(&self) -> Result<()> {
        // Daemons may delete files meanwhile, so the status is not checked.
        let mut find = command("find", [&self.mount_point]);
        find.args(["-xdev", "-type", "f", "-exec", "cat", "{}", "+"])
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        find.status().map(drop).context("failed to read a disk's files")
    }

    /// As [`Disk::fill_to`].
    ///
    /// # Errors
    /// The filler file cannot be written.
    pub fn fill_to(&self, percent: u64) -> Result<()> {
        Disk::at(self.mount_point.clone()).fill_to(percent)
    }
}

fn evict_below(directory: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            evict_below(&entry.path())?;
        } else if entry.file_type()?.is_file() {
            rustix::fs::fadvise(File::open(entry.path())?, 0, None, rustix::fs::Advice::DontNeed)?;
        }
    }
    Ok(())
}
