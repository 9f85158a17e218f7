//! Layers that containerd takes for unpacked, and that d7y turns out not to take.
//!
//! A layer that is still being read after `prepareWait` is answered with AlreadyExists, and containerd never downloads it.
//! When it has been read it may break a limit of d7y's, or be an odd tar. Then whoever starts a container on it has
//! containerd unpack it, as it would have without d7y: the peer reads the blob, containerd's content store checks its digest,
//! and its differ unpacks it into the snapshot's own directory. From then on the snapshot is an ordinary one.
//!
//! This goes on when the start has waited for long enough; the next start joins it.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_peer_client::ClientError;
use d7y_proto::local::Reason;
use d7y_proto::snapshots::Mount;
use d7y_types::{LayerRef, Sha256Digest};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tonic::Status;

use super::{Containers, Unpacking};
use crate::containerd::differ::{Differ, Lease};
use crate::error::{SnapshotError, UnpackError, blocking};
use crate::images::blobs;
use crate::keys::is_buildkit_view;
use crate::layers::{Backing, DeviceError, LayerError, Mounted};
use crate::meta::{Chained, RemoteLayer, Snapshot, SnapshotId};
use crate::place::unless_missing;
use crate::report::left::LeftView;
use crate::resolve::namespace_of;
use crate::status::chain as chain_of;

/// The id of an unpacking's lease is this and the snapshot's id.
const LEASE_PREFIX: &str = "d7y-unpack-";
/// The interval between searches for stale leases.
const SWEEP_EVERY: Duration = Duration::from_secs(300);
/// The same while containerd does not answer, as at a boot.
const SWEEP_RETRY: Duration = Duration::from_secs(5);

impl Containers {
    /// Mounts a chain for a snapshot. What d7y does not take of it is unpacked first.
    pub(super) async fn mount_all(
        self: &Arc<Self>,
        key: &str,
        mut chain: Chained,
        deadline: Instant,
    ) -> Result<Mounted, SnapshotError> {
        // BuildKit reads a whole image if two views have different paths for a layer, as they would once the layer is complete.
        let best = if is_buildkit_view(key) { Backing::Served } else { Backing::Direct };
        let mut offered = Vec::new();
        loop {
            let within = deadline.saturating_duration_since(Instant::now());
            match self.mount_chain(&chain, best, within).await {
                Err(SnapshotError::Layer(LayerError::Device(refused))) if refused.is_of_content() => {
                    self.unpack_refused(key, &chain, refused.into(), deadline).await?;
                }
                Err(SnapshotError::Layer(
                    refused @ (LayerError::Acls { .. } | LayerError::TooManyFiles { .. }),
                )) => {
                    self.unpack_refused(key, &chain, refused, deadline).await?;
                }
                Err(SnapshotError::Layer(LayerError::Device(DeviceError::Peer { layer, source })))
                    if source.reason() != Reason::Deadline && !offered.contains(&layer) =>
                {
                    offered.push(layer);
                    let supplied = match self.offer_local_blob(&chain, layer, deadline).await {
                        None => self.images.open_elsewhere(layer, deadline).await,
                        local => local,
                    };
                    if supplied.is_none() {
                        self.images.remove_if_lost(layer, false).await;
                    }
                    let source = match supplied {
                        Some(Ok(())) => continue,
                        // Such as a full disk, without which the blob would have been enough.
                        Some(Err(error))
                            if matches!(
                                error.reason(),
                                Reason::Deadline | Reason::Unavailable | Reason::Internal
                            ) =>
                        {
                            error
                        }
                        _ => source,
                    };
                    return Err(LayerError::Device(DeviceError::Peer { layer, source }).into());
                }
                mounted => return mounted,
            }
            for row in &mut chain {
                *row = self.parts.store.get(&row.name)?;
            }
        }
    }

