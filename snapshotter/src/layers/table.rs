//! [`Layers`] is the table of mounted layers. `chain` mounts the `ChainLayer`s of one image, from the bottom up.

mod caching;
mod chain;

use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_fuse::mounts::{self, DeviceReads, ErofsSource, MountError, Stacked};
use d7y_image::{Spacing, SparseImage, Tree, read_bootstrap};
use d7y_peer_client::LocalClient;
use d7y_types::{LayerRef, Sha256Digest};
use parking_lot::Mutex;

pub use chain::Mounted;

use crate::layers::device::DeviceSlot;
use crate::layers::driver::Driver;
use crate::layers::erofs::{self, path_of_descriptor};
use crate::layers::error::LayerError;
use crate::layers::filesystem::{DEVICES, LayerFilesystem, LayerNode, TREES};
use crate::layers::needs::Needs;
use crate::layers::numbers::{FuseNumbers, Loader, NumberRange};
use crate::layers::page_cache::MountedLayer;
use crate::layers::pins::Pins;
use crate::layers::prepared::Prepared;
use crate::layers::reads::Source;
use crate::layers::registry::{Backing, MountId, MountKey, MountRecord, Registry};
use crate::layers::session::switch_flush_off;
use crate::layers::tree::{ServedTree, files_at};
use crate::meta::RemoteLayer;
use crate::metrics::{Metrics, MountKind};
use crate::place::{Place, write_whole};

/// How long a device may take to be opened anew after the peer restarted.
const REFRESH_DEADLINE: Duration = Duration::from_secs(30);
/// Of an entry that nobody uses: the table's own and the caller's.
const IDLE_REFERENCES: usize = 2;

/// One layer of a chain to be stacked.
#[derive(Debug, Clone)]
pub enum ChainLayer {
    Remote(Box<RemoteLayer>),
    /// Unpacked by containerd.
    Directory(PathBuf),
}

/// All layers that are, or were, mounted.
pub struct Layers {
    parts: LayersParts,
    pins: Pins,
    slots: Mutex<HashMap<Sha256Digest, Arc<DeviceSlot>>>,
    entries: Mutex<HashMap<MountKey, Arc<Entry>>>,
    /// Which mount a layer has on which chain, as found out when it was mounted there.
    decided: Mutex<HashMap<DecidedFor, Decided>>,
}

#[derive(Clone)]
pub struct LayersParts {
    pub peer: LocalClient,
    pub registry: Arc<Registry>,
    pub filesystem: Arc<LayerFilesystem>,
    /// The driver of new mounts.
    pub driver: Driver,
    /// How inode numbers are kept apart.
    pub spacing: Spacing,
    pub place: Place,
    pub metrics: Metrics,
}

/// One mount. The lock is held while it is mounted and unmounted, on threads that may block.
#[derive(Debug, Default)]
struct Entry(Mutex<Option<MountedAt>>);

impl Entry {
    /// `None` also while it is being mounted or unmounted.
    fn mounted_id(&self) -> Option<MountId> {
        self.0.try_lock()?.as_ref().map(|mounted| mounted.id)
    }
}

#[derive(Debug)]
struct MountedAt {
    id: MountId,
    path: PathBuf,
    /// When a container was last known to need it.
    used: Instant,
    /// Set while EROFS reads the device through the page cache.
    buffered_since: Option<Instant>,
    /// Keeps the layer pinned.
    slot: Arc<DeviceSlot>,
}

/// A layer on a chain, with a backing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct DecidedFor(Sha256Digest, Sha256Digest, Backing);

impl DecidedFor {
    fn new(remote: &RemoteLayer, backing: Backing) -> Self {
        Self(remote.layer.task(), remote.chain_id, backing)
    }
}

/// The mount of a layer on a chain, and what the layers above need to know about it.
#[derive(Debug, Clone, Copy)]
struct Decided {
    key: MountKey,
    /// The layer hides all that lies below it.
    ends_chain: bool,
    loader: Option<Loader>,
    numbers: NumberRange,
}

impl Layers {
    pub fn new(parts: LayersParts) -> Self {
        let (slots, entries, decided) = Default::default();
        Self { parts, pins: Pins::default(), slots, entries, decided }
    }

