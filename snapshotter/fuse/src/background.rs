//! The kernel's limits on the background requests of one connection, which include all reads through the page cache.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use rustix::fs::{Mode, OFlags, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

use crate::mount_table;

/// Limits on the reads through the page cache that are pending at once, whichever file they are for.
#[derive(Debug, Clone, Copy)]
pub struct BackgroundReads {
    /// Further reads wait in the kernel.
    pub most: u16,
    /// From this number on, the kernel sends no read that only runs ahead of its reader.
    pub congested_from: u16,
}

impl Default for BackgroundReads {
    /// The kernel's own limit of 12 would let a dozen reads that wait for the network stop all others.
    fn default() -> Self {
        Self { most: 256, congested_from: 192 }
    }
}

/// Replaces the limits that an earlier server of this mount has set with [`crate::Filesystem::background_reads`].
pub fn set_background_reads(mount_point: &Path, reads: BackgroundReads) -> io::Result<()> {
    let connection = mount_table::find(mount_point)?.device.1;
    // A private mount, because many hosts have no fusectl under /sys. It ends with its descriptor.
    let context = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let control = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    for (name, value) in [("max_background", reads.most), ("congestion_threshold", reads.congested_from)] {
        let flags = OFlags::WRONLY | OFlags::CLOEXEC;
        let setting = openat(&control, format!("{connection}/{name}"), flags, Mode::empty())?;
        File::from(setting).write_all(value.to_string().as_bytes())?;
    }
    Ok(())
}
