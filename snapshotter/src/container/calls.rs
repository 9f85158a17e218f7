//! Creates, mounts, commits and removes the snapshots that are not lazy layers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_proto::snapshots::Mount;

use super::Containers;
use crate::error::{SnapshotError, blocking};
use crate::keys::{is_container, is_unpacking};
use crate::layers::starts::What;
use crate::layers::{Backing, Mounted};
use crate::meta::{Committing, Kind, MetaError, NewSnapshot, Snapshot};
use crate::snapshots::overlay::Stack;
use crate::status::chain as chain_of;

/// How long unpacking a layer may wait for the index of one below it, over which containerd holds a lock that in the end every
/// pull on the node waits for. One pull that fails is less than that.
const UNPACK_WAIT: Duration = Duration::from_secs(30);

impl Containers {
    /// Makes a writable snapshot or a view, its layers mounted.
    pub async fn create(self: &Arc<Self>, kind: Kind, new: NewSnapshot) -> Result<Vec<Mount>, SnapshotError> {
        self.parts.snapshots.check_new(&new)?;
        let chain = self.parts.store.parents(&new.parent)?;
        let most = if is_unpacking(&new.name) { UNPACK_WAIT } else { self.waits.start };
        let mounted = self.mount_proven(&new.name, &chain, most.min(self.waits.start)).await?;
        self.parts.snapshots.create_on(mounted, kind, new).await
    }

    /// Makes a container's writable snapshot. Of an image that nobody has built yet the indexes may be minutes away, and
    /// containerd holds a lock over this call that its collector and, behind that, every pull wait for. So the wait is
    /// short: what cannot be mounted by then is mounted by [`Containers::mounts`], which no lock is held over, and which
    /// every client asks before it starts the container (`docs/adr/0005`).
    pub async fn create_container(self: &Arc<Self>, new: NewSnapshot) -> Result<Vec<Mount>, SnapshotError> {
        self.parts.snapshots.check_new(&new)?;
        let chain = self.parts.store.parents(&new.parent)?;
        let began = Instant::now();
        let within = self.waits.prepare.min(self.waits.start);
        let mounting = self.mount_proven(&new.name, &chain, within).await;
        match mounting {
            Err(error) if error.is_of_time() => {
                let error = chain_of(&error);
                tracing::info!(
                    snapshot = new.name,
                    error,
                    "the layers are not ready yet; they will be mounted when the container starts"
                );
                let this = Arc::clone(self);
                blocking(move || {
                    let row = this.parts.store.create(Kind::Active, new)?;
                    Ok(Stack { lowers: vec![this.parts.place.not_mounted(row.id)], ..Stack::default() }
                        .mounts())
                })
                .await
            }
            mounting => {
                self.reporter.note_start(&new.name, &chain, began, &mounting);
                self.count_missing_layers(&mounting);
                let (name, parent, mounted) = (new.name.clone(), new.parent.clone(), mounting?);
                let is_served = mounted.is_served();
                let mounts = self.parts.snapshots.create_on(mounted, Kind::Active, new).await?;
                self.container_stands(&name, &parent, is_served);
                Ok(mounts)
            }
        }
    }

    /// Mounts a lazy layer that has just been pulled, in the background, if it and those below are verified.
    pub fn mount_early(&self, name: &str) {
        let is_verified = |row: &Arc<Snapshot>| {
            row.remote.as_ref().is_some_and(|remote| remote.proven && !remote.unchecked && !remote.is_32_bit)
        };
        let Some(chain) = self.parts.store.chain(name).ok().filter(|chain| chain.iter().all(is_verified))
        else {
            return;
        };
        let Some(manifest) = chain.first().and_then(|row| Some(row.remote.as_ref()?.manifest)) else {
            return;
        };
        let parts = Arc::clone(&self.parts);
        let (chain, deadline) =
            (self.parts.snapshots.chain_layers(&chain), Instant::now() + self.waits.prepare);
        self.parts.tasks.background("early mount", async move {
            match parts.layers.mount_early(&chain, deadline).await {
                Ok(mounted) => {
                    let mounts =
                        mounted.steps().iter().filter(|step| matches!(step.what, What::Mount { .. }));
                    mounts.for_each(|step| parts.starts.pulling(manifest, step.clone()));
                }
                Err(error) => {
                    tracing::debug!(error = chain_of(&error), "failed to mount a layer during its pull")
                }
            }
        });
    }

