//! What is mounted of a layer: its bootstrap, resolved against the layers below it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use d7y_image::{ImageUuid, Spacing, SparseImage, layer_tree, write_bootstrap_as};
use sha2::{Digest, Sha256};

use crate::layers::device::{Decoded, Device, DeviceSlot};
use crate::layers::driver::Driver;
use crate::layers::error::LayerError;
use crate::layers::inherit::inherit;
use crate::layers::numbers::{Loader, NumberRange, can_space};
use crate::layers::registry::{Backing, Form, MountKey, MountRecord};
use crate::layers::whiteouts::drop_idle_whiteouts;
use crate::meta::RemoteLayer;
use crate::place::Place;

/// A layer that is to be mounted, and how.
pub(super) struct MountRequest {
    pub(super) remote: RemoteLayer,
    pub(super) slot: Arc<DeviceSlot>,
    /// The best that its user can take.
    pub(super) backing: Backing,
    /// The inode numbers of the layers below.
    pub(super) taken: Vec<NumberRange>,
}

/// A bootstrap ready to be mounted.
pub(super) struct Prepared {
    pub(super) record: MountRecord,
    pub(super) bootstrap: Vec<u8>,
    /// The image that EROFS mounts. The FUSE driver has none.
    pub(super) renumbered: Option<SparseImage>,
    pub(super) device: Arc<Device>,
    pub(super) loader: Option<Loader>,
    pub(super) numbers: NumberRange,
}

impl Prepared {
    /// Covers all that the mount shows. The bootstrap's UUID stands for the layer's data.
    pub(super) fn fingerprint(&self) -> u64 {
        let first = self.numbers.first().to_le_bytes();
        let hash = Sha256::new().chain_update(&self.bootstrap).chain_update(first).finalize();
        hash[..8].iter().fold(0, |all, byte| all << 8 | u64::from(*byte))
    }
}

/// `lowers` are the mounted layers below, the nearest first.
pub(super) fn prepare(
    request: &MountRequest,
    device: Arc<Device>,
    Decoded { index, share }: Decoded,
    lowers: &[PathBuf],
    (driver, spacing, place): (Driver, Spacing, &Place),
) -> Result<Prepared, LayerError> {
    let &MountRequest { ref remote, ref slot, backing, ref taken } = request;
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
    let fuse_nodes = (driver == Driver::Fuse).then(|| tree.node_count());
    let numbers = NumberRange::choose(uuid, spacing.span(&tree, bootstrap.len()), fuse_nodes, taken);
    let renumbered = match driver {
        Driver::Erofs => {
            let files = tree.node_count();
            if spacing == Spacing::Sparse
                && remote.layer.format.unpacks()
                && !can_space(files, device.bytes(), &place.bootstraps())
            {
                return Err(LayerError::TooManyFiles { layer, files });
            }
            Some(SparseImage::write(&tree, uuid, numbers.first(), spacing).map_err(unwritable)?)
        }
        Driver::Fuse => None,
    };
    let loader = Loader::in_tree(&tree);
    drop(tree);
    // The next layer may get another thread, which cannot reuse this one's heap. An index of one permit leaves little behind.
    if share.num_permits() > 1 {
        d7y_chassis::heap::trim();
    }
    drop(share);
    let backing = slot.backing(&device, backing);
    let key = MountKey {
        layer,
        layout: device.layout,
        chain,
        backing,
        form: Form::NOW,
        first_number: None,
        first_wide: Some(numbers.first()),
        driver,
    };
    let created = device.file().metadata().and_then(|found| found.created());
    let arrived = created.unwrap_or_else(|_| SystemTime::now()).duration_since(UNIX_EPOCH).ok();
    let record =
        MountRecord { key, layer: remote.layer.clone(), device_bytes: device.bytes(), ends_chain, arrived };
    Ok(Prepared { record, bootstrap, renumbered, device, loader, numbers })
}