    pub fn pins(&self) -> &Pins {
        &self.pins
    }

    /// Where the kernel refuses the device itself (not every file system can stand below EROFS), it is served.
    fn mount_as_well_as_can_be(
        &self,
        mut prepared: Prepared,
        slot: &Arc<DeviceSlot>,
    ) -> Result<(MountKey, (Arc<Entry>, PathBuf)), LayerError> {
        let mounted = match self.mount_prepared(&prepared, slot) {
            Err(LayerError::Mount(error)) if prepared.record.key.backing == Backing::Direct => {
                let (layer, cause) = (prepared.record.key.layer, &error as &dyn std::error::Error);
                tracing::warn!(%layer, error = cause, "cannot mount a fully downloaded layer directly from disk; using FUSE");
                self.parts.metrics.mounted(MountKind::Refused);
                slot.refuse_direct();
                prepared.record.key.backing = Backing::Served;
                self.mount_prepared(&prepared, slot)
            }
            mounted => mounted,
        };
        Ok((prepared.record.key, mounted?))
    }

    fn mount_prepared(
        &self,
        prepared: &Prepared,
        slot: &Arc<DeviceSlot>,
    ) -> Result<(Arc<Entry>, PathBuf), LayerError> {
        let record = &prepared.record;
        let entry = Arc::clone(self.entries.lock().entry(record.key).or_default());
        let mut state = entry.0.lock();
        if let Some(mounted) = &mut *state {
            mounted.used = Instant::now();
            let path = mounted.path.clone();
            drop(state);
            return Ok((entry, path));
        }
        let fingerprint = (record.key.driver == Driver::Fuse).then(|| prepared.fingerprint());
        let id = self.parts.registry.id(record, fingerprint)?;
        match self.mount_as(id, prepared, slot) {
            Ok(mounted) => {
                let path = state.insert(mounted).path.clone();
                self.parts.metrics.mount_added();
                self.parts.metrics.mounted(match record.key.backing {
                    Backing::Served => MountKind::Served,
                    Backing::Direct => MountKind::Direct,
                });
                drop(state);
                Ok((entry, path))
            }
            Err(error) => {
                self.forget(&[id]);
                drop(state);
                self.drop_unused(&record.key, &entry);
                Err(error)
            }
        }
    }

    /// Takes an entry out of the table that only the table and the caller know.
    fn drop_unused(&self, key: &MountKey, entry: &Arc<Entry>) {
        let mut entries = self.entries.lock();
        if Arc::strong_count(entry) == IDLE_REFERENCES {
            entries.remove(key);
        }
    }

    fn mount_as(
        &self,
        id: MountId,
        prepared: &Prepared,
        slot: &Arc<DeviceSlot>,
    ) -> Result<MountedAt, LayerError> {
        let Prepared { record, bootstrap, device, .. } = prepared;
        let layer = record.key.layer;
        let file = |source| LayerError::File { layer, source };
        let place = &self.parts.place;
        write_whole(&place.bootstrap(id), bootstrap).map_err(file)?;
        let (path, reads) = match (&prepared.renumbered, record.key.backing) {
            (None, _) => {
                let tree = read_bootstrap(bootstrap).map_err(|source| LayerError::Read { layer, source })?;
                self.show(id, record, slot, Some(tree));
                switch_flush_off(&self.served_device(id)).map_err(file)?;
                (place.fuse().join(TREES).join(id.to_string()), DeviceReads::Direct)
            }
            (Some(image), Backing::Served) => {
                self.show(id, record, slot, None);
                self.mount_erofs(id, prepared, image, &self.served_device(id))?
            }
            // By its descriptor: under the path another peer process may have put another layout meanwhile.
            (Some(image), Backing::Direct) => {
                self.mount_erofs(id, prepared, image, &path_of_descriptor(device.file()))?
            }
        };
        let used = Instant::now();
        let buffered_since = (reads == DeviceReads::Buffered).then_some(used);
        Ok(MountedAt { id, path, used, buffered_since, slot: Arc::clone(slot) })
    }

