//! The directories of snapshots, and the overlay mounts that containerd is given for them.
//!
//! `Snapshots` is the owner. `upper` creates a snapshot's directory, `overlay` makes the mounts of a `Stack`, and `IdMaps` maps file owners.

pub mod id_maps;
pub mod overlay;
pub mod unknown;
mod upper;
mod usage;

use std::collections::HashSet;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use d7y_fuse::mounts::{IdMappedMounts, Stacked};
use d7y_proto::snapshots::Mount;
use parking_lot::Mutex;

use self::id_maps::IdMaps;
use self::overlay::{Access, Client, Stack, Upper, is_long};
use crate::error::{SnapshotError, blocking};
use crate::keys::is_buildkit;
use crate::layers::{ChainLayer, EMPTY_LAYER, LayerError, Mounted, Needs, TREES};
use crate::meta::{
    Filters, Kind, MetaError, NewSnapshot, RemoteLayer, Snapshot, SnapshotId, Store, as_mounted,
};
use crate::place::{Place, numbers_in};

/// overlayfs stacks at most so many layers.
const MAX_LOWERS: usize = 500;

pub struct Snapshots {
    store: Arc<Store>,
    place: Place,
    id_mapped: IdMappedMounts,
    needs: Mutex<Arc<Needs>>,
}

impl Snapshots {
    pub fn new(store: Arc<Store>, place: Place, id_mapped: IdMappedMounts) -> Self {
        Self { store, place, id_mapped, needs: Mutex::default() }
    }

    /// Refuses a snapshot that cannot be made, before any layer is mounted for it.
    pub fn check_new(&self, new: &NewSnapshot) -> Result<(), SnapshotError> {
        if self.store.get(&new.name).is_ok() {
            return Err(MetaError::AlreadyExists(new.name.clone()).into());
        }
        self.check_id_maps(new)
    }

    pub async fn create_on(
        self: &Arc<Self>,
        mounted: Mounted,
        kind: Kind,
        new: NewSnapshot,
    ) -> Result<Vec<Mount>, SnapshotError> {
        let (this, lowers, is_lazy) = (Arc::clone(self), mounted.lowers().to_vec(), mounted.is_lazy());
        let stack = blocking(move || {
            let row = this.store.create(kind, new)?;
            let made = this.make_directories(&row, lowers.first().map(|lower| lower.as_path()));
            if let Err(error) = made {
                this.store.remove(&row.name)?;
                return Err(error);
            }
            this.stack(&row, lowers, is_lazy)
        })
        .await?;
        Ok(stack.mounts())
    }

    /// The stack of an existing snapshot. Makes its directories if they are missing.
    pub async fn stack_on(
        self: &Arc<Self>,
        row: Arc<Snapshot>,
        mounted: &Mounted,
    ) -> Result<Stack, SnapshotError> {
        let (this, lowers, is_lazy) = (Arc::clone(self), mounted.lowers().to_vec(), mounted.is_lazy());
        blocking(move || {
            this.make_directories(&row, lowers.first().map(|lower| lower.as_path()))?;
            this.stack(&row, lowers, is_lazy)
        })
        .await
    }

    /// Computed again only after a snapshot has changed.
    pub fn needs(&self) -> Arc<Needs> {
        let mut needs = self.needs.lock();
        if !needs.is_current(&self.store) {
            *needs = Arc::new(Needs::of(&self.store));
        }
        Arc::clone(&needs)
    }

    /// A directory is made after its row, and numbers are never used twice: one without a row is garbage. Unless it is
    /// marked as kept, or a container stands on it: then its row was lost. One that cannot be deleted does not keep the
    /// others.
    pub fn delete_garbage(&self) -> Result<(), SnapshotError> {
        let directory = self.place.snapshots();
        let found = numbers_in(&directory).map_err(SnapshotError::file(&directory))?;
        let alive: HashSet<_> = self.store.list(&Filters::default()).iter().map(|row| row.id).collect();
        let is_garbage = |id: &SnapshotId| !alive.contains(id) && !self.place.kept(*id).exists();
        let garbage: Vec<_> = found.into_iter().map(SnapshotId).filter(is_garbage).collect();
        if garbage.is_empty() {
            return Ok(());
        }
        let (stacked, mut deleted) = (Stacked::read().map_err(LayerError::from)?, Ok(()));
        for path in garbage.into_iter().map(|id| self.place.snapshot(id)).filter(|path| !stacked.has(path)) {
            deleted = deleted.and(fs::remove_dir_all(&path).map_err(SnapshotError::file(&path)));
        }
        deleted
    }

    pub fn chain_layers(&self, chain: &[Arc<Snapshot>]) -> Vec<ChainLayer> {
        let layer = |(remote, row): (Option<RemoteLayer>, &Arc<Snapshot>)| match remote {
            Some(remote) => ChainLayer::Remote(Box::new(remote)),
            None => ChainLayer::Directory(self.place.upper(row.id)),
        };
        as_mounted(chain).into_iter().zip(chain).map(layer).collect()
    }

    fn stack(&self, row: &Snapshot, mut lowers: Vec<PathBuf>, is_lazy: bool) -> Result<Stack, SnapshotError> {
        let own =
            |access| Upper { directory: self.place.upper(row.id), work: self.place.work(row.id), access };
        let upper = match row.kind {
            Kind::View if lowers.is_empty() => Some(own(Access::ReadOnly)),
            Kind::View => None,
            Kind::Active | Kind::Committed => Some(own(Access::ReadWrite)),
        };
        let is_copy = |id_maps: &IdMaps| lowers.first().is_some_and(|lower| id_maps.are_in(lower));
        let id_maps = IdMaps::from_labels(&row.labels)?.filter(|id_maps| !is_copy(id_maps));
        // overlayfs sets the top bit in the inode numbers of its last file system, and signed integers cannot hold those.
        let trees = self.place.fuse().join(TREES);
        let ends_empty = lowers.len() < MAX_LOWERS && lowers.iter().any(|lower| lower.starts_with(&trees));
        lowers.extend(ends_empty.then(|| trees.join(EMPTY_LAYER)));
        if id_maps.is_some() || is_long(&lowers) {
            lowers =
                self.place.below_one_directory(&self.place.snapshots(), lowers).map_err(LayerError::from)?;
        }
        if id_maps.is_some() {
            lowers = self.place.below_one_directory(&trees, lowers).map_err(LayerError::from)?;
        }
        let client = if is_buildkit(&row.name) { Client::BuildKit } else { Client::Other };
        Ok(Stack { upper, lowers, ends_empty, id_maps, is_lazy, client })
    }

    /// Refuses owners that cannot be given: better no container than one whose files belong to nobody.
    fn check_id_maps(&self, new: &NewSnapshot) -> Result<(), SnapshotError> {
        let (Some(id_maps), IdMappedMounts::Refused(why)) =
            (IdMaps::from_labels(&new.labels)?, &self.id_mapped)
        else {
            return Ok(());
        };
        let is_copy = |parent: &Arc<Snapshot>| id_maps.are_in(&self.place.upper(parent.id));
        match self.store.parents(&new.parent)?.first().is_some_and(is_copy) {
            true => Ok(()),
            false => Err(SnapshotError::NoIdMaps(why.clone())),
        }
    }
}
