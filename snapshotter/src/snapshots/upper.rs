//! Creates and measures a snapshot's own directory.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

use super::{Snapshots, usage};
use crate::error::SnapshotError;
use crate::meta::{Snapshot, SnapshotId, Usage};
use crate::snapshots::id_maps::IdMaps;

impl Snapshots {
    /// The root of what a container sees has the attributes of the upper directory: they are copied from below.
    pub fn make_directories(&self, row: &Snapshot, lower: Option<&Path>) -> Result<(), SnapshotError> {
        let (upper, work) = (self.place.upper(row.id), self.place.work(row.id));
        if upper.exists() {
            return Ok(());
        }
        let made = self.place.snapshot(row.id).join("new");
        fs::create_dir_all(&made).map_err(SnapshotError::file(&made))?;
        let below = lower.map(|lower| fs::metadata(lower).map_err(SnapshotError::file(lower))).transpose()?;
        let (mode, uid, gid) = below.map_or((0o755, 0, 0), |it| (it.mode() & 0o7777, it.uid(), it.gid()));
        chown(&made, Some(uid), Some(gid)).map_err(SnapshotError::file(&made))?;
        fs::set_permissions(&made, fs::Permissions::from_mode(mode)).map_err(SnapshotError::file(&made))?;
        if let Some(id_maps) = IdMaps::from_labels(&row.labels)? {
            id_maps.give_root(&made).map_err(SnapshotError::file(&made))?;
        }
        fs::create_dir_all(&work).map_err(SnapshotError::file(&work))?;
        fs::rename(&made, &upper).map_err(SnapshotError::file(&upper))
    }

    pub fn measure(&self, id: SnapshotId) -> Result<Usage, SnapshotError> {
        let upper = self.place.upper(id);
        // One whose layers could not be mounted yet.
        if !upper.exists() {
            return Ok(Usage::default());
        }
        let mut usage = usage::of_directory(&upper).map_err(SnapshotError::file(&upper))?;
        if let Ok(disk) = fs::metadata(self.place.writable_disk(id)) {
            usage.bytes += disk.blocks() * 512;
            usage.inodes += 1;
        }
        Ok(usage)
    }
}