    /// Deletes the leases of unpackings that a restart of this process or of containerd has interrupted. Never ends.
    pub async fn end_stale_leases(&self, differ: &Differ) {
        let is_running = |lease: &str| self.unpackings.lock().keys().any(|id| lease_id(*id) == lease);
        let is_stale = |lease: &str| lease.starts_with(LEASE_PREFIX) && !is_running(lease);
        loop {
            let sweep = async {
                for namespace in differ.namespaces().await? {
                    differ.end_all(&namespace, is_stale).await?;
                }
                Ok::<_, Status>(())
            };
            let pause = if sweep.await.is_ok() { SWEEP_EVERY } else { SWEEP_RETRY };
            tokio::time::sleep(pause).await;
        }
    }

    async fn offer_local_blob(
        &self,
        chain: &[Arc<Snapshot>],
        task: Sha256Digest,
        deadline: Instant,
    ) -> Option<Result<(), ClientError>> {
        let layer = chain.iter().filter_map(|row| row.remote.as_ref()).find(|it| it.layer.task() == task)?;
        self.images.offer_local_blob(&layer.layer, deadline.saturating_duration_since(Instant::now())).await
    }

    async fn unpack_refused(
        self: &Arc<Self>,
        key: &str,
        chain: &[Arc<Snapshot>],
        refused: LayerError,
        deadline: Instant,
    ) -> Result<(), SnapshotError> {
        let (layer, cause) = match &refused {
            LayerError::Device(DeviceError::Peer { layer, source }) => {
                (layer, (source.reason(), chain_of(source)))
            }
            LayerError::Acls { layer, .. } | LayerError::TooManyFiles { layer, .. } => {
                (layer, (Reason::NotTaken, chain_of(&refused)))
            }
            _ => return Err(self.stranded(refused)),
        };
        let is_it = |row: &Arc<Snapshot>| {
            row.remote.as_ref().is_some_and(|row| row.layer.task() == *layer && row.layer.format.unpacks())
        };
        // Also for a wrong diff ID: that may be only the seed's verdict, and unpacking checks it.
        let lowest = chain.iter().rposition(is_it);
        let (Some(lowest), Some(differ), true) = (lowest, &self.parts.differ, namespace_of(key).is_some())
        else {
            return Err(self.stranded(refused));
        };
        let (this, key, below, differ) =
            (Arc::clone(self), key.to_owned(), chain[lowest..].to_vec(), Arc::clone(differ));
        let unpack = this.unpack(key, below, differ, cause.1.clone());
        self.join_unpacking(&chain[lowest], cause, unpack, deadline).await
    }