    /// Counts a start whose layers did not arrive or mount. Layers that are refused for their content are counted when they are unpacked.
    fn count_missing_layers<T>(&self, mounting: &Result<T, SnapshotError>) {
        if matches!(mounting, Err(SnapshotError::Layer(_) | SnapshotError::Unpacking(_))) {
            self.parts.metrics.start_stranded();
        }
    }

    /// The mounts of an active snapshot or view, its layers mounted again if they are not.
    pub async fn mounts(self: &Arc<Self>, key: &str) -> Result<Vec<Mount>, SnapshotError> {
        let chain = self.parts.store.chain(key)?;
        let row = Arc::clone(&chain[0]);
        if row.kind == Kind::Committed {
            return Err(MetaError::Committed(key.into()).into());
        }
        let (began, is_first) = (Instant::now(), !self.parts.place.upper(row.id).exists());
        let mounting = self.mount_proven(key, &chain[1..], self.waits.start).await;
        if row.kind == Kind::Active && is_first {
            self.reporter.note_start(key, &chain[1..], began, &mounting);
        }
        if row.kind == Kind::Active {
            self.count_missing_layers(&mounting);
        }
        let mounted = mounting?;
        let stack = self.parts.snapshots.stack_on(Arc::clone(&row), &mounted).await?;
        let mounts = self.mounts_for_runtime(&chain, stack, mounted.is_served()).await?;
        if row.kind == Kind::Active {
            self.container_stands(&row.name, &row.parent, mounted.is_served());
            if is_container(&row.name) {
                self.prefetcher.note_container(&chain[1..]);
            }
            // Only now is the runtime known. A guest has a page cache of its own.
            if is_container(&row.name) && self.parts.guests.rootfs(row.id).is_none() {
                self.prefetcher.warm_page_cache(Arc::clone(&row), mounted.lowers().to_vec());
            }
        }
        Ok(mounts)
    }

    /// What the start of a container sets off.
    fn container_stands(self: &Arc<Self>, key: &str, parent: &str, is_served: bool) {
        self.prefetcher.trace_start(key, parent);
        if is_served {
            self.promote_when_complete(parent);
        }
    }

    pub async fn commit(self: &Arc<Self>, mut committing: Committing) -> Result<(), SnapshotError> {
        let this = Arc::clone(self);
        blocking(move || {
            let row = this.parts.store.get(&committing.key);
            if let Some(active) = row.ok().filter(|row| row.kind == Kind::Active) {
                this.parts.guests.check_commit(active.id)?;
                // Of one that was never mounted.
                this.parts.snapshots.make_directories(&active, None)?;
                committing.usage = this.parts.snapshots.measure(active.id)?;
            }
            let committed = this.parts.store.commit(committing)?;
            this.parts.guests.release(committed.id);
            Ok(())
        })
        .await
    }

    /// Removes the row; the next clean-up does the rest.
    pub async fn remove(self: &Arc<Self>, key: String) -> Result<(), SnapshotError> {
        let this = Arc::clone(self);
        blocking(move || {
            let chain = this.parts.store.chain(&key).unwrap_or_default();
            let removed = this.parts.store.remove(&key)?;
            this.parts.guests.release(removed.id);
            if chain.first().is_some_and(|row| row.kind != Kind::Committed) {
                let layers = chain.iter().filter_map(|row| Some(row.remote.as_ref()?.layer.task()));
                this.parts.layers.were_used(&layers.collect());
            }
            Ok(())
        })
        .await
    }

    /// With `Backing::Direct` as `best`, complete layers are mounted without FUSE once their image has a trace.
    pub(super) async fn mount_chain(
        &self,
        chain: &[Arc<Snapshot>],
        best: Backing,
        within: Duration,
    ) -> Result<Mounted, SnapshotError> {
        let deadline = Instant::now() + within;
        let layers = self.parts.snapshots.chain_layers(chain);
        let backing = tokio::time::timeout_at(deadline.into(), self.prefetcher.backing(chain)).await;
        let backing = if backing == Ok(Backing::Direct) { best } else { Backing::Served };
        let mounted = self.parts.layers.mount(&layers, backing, deadline).await?;
        super::init_layer::inherit(chain, mounted.lowers()).await?;
        Ok(mounted)
    }
}
