//! One file per container in a virtual machine. The host's mount table does not show what a guest uses, so these files do.

use std::fs;

use serde::{Deserialize, Serialize};

use crate::config::Rootfs;
use crate::error::VmError;
use crate::meta::SnapshotId;
use crate::place::{Place, numbers_in, write_whole};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GuestRecord {
    pub namespace: String,
    pub container: String,
    /// The form that the container was given, which is `share` after a fallback.
    pub rootfs: Rootfs,
    /// The id of its merged disk.
    pub disk: Option<u32>,
    /// Whether its reads depend on the FUSE connection.
    pub is_served: bool,
}

impl GuestRecord {
    pub fn read_all(place: &Place) -> Vec<(SnapshotId, Self)> {
        let read = |id| {
            let record =
                fs::read(place.guest_record(id)).ok().and_then(|text| serde_json::from_slice(&text).ok());
            if record.is_none() {
                tracing::warn!(snapshot = %id, "the snapshotter's record of a Kata container is damaged");
            }
            Some((id, record?))
        };
        numbers_in(&place.guest_records())
            .unwrap_or_default()
            .into_iter()
            .map(SnapshotId)
            .filter_map(read)
            .collect()
    }

    pub fn write(&self, place: &Place, id: SnapshotId) -> Result<(), VmError> {
        let (path, encoded) =
            (place.guest_record(id), serde_json::to_vec(self).expect("a record is plain data"));
        write_whole(&path, &encoded).map_err(VmError::file(&path))
    }

    /// Also removes the mount point. A record that stays is found again by the next start.
    pub fn delete(place: &Place, id: SnapshotId) {
        let _ = fs::remove_dir(place.guest_mount_point(id));
        let _ = fs::remove_file(place.guest_record(id));
    }
}
