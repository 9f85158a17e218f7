//! The kernel's limit on the background requests of one connection, which include all reads through the page cache.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use rustix::fs::{Mode, OFlags, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

use crate::mount_table;

/// Replaces the limit that an earlier server of this mount has set with [`crate::Filesystem::max_background_reads`].
pub fn set_max_background_reads(mount_point: &Path, reads: u16) -> io::Result<()> {
    let connection = mount_table::find(mount_point)?.device.1;
    // A private mount, because many hosts have no fusectl under /sys. It ends with its descriptor.
    let context = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let control = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    for (name, value) in [("max_background", reads), ("congestion_threshold", congestion_threshold(reads))] {
        let flags = OFlags::WRONLY | OFlags::CLOEXEC;
        let setting = openat(&control, format!("{connection}/{name}"), flags, Mode::empty())?;
        File::from(setting).write_all(value.to_string().as_bytes())?;
    }
    Ok(())
}

/// The number of background requests from which the kernel skips read-ahead. Three quarters is the ratio of its own defaults.
pub(crate) fn congestion_threshold(max_background: u16) -> u16 {
    max_background / 4 * 3
}