    fn mount_erofs(
        &self,
        id: MountId,
        prepared: &Prepared,
        image: &SparseImage,
        device: &Path,
    ) -> Result<(PathBuf, DeviceReads), LayerError> {
        let (place, key) = (&self.parts.place, prepared.record.key);
        let file = |source| LayerError::File { layer: key.layer, source };
        let target = place.mount_point(id);
        fs::create_dir_all(&target).map_err(file)?;
        let device_reads = caching::device_reads(&prepared.device, key.backing);
        let read_ahead_kb = match key.backing {
            Backing::Served => mounts::LAZY_READ_AHEAD_KB,
            Backing::Direct => mounts::READ_AHEAD_KB,
        };
        let bootstrap = &place.renumbered_bootstrap(id);
        let source = ErofsSource { bootstrap, devices: &[device], device_reads, read_ahead_kb };
        match erofs::mount(image, source, &target) {
            // A full disk must not count as the kernel's refusal of a direct mount.
            Err(MountError::Image(source)) => return Err(file(source)),
            mounted => mounted?,
        }
        Ok((target, device_reads))
    }

    fn served_device(&self, id: MountId) -> PathBuf {
        self.parts.place.fuse().join(DEVICES).join(id.to_string())
    }

    fn show(&self, id: MountId, record: &MountRecord, slot: &Arc<DeviceSlot>, tree: Option<Tree>) {
        let source = Arc::new(Source { slot: Arc::clone(slot), layout: record.key.layout });
        let tree = tree
            .map(|tree| Arc::new(ServedTree::new(tree, FuseNumbers::new(id, &record.key), record.arrived)));
        self.parts.filesystem.show(id, LayerNode { source, device_bytes: record.device_bytes, tree });
    }

    /// Shows again what an earlier snapshotter had mounted, as far as it still is, and forgets the rest. Before the
    /// session starts; `live` says that the FUSE mount outlived that snapshotter.
    pub fn adopt(&self, live: bool) -> Result<(), LayerError> {
        let mounted = mounts::mount_points_below(&self.parts.place.mount_points())?;
        let mounted: HashSet<PathBuf> = mounted.into_iter().map(|mount| mount.path).collect();
        let mut stale = Vec::new();
        for (id, record) in self.parts.registry.records() {
            if !live || !self.adopt_one(id, &record, &mounted) {
                stale.push(id);
            }
        }
        self.forget(&stale);
        let records = self.parts.registry.records();
        self.parts.place.keep_bootstraps(|id| records.contains_key(&id));
        let pinned = self.slots.lock().keys().copied().collect();
        self.pins.replace_with(|| pinned);
        Ok(())
    }

    fn adopt_one(&self, id: MountId, record: &MountRecord, mounted: &HashSet<PathBuf>) -> bool {
        let place = &self.parts.place;
        let (path, tree) = match record.key.driver {
            Driver::Erofs if !is_mounted(&place.mount_point(id), mounted) => return false,
            Driver::Erofs => (place.mount_point(id), None),
            // The previous snapshotter died before it made the mount point of an EROFS mount.
            Driver::Fuse if record.key.backing == Backing::Direct => return false,
            Driver::Fuse => {
                let bootstrap = fs::read(place.bootstrap(id)).ok();
                let Some(tree) = bootstrap.and_then(|bytes| read_bootstrap(&bytes).ok()) else {
                    return false;
                };
                (place.fuse().join(TREES).join(id.to_string()), Some(tree))
            }
        };
        let slot = self.slot(&record.layer);
        if record.key.backing == Backing::Served {
            self.show(id, record, &slot, tree);
        }
        let used = Instant::now();
        let buffered_since = (record.key.driver == Driver::Erofs).then_some(used);
        let entry = Entry(Mutex::new(Some(MountedAt { id, path, used, buffered_since, slot })));
        self.entries.lock().insert(record.key, Arc::new(entry));
        self.parts.metrics.mount_added();
        true
    }

