//! Merged disks: one EROFS file per image, for virtual machines (`docs/adr/0043`).
//!
//! A [`Disk`] is merged from the bootstraps of mounted layers, so it holds exactly the tree of their overlay. The FUSE mount shows it as
//! `v/<id>/layer.erofs`. Its metadata and its record are files, so a restarted snapshotter serves the same bytes under the same id.

use std::collections::{HashMap, HashSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_fuse::mounts::{self, DeviceReads, ErofsSource, MountError};
use d7y_image::{DiskExtent, ImageUuid, MergedDisk, ReadError, WriteError, merge_layers, read_bootstrap};
use d7y_types::{LayerRef, Sha256Digest};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::layers::disk_file::{DiskFile, pack};
use crate::layers::filesystem::{DISK_FILE, DISKS, TREES};
use crate::layers::needs::Needs;
use crate::layers::reads::Source;
use crate::layers::registry::{MountId, MountRecord, RegistryError};
use crate::layers::session::switch_flush_off;
use crate::layers::table::{Layers, LayersParts};
use crate::place::{is_mount_point, numbers_in, remove_partial_files, write_whole};

/// All merged disks of the node.
pub struct Disks {
    parts: LayersParts,
    layers: Arc<Layers>,
    /// By [`identity`].
    known: Mutex<HashMap<Sha256Digest, Arc<Disk>>>,
    /// One merge runs at a time. That bounds the memory for trees, and concurrent starts of one image share the result.
    merging: Mutex<()>,
}

/// A disk is served, and its layers are pinned, for at least as long as a reference to it exists.
#[derive(Debug)]
pub struct Disk {
    id: MountId,
    layers: Vec<Sha256Digest>,
    /// When it was last in use. The lock is also held while the disk is mounted on the host.
    used: Mutex<Instant>,
}

#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error("containerd unpacked a layer of the image, or the image has no layers")]
    Unpacked,
    #[error("the image does not fit one EROFS disk")]
    TooLarge(#[from] WriteError),
    #[error("the file system metadata of a mounted layer is malformed")]
    Bootstrap(#[from] ReadError),
    #[error("failed to read or write the metadata of the virtual machine's image disk")]
    File(#[from] io::Error),
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error(transparent)]
    Mount(#[from] MountError),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct DiskRecord {
    identity: Sha256Digest,
    /// Each layer with the layout of its device, the lowest first.
    layers: Vec<(LayerRef, Sha256Digest)>,
    /// Where the bytes of the metadata file lie on the disk. Earlier releases have none, and their file is the beginning of the disk.
    #[serde(default)]
    head_extents: Vec<(u64, u64)>,
    extents: Vec<DiskExtent>,
}

impl Disk {
    pub fn id(&self) -> MountId {
        self.id
    }
}

impl Disks {
    /// Serves the previous snapshotter's disks again if its FUSE connection is `live`, and deletes them otherwise. Must run before the
    /// session starts and before [`Layers::adopt`], which decides the first pins.
    pub fn adopt(parts: LayersParts, layers: Arc<Layers>, live: bool) -> Self {
        let disks = Self { parts, layers, known: Mutex::default(), merging: Mutex::default() };
        let place = &disks.parts.place;
        remove_partial_files(&place.disk_heads());
        remove_partial_files(&place.disk_records());
        let found = [place.disk_records(), place.disk_heads(), place.disk_mount_points()]
            .map(|path| numbers_in(&path).unwrap_or_default());
        for id in found.into_iter().flatten().map(MountId).collect::<HashSet<_>>() {
            let record = fs::read(place.disk_record(id)).ok().filter(|_| live);
            match record.map(|record| disks.serve(id, serde_json::from_slice(&record)?)) {
                Some(Ok(_)) => {}
                Some(Err(error)) => {
                    tracing::error!(%id, %error, "a virtual machine's image disk is damaged; restart the containers that use it");
                    disks.delete(id);
                }
                None => disks.delete(id),
            }
        }
        disks
    }

    pub fn get(&self, id: MountId) -> Option<Arc<Disk>> {
        self.known.lock().values().find(|disk| disk.id == id).cloned()
    }

    /// The disk that equals an overlay of `lowers`, the topmost first. Merges it on first use. Blocks.
    pub fn merged(&self, lowers: &[PathBuf]) -> Result<Arc<Disk>, DiskError> {
        let records = self.parts.registry.records();
        let layers =
            lowers.iter().rev().map(|lower| self.mount_id(lower).and_then(|id| records.get_key_value(&id)));
        let layers = layers.collect::<Option<Vec<_>>>().filter(|layers| !layers.is_empty());
        let layers = layers.ok_or(DiskError::Unpacked)?;
        let identity = identity(layers.iter().map(|(_, record)| *record));
        let known = || self.known.lock().get(&identity).cloned();
        let disk = match known() {
            Some(disk) => disk,
            None => {
                let _alone = self.merging.lock();
                known().map_or_else(|| self.merge(identity, &layers), Ok)?
            }
        };
        *disk.used.lock() = Instant::now();
        Ok(disk)
    }

    /// The disk's file in the FUSE mount.
    pub fn path(&self, disk: &Disk) -> PathBuf {
        self.parts.place.fuse().join(DISKS).join(disk.id.to_string()).join(DISK_FILE)
    }

    /// Mounts the disk on the host, unless it is mounted, and returns the mount point. Blocks.
    pub fn mount(&self, disk: &Disk) -> Result<PathBuf, DiskError> {
        let _alone = disk.used.lock();
        let target = self.parts.place.disk_mount_point(disk.id);
        fs::create_dir_all(&target)?;
        if !is_mount_point(&target)? {
            let source = ErofsSource {
                bootstrap: &self.path(disk),
                devices: &[],
                device_reads: DeviceReads::Buffered,
                read_ahead_kb: mounts::LAZY_READ_AHEAD_KB,
            };
            mounts::mount_erofs(&source, &target)?;
        }
        Ok(target)
    }

    /// Deletes unused disks: at once if their image is gone, and otherwise after `idle`. Blocks.
    pub fn sweep(&self, needs: impl Fn() -> Arc<Needs>, idle: Duration) {
        if self.known.lock().is_empty() {
            return;
        }
        let needs = needs();
        self.known.lock().retain(|_, disk| {
            let Some(mut used) = disk.used.try_lock() else { return true };
            if Arc::strong_count(disk) > 1 {
                *used = Instant::now();
                return true;
            }
            let is_recent =
                used.elapsed() < idle && disk.layers.iter().all(|layer| needs.of_image(*layer, None));
            let stays = is_recent || mounts::unmount(&self.parts.place.disk_mount_point(disk.id)).is_err();
            if !stays {
                self.delete(disk.id);
            }
            stays
        });
    }

    /// The id of a lower directory that is a mounted layer, with either driver.
    pub fn mount_id(&self, lower: &Path) -> Option<MountId> {
        let (parent, place) = (lower.parent()?, &self.parts.place);
        let is_layer = parent == place.mount_points() || parent == place.fuse().join(TREES);
        lower.file_name()?.to_str()?.parse().ok().filter(|_| is_layer).map(MountId)
    }

    fn merge(
        &self,
        identity: Sha256Digest,
        layers: &[(&MountId, &MountRecord)],
    ) -> Result<Arc<Disk>, DiskError> {
        let (began, place) = (Instant::now(), &self.parts.place);
        let mut trees = Vec::new();
        for (id, _) in layers {
            trees.push(read_bootstrap(&fs::read(place.bootstrap(**id))?)?);
        }
        let uuid = ImageUuid::derived(identity, identity, None);
        let MergedDisk { head, extents } = merge_layers(&trees.iter().collect::<Vec<_>>(), uuid)?;
        drop(trees);
        let (packed, head_extents) = pack(&head);
        let layers = layers.iter().map(|(_, record)| (record.layer.clone(), record.key.layout)).collect();
        let (id, record) =
            (self.parts.registry.reserve()?, DiskRecord { identity, layers, head_extents, extents });
        let encoded = serde_json::to_vec(&record).expect("a record is plain data");
        DirBuilder::new().recursive(true).mode(0o700).create(place.disk_heads())?;
        // A head counts only once its record exists.
        let disk = fs::write(place.disk_head(id), &packed)
            .and_then(|()| write_whole(&place.disk_record(id), &encoded))
            .and_then(|()| self.serve(id, record))
            .inspect_err(|_| self.delete(id))?;
        // A hypervisor must be able to close the disk while no snapshotter runs.
        switch_flush_off(&self.path(&disk))?;
        self.parts.metrics.disk_merged(began.elapsed());
        tracing::info!(%id, metadata_bytes = packed.len(), took = ?began.elapsed(), "merged an image's layers into one disk for virtual machines");
        Ok(disk)
    }

    fn serve(
        &self,
        id: MountId,
        DiskRecord { identity, layers, head_extents, extents }: DiskRecord,
    ) -> io::Result<Arc<Disk>> {
        // The slots pin the layers at the peer, complete ones too.
        let source = |(layer, layout): &(LayerRef, Sha256Digest)| {
            Arc::new(Source { slot: self.layers.slot(layer), layout: *layout })
        };
        let head = File::open(self.parts.place.disk_head(id))?;
        self.parts
            .filesystem
            .show_disk(id, DiskFile::new(head, &head_extents, extents, layers.iter().map(source).collect())?);
        let layers = layers.iter().map(|(layer, _)| layer.task()).collect();
        let disk = Arc::new(Disk { id, layers, used: Mutex::new(Instant::now()) });
        self.known.lock().insert(identity, Arc::clone(&disk));
        Ok(disk)
    }

    /// The next start deletes whatever cannot be deleted now.
    fn delete(&self, id: MountId) {
        let place = &self.parts.place;
        self.parts.filesystem.hide(id);
        let _ = mounts::unmount_lazy(&place.disk_mount_point(id));
        let _ = fs::remove_dir(place.disk_mount_point(id));
        let _ = fs::remove_file(place.disk_record(id));
        let _ = fs::remove_file(place.disk_head(id));
    }
}

/// Hashes everything that decides a disk's bytes. A layer's backing does not, so an image keeps its disk when it becomes complete.
fn identity<'r>(layers: impl Iterator<Item = &'r MountRecord>) -> Sha256Digest {
    let mut hash = Sha256::new();
    for MountRecord { key, .. } in layers {
        hash.update([key.layer.0, key.layout.0, key.chain.map_or([0; 32], |chain| chain.0)].as_flattened());
        hash.update(key.form.0.to_le_bytes());
    }
    Sha256Digest(hash.finalize().into())
}
