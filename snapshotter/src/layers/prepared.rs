//! What is mounted of a layer: its bootstrap, resolved against the layers below it.

use std::fs;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::Arc;

use d7y_image::{ImageUuid, layer_tree, write_bootstrap_as};

use crate::layers::device::{Decoded, Device};
use crate::layers::error::LayerError;
use crate::layers::inherit::inherit;
use crate::layers::registry::{Form, MountKey, MountRecord};
use crate::layers::table::Wish;
use crate::layers::whiteouts::drop_idle_whiteouts;

/// A bootstrap ready to be mounted.
pub(super) struct Prepared {
    pub(super) record: MountRecord,
    pub(super) bootstrap: Vec<u8>,
    pub(super) device: Arc<Device>,
}

/// `lowers` are the mounted layers below, the nearest first.
pub(super) fn prepare(
    wish: &Wish,
    device: Arc<Device>,
    Decoded { index, share }: Decoded,
    lowers: &[PathBuf],
) -> Result<Prepared, LayerError> {
    let Wish { remote, slot, .. } = wish;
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
    let bootstrap = write_bootstrap_as(&tree, uuid).map_err(|source| LayerError::Write { layer, source })?;
    drop((tree, share));
    let backing = slot.backing(&device, wish.backing);
    let key = MountKey { layer, layout: device.layout, chain, backing, form: Form::NOW };
    let record = MountRecord { key, layer: remote.layer.clone(), device_bytes: device.bytes(), ends_chain };
    Ok(Prepared { record, bootstrap: bootstrap.bytes, device })
}

/// Names an open file for as long as it is open, even when its own name is gone.
pub(super) fn path_of_descriptor(file: &fs::File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}
