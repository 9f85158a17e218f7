//! What is mounted of a layer: its bootstrap, resolved against the layers below it.

use std::fs;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::Arc;

use d7y_image::{ImageUuid, NUMBERS_PER_BLOCK, SparseImage, layer_tree, linked_files, write_bootstrap_as};
use d7y_types::BLOCK_BYTES;
use sha2::{Digest, Sha256};

use crate::layers::device::{Decoded, Device, DeviceSlot};
use crate::layers::error::LayerError;
use crate::layers::inherit::inherit;
use crate::layers::numbers::{Loader, can_space, renumber};
use crate::layers::registry::{Backing, Form, MountKey, MountRecord};
use crate::layers::session::Driver;
use crate::layers::whiteouts::drop_idle_whiteouts;
use crate::meta::RemoteLayer;
use crate::place::Place;

/// A layer that is to be mounted, and how.
pub(super) struct MountRequest {
    pub(super) remote: RemoteLayer,
    pub(super) slot: Arc<DeviceSlot>,
    /// The best that its user can take.
    pub(super) backing: Backing,
    /// See [`MountKey::first_number`].
    pub(super) first_number: Option<u32>,
}

/// A bootstrap ready to be mounted.
pub(super) struct Prepared {
    pub(super) record: MountRecord,
    pub(super) bootstrap: Vec<u8>,
    /// The image that EROFS mounts, unless that is the bootstrap.
    pub(super) renumbered: Option<SparseImage>,
    pub(super) device: Arc<Device>,
    pub(super) loader: Option<Loader>,
}

impl Prepared {
    /// How many inode numbers the bootstrap covers.
    pub(super) fn numbers(&self) -> u32 {
        let blocks = u32::try_from(self.bootstrap.len() as u64 / BLOCK_BYTES).unwrap_or(u32::MAX);
        blocks.saturating_mul(NUMBERS_PER_BLOCK)
    }

    /// Covers all that the mount shows. The bootstrap's UUID stands for the layer's data.
    pub(super) fn fingerprint(&self) -> u64 {
        let first_number = self.record.key.first_number.unwrap_or(0).to_le_bytes();
        let hash = Sha256::new().chain_update(&self.bootstrap).chain_update(first_number).finalize();
        hash[..8].iter().fold(0, |all, byte| all << 8 | u64::from(*byte))
    }
}

/// `lowers` are the mounted layers below, the nearest first.
pub(super) fn prepare(
    request: &MountRequest,
    device: Arc<Device>,
    Decoded { index, share }: Decoded,
    lowers: &[PathBuf],
    (driver, place): (Driver, &Place),
) -> Result<Prepared, LayerError> {
    let &MountRequest { ref remote, ref slot, backing, first_number } = request;
    let layer = remote.layer.task();
    let mut tree = layer_tree(&index).map_err(|source| LayerError::Read { layer, source })?;
    drop(index);
    let file = |source| LayerError::File { layer, source };
    let ends_chain = tree.settle_root();
    let inherited = inherit(&mut tree, lowers).map_err(file)?;
    let differs =
        drop_idle_whiteouts(&mut tree, if ends_chain { &[] } else { lowers }).map_err(file)? || inherited;
    let chain = differs.then_some(remote.chain_id);
    let uuid = ImageUuid::derived(layer, device.layout, chain);
    let unwritable = |source| LayerError::Write { layer, source };
    // Other formats are file systems already, and show their ACLs as they are.
    if remote.layer.format.unpacks() {
        tree.apply_acls().map_err(|source| LayerError::Acls { layer, source })?;
    }
    let bootstrap = write_bootstrap_as(&tree, uuid).map_err(unwritable)?.bytes;
    let renumbered = match driver {
        Driver::Erofs => {
            let linked = if first_number.is_none() { linked_files(&tree) } else { Vec::new() };
            if remote.layer.format.unpacks() && !can_space(linked.len(), &place.bootstraps()) {
                return Err(LayerError::HardLinks { layer, files: linked.len() });
            }
            renumber(&tree, uuid, first_number, &linked).map_err(unwritable)?
        }
        Driver::Fuse => None,
    };
    let loader = Loader::in_tree(&tree);
    drop((tree, share));
    let backing = slot.backing(&device, backing);
    let key = MountKey { layer, layout: device.layout, chain, backing, form: Form::NOW, first_number };
    let record = MountRecord { key, layer: remote.layer.clone(), device_bytes: device.bytes(), ends_chain };
    Ok(Prepared { record, bootstrap, renumbered, device, loader })
}

/// Names an open file for as long as it is open, even when its own name is gone.
pub(super) fn path_of_descriptor(file: &fs::File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}