    /// Unmounts the layers that nothing needs: neither a container, nor somebody who holds a [`Mounted`]; those of an
    /// image that is still here once no container has needed them for `idle`. Blocks.
    ///
    /// `needs` is asked again under the lock of each layer that is to go: a snapshot may have come since. What a container
    /// stands on stays in any case, whether its snapshot is known or not.
    pub fn sweep(&self, needs: impl Fn() -> Arc<Needs>, idle: Duration) {
        let all = self.entries_where(|_| true);
        let at_first = needs();
        let stacked = LazyCell::new(|| Stacked::read().ok());
        let is_stacked = |path: &Path| stacked.as_ref().is_none_or(|stacked| stacked.has(path));
        for (key, entry) in all {
            let is_needed = |needs: &Needs, mounted: &mut MountedAt| {
                if needs.of_container(key.layer, key.chain) {
                    mounted.used = Instant::now();
                    return true;
                }
                let is_recent = mounted.used.elapsed() < idle && needs.of_image(key.layer, key.chain);
                is_recent && !self.is_superseded(&key)
            };
            self.unmount(&key, &entry, |mounted| {
                is_needed(&at_first, mounted) || is_needed(&needs(), mounted) || is_stacked(&mounted.path)
            });
        }
        let needs = needs();
        self.decided.lock().retain(|_, decided| self.entries.lock().contains_key(&decided.key));
        let mut slots = self.slots.lock();
        slots.retain(|layer, slot| Arc::strong_count(slot) > 1 || needs.of_container(*layer, None));
        self.pins.replace_with(|| slots.keys().copied().collect());
    }

    /// Whether the next container gets another mount of the same layer, which stands already.
    fn is_superseded(&self, key: &MountKey) -> bool {
        let direct = MountKey { backing: Backing::Direct, ..*key };
        let entry = self.entries.lock().get(&direct).filter(|_| direct != *key).cloned();
        entry.is_some_and(|entry| entry.mounted_id().is_some())
    }

    /// Notes that a container has needed these layers until now.
    pub fn were_used(&self, layers: &HashSet<Sha256Digest>) {
        // Busy: it is being mounted, which is use, or unmounted.
        for (_, entry) in self.entries_where(|key| layers.contains(&key.layer)) {
            if let Some(mut state) = entry.0.try_lock()
                && let Some(mounted) = state.as_mut()
            {
                mounted.used = Instant::now();
            }
        }
    }

    /// All of it under the entry's lock: whoever mounts the layer anew gets the same number, and must not lose what
    /// belongs to it.
    fn unmount(&self, key: &MountKey, entry: &Arc<Entry>, is_needed: impl Fn(&mut MountedAt) -> bool) {
        let mut state = entry.0.lock();
        let Some(mounted) = state.as_mut() else { return };
        // In this order: whoever lets go of a mount has stored the snapshot that needs it.
        if Arc::strong_count(entry) > IDLE_REFERENCES || is_needed(mounted) {
            return;
        }
        if key.driver == Driver::Erofs
            && let Err(error) = mounts::unmount(&mounted.path)
        {
            let cause = &error as &dyn std::error::Error;
            tracing::debug!(layer = %key.layer, error = cause, "failed to unmount a layer");
            return;
        }
        let id = mounted.id;
        self.forget(&[id]);
        *state = None;
        self.parts.metrics.mount_removed();
        self.drop_unused(key, entry);
    }

    /// Removes what belongs to mounts that are no more; what cannot be removed is tried again at the next start.
    fn forget(&self, ids: &[MountId]) {
        for id in ids {
            self.parts.filesystem.hide(*id);
            let _ = fs::remove_dir(self.parts.place.mount_point(*id));
            let _ = fs::remove_file(self.parts.place.bootstrap(*id));
        }
        self.parts.registry.forget(ids);
    }

    /// Whether all data of a chain's layers is on this node.
    pub fn is_complete(&self, chain: &[ChainLayer]) -> bool {
        chain.iter().all(|layer| match layer {
            ChainLayer::Directory(_) => true,
            ChainLayer::Remote(remote) => {
                let device = self.slots.lock().get(&remote.layer.task()).and_then(|slot| slot.ready());
                device.is_some_and(|device| device.is_complete().unwrap_or(false))
            }
        })
    }