    /// Waits until a lazy snapshot has become an ordinary one. `work` does that, unless another start has already begun it.
    pub(super) async fn join_unpacking(
        self: &Arc<Self>,
        row: &Snapshot,
        cause: (Reason, String),
        work: BoxFuture<'static, Result<(), UnpackError>>,
        deadline: Instant,
    ) -> Result<(), SnapshotError> {
        let Some(remote) = row.remote.clone() else { return Ok(()) };
        let layer = remote.layer.task();
        let begin = || self.begin_unpacking(row.id, remote, cause, work);
        let unpacking = self.unpackings.lock().entry(row.id).or_insert_with(begin).clone();
        match tokio::time::timeout_at(deadline.into(), unpacking).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(source)) => {
                self.parts.metrics.start_stranded();
                self.images.remove_if_lost(layer, false).await;
                Err(SnapshotError::NotUnpacked { layer, source })
            }
            Err(_) => Err(SnapshotError::Unpacking(layer)),
        }
    }

    fn stranded(&self, refused: LayerError) -> SnapshotError {
        self.parts.metrics.start_stranded();
        SnapshotError::Stranded(refused)
    }

    fn begin_unpacking(
        self: &Arc<Self>,
        id: SnapshotId,
        remote: RemoteLayer,
        (reason, why): (Reason, String),
        work: BoxFuture<'static, Result<(), UnpackError>>,
    ) -> Unpacking {
        let this = Arc::clone(self);
        let work = async move {
            let unpacked = work.await;
            if unpacked.is_ok() {
                this.parts.metrics.layer_unpacked();
                let (manifest, layer) = (remote.manifest.to_string(), Some(remote.layer.digest.to_string()));
                let left = LeftView {
                    reference: remote.reference,
                    manifest,
                    layer,
                    outcome: format!("{reason:?}"),
                    why,
                };
                this.reporter.left().add(remote.chain_id, left);
            }
            this.unpackings.lock().remove(&id);
            unpacked.map_err(Arc::new)
        };
        let unpacking = work.boxed().shared();
        self.parts.tasks.background("unpack a layer", unpacking.clone().map(drop));
        unpacking
    }

    /// `chain` has the snapshot to be unpacked first, and what it stands on.
    fn unpack(
        self: Arc<Self>,
        key: String,
        chain: Chained,
        differ: Arc<Differ>,
        why: String,
    ) -> BoxFuture<'static, Result<(), UnpackError>> {
        async move {
            let row = self.parts.store.get(&chain[0].name).map_err(SnapshotError::from)?;
            // Another start has unpacked it meanwhile.
            let Some(remote) = &row.remote else { return Ok(()) };
            let (layer, image) = (remote.layer.digest, &remote.reference);
            tracing::warn!(%layer, image, "containerd is now unpacking a layer that was first accepted as lazy: {why}");
            let lease = Lease { namespace: namespace_of(&key).unwrap_or_default(), id: lease_id(row.id) };
            differ.begin(&lease).await?;
            let applied = self.apply_blob(&differ, &lease, (&row, &remote.layer), &chain[1..]).await;
            // If this fails, `end_stale_leases` deletes it later.
            let _ = differ.end(&lease).await;
            applied?;
            Ok(self.is_unpacked(&row).await?)
        }
        .boxed()
    }

    /// Has containerd unpack a layer's blob into the snapshot's directory, on top of the snapshots `below`.
    async fn apply_blob(
        self: &Arc<Self>,
        differ: &Differ,
        lease: &Lease<'_>,
        (row, layer): (&Arc<Snapshot>, &LayerRef),
        below: &[Arc<Snapshot>],
    ) -> Result<(), UnpackError> {
        let has_record = differ.has(lease, layer.digest).await?;
        if !has_record || differ.links().has(layer.digest).await {
            let blob = self.parts.peer.read_blob(layer, self.waits.start.max(blobs::ANSWER)).await?;
            differ.store(lease, layer, blob, None).await?;
        }
        let below = self
            .mount_proven(&format!("{}/0/extract-late", lease.namespace), below, self.waits.start)
            .await?;
        let mounts = self.empty_directory(row, &below).await?;
        let diff_id = differ.apply(lease.namespace, layer.digest, layer.size, mounts).await?;
        if diff_id != layer.diff_id {
            return Err(UnpackError::Misnamed(diff_id));
        }
        Ok(())
    }

    /// The mounts through which a snapshot's own directory is filled, without what an earlier attempt has left there.
    pub(super) async fn empty_directory(
        self: &Arc<Self>,
        row: &Arc<Snapshot>,
        below: &Mounted,
    ) -> Result<Vec<Mount>, SnapshotError> {
        let directory = self.parts.place.snapshot(row.id);
        let remove = move || {
            fs::remove_dir_all(&directory).or_else(unless_missing).map_err(SnapshotError::file(&directory))
        };
        blocking(remove).await?;
        Ok(self.parts.snapshots.stack_on(Arc::clone(row), below).await?.mounts())
    }

    pub(super) async fn is_unpacked(self: &Arc<Self>, row: &Arc<Snapshot>) -> Result<(), SnapshotError> {
        let (this, row) = (Arc::clone(self), Arc::clone(row));
        blocking(move || {
            let usage = this.parts.snapshots.measure(row.id)?;
            this.parts.store.unpacked(&row.name, usage)?;
            Ok(())
        })
        .await
    }
}

fn lease_id(snapshot: SnapshotId) -> String {
    format!("{LEASE_PREFIX}{snapshot}")
}