    /// The mounts among `lowers` that read no more of their device than they are asked for. Others would add to the image's trace. Blocks.
    pub fn read_exactly(
        &self,
        chain: &[ChainLayer],
        lowers: &[PathBuf],
    ) -> HashMap<Sha256Digest, MountedLayer> {
        let layers: HashSet<_> = chain.iter().filter_map(|layer| Some(self.slot_of(layer)?.task)).collect();
        let entries = self.entries_where(|key| layers.contains(&key.layer));
        let mounts = entries.into_iter().filter_map(|(key, entry)| {
            let state = entry.0.lock();
            let mounted = state.as_ref().filter(|mounted| lowers.contains(&mounted.path))?;
            let reads_ahead = key.backing == Backing::Served && mounted.buffered_since.is_some();
            let device = mounted.slot.ready().filter(|device| device.layout == key.layout && !reads_ahead)?;
            let bootstrap = self.parts.place.bootstrap(mounted.id);
            Some((key.layer, MountedLayer { path: mounted.path.clone(), bootstrap, device }))
        });
        mounts.collect()
    }

    /// Opens every open device anew: the peer has restarted and may have other files.
    pub async fn refresh(&self) {
        let open: Vec<_> =
            self.slots.lock().values().filter(|slot| slot.ready().is_some()).cloned().collect();
        for slot in open {
            let deadline = Instant::now() + REFRESH_DEADLINE;
            if let Err(error) = slot.reopen(&self.parts.peer, deadline).await {
                let cause = &error as &dyn std::error::Error;
                tracing::warn!(layer = %slot.task, error = cause, "failed to reopen a mounted layer at d7y-peer");
            }
        }
    }

    /// The layers that are mounted. Those that are being mounted or unmounted right now count as not.
    pub fn mounted(&self) -> HashSet<Sha256Digest> {
        let entries = self.entries.lock();
        entries.iter().filter(|(_, entry)| entry.mounted_id().is_some()).map(|(key, _)| key.layer).collect()
    }

    /// What the layer takes on this node's disk, in bytes, as far as it is known without asking the peer.
    pub fn stored_bytes(&self, layer: Sha256Digest) -> u64 {
        let device = self.slots.lock().get(&layer).and_then(|slot| slot.ready());
        device.and_then(|device| device.stored_bytes().ok()).unwrap_or(0)
    }

    /// What the kernel asked of the layer through FUSE since the layer is known here, in bytes.
    pub fn read_bytes(&self, layer: Sha256Digest) -> u64 {
        self.slots.lock().get(&layer).map_or(0, |slot| slot.read_bytes())
    }

    /// The names of the files that lie at offsets of a layer's device, as far as the layer is mounted. Blocks.
    pub fn files_at(&self, layer: Sha256Digest, offsets: &[u64]) -> HashMap<u64, String> {
        let entries = self.entries_where(|key| key.layer == layer);
        let id = entries.iter().find_map(|(_, entry)| entry.mounted_id());
        let bootstrap = id.and_then(|id| fs::read(self.parts.place.bootstrap(id)).ok());
        let tree = bootstrap.and_then(|bytes| read_bootstrap(&bytes).ok());
        tree.map(|tree| files_at(&tree, offsets)).unwrap_or_default()
    }

    /// A copy, so that the caller can lock the entries without holding the table.
    fn entries_where(&self, is_wanted: impl Fn(&MountKey) -> bool) -> Vec<(MountKey, Arc<Entry>)> {
        let entries = self.entries.lock();
        entries
            .iter()
            .filter(|(key, _)| is_wanted(key))
            .map(|(key, entry)| (*key, Arc::clone(entry)))
            .collect()
    }

    fn slot_of(&self, layer: &ChainLayer) -> Option<Arc<DeviceSlot>> {
        match layer {
            ChainLayer::Remote(remote) => Some(self.slot(&remote.layer)),
            ChainLayer::Directory(_) => None,
        }
    }

    /// One for each layer; of a layer that images give several diff ids, which is proven when it is open.
    pub(super) fn slot(&self, layer: &LayerRef) -> Arc<DeviceSlot> {
        let (mut slots, new) = (self.slots.lock(), || Arc::new(DeviceSlot::new(layer.clone())));
        let slot = slots.entry(layer.task()).or_insert_with(new);
        match slot.layer.content_digest() == layer.content_digest() {
            true => Arc::clone(slot),
            false if slot.ready().is_some() => new(),
            false => {
                *slot = new();
                Arc::clone(slot)
            }
        }
    }
}

fn is_mounted(path: &Path, mounted: &HashSet<PathBuf>) -> bool {
    mounted.contains(path) || path.canonicalize().is_ok_and(|path| mounted.contains(&path))
}
