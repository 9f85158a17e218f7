//! containerd's calls (`containerd.services.snapshots.v1.Snapshots`), each passed to the folder that answers it.

use std::pin::Pin;
use std::sync::Arc;

use d7y_chassis::spans::About;
use d7y_proto::snapshots::snapshots_server::Snapshots;
use d7y_proto::snapshots::{
    CleanupRequest, CommitSnapshotRequest, Info, Kind as WireKind, ListSnapshotsRequest,
    ListSnapshotsResponse, Mount, MountsRequest, MountsResponse, PrepareSnapshotRequest,
    PrepareSnapshotResponse, RemoveSnapshotRequest, StatSnapshotRequest, StatSnapshotResponse,
    UpdateSnapshotRequest, UpdateSnapshotResponse, UsageRequest, UsageResponse, ViewSnapshotRequest,
    ViewSnapshotResponse,
};
use futures_util::{Stream, stream};
use tonic::{Code, Request, Response, Status};

use crate::container::Containers;
use crate::error::{SnapshotError, blocking};
use crate::images::Images;
use crate::keys::{Answer, image_volume};
use crate::meta::{Committing, Filters, Kind, MetaError, NewSnapshot, Snapshot, Timestamp, Updating, Usage};
use crate::parts::Parts;
use crate::pull::{Puller, Unpacker};
use crate::resolve::Hints;

/// Snapshots per message of a listing, as containerd's own server sends them.
const LIST_BATCH: usize = 100;

pub struct Snapshotter {
    parts: Arc<Parts>,
    puller: Arc<Puller>,
    containers: Arc<Containers>,
    images: Arc<Images>,
}

impl Snapshotter {
    pub fn new(parts: &Arc<Parts>, puller: Puller, containers: Arc<Containers>, images: Arc<Images>) -> Self {
        Self { parts: Arc::clone(parts), puller: Arc::new(puller), containers, images }
    }

    /// Answers `AlreadyExists` for a lazy layer, so that containerd does not download it, and mounts for everything else.
    async fn prepare_snapshot(&self, new: NewSnapshot) -> Result<Vec<Mount>, SnapshotError> {
        if let Some(manifest) = image_volume(&new.name).filter(|_| new.parent.is_empty()) {
            return self.containers.create_model_volume(new, manifest).await;
        }
        if let Some(hints) = Hints::from_labels(&new.labels) {
            return match self.puller.prepare(&new, &hints).await? {
                Unpacker::Peer { snapshot } => {
                    self.containers.mount_early(&snapshot);
                    Err(MetaError::AlreadyExists(hints.chain_id.to_string()).into())
                }
                Unpacker::Containerd => self.containers.create(Kind::Active, new).await,
            };
        }
        match Answer::of(&new.name, &new.parent) {
            Answer::Dropped => self.containers.create_container(new).await,
            Answer::Written => self.containers.create_init_layer(new).await,
            Answer::Read => self.containers.create(Kind::Active, new).await,
        }
    }

    /// A snapshot's space without its parents. A lazy layer counts at least as its blob, because containerd's CRI plugin asks
    /// only once, before most of it has arrived.
    async fn usage_of(&self, key: &str) -> Result<Usage, SnapshotError> {
        let (row, snapshots) = (self.parts.store.get(key)?, Arc::clone(&self.parts.snapshots));
        match (&row.remote, row.usage) {
            (Some(remote), _) => Ok(Usage {
                bytes: self.images.stored_bytes(remote.layer.task()).await.max(remote.layer.size),
                inodes: 1,
            }),
            (None, Some(usage)) => Ok(usage),
            (None, None) => blocking(move || snapshots.measure(row.id)).await,
        }
    }
}

type Listing = Pin<Box<dyn Stream<Item = Result<ListSnapshotsResponse, Status>> + Send>>;

#[tonic::async_trait]
impl Snapshots for Snapshotter {
    async fn prepare(
        &self,
        request: Request<PrepareSnapshotRequest>,
    ) -> Result<Response<PrepareSnapshotResponse>, Status> {
        let PrepareSnapshotRequest { key, parent, labels, .. } = request.into_inner();
        let new = NewSnapshot { name: key, parent, labels: labels.into_iter().collect() };
        let (span, key) = (self.parts.spans.own_root(), new.name.clone());
        let prepared = self.prepare_snapshot(new).await.map_err(Status::from);
        self.parts.spans.end(span, || about("Prepare", &key, &prepared));
        Ok(Response::new(PrepareSnapshotResponse { mounts: prepared? }))
    }

    async fn view(
        &self,
        request: Request<ViewSnapshotRequest>,
    ) -> Result<Response<ViewSnapshotResponse>, Status> {
        let ViewSnapshotRequest { key, parent, labels, .. } = request.into_inner();
        let new = NewSnapshot { name: key, parent, labels: labels.into_iter().collect() };
        let mounts = self.containers.create(Kind::View, new).await?;
        Ok(Response::new(ViewSnapshotResponse { mounts }))
    }

    async fn mounts(&self, request: Request<MountsRequest>) -> Result<Response<MountsResponse>, Status> {
        let (span, key) = (self.parts.spans.own_root(), request.into_inner().key);
        let mounts = self.containers.mounts(&key).await.map_err(Status::from);
        self.parts.spans.end(span, || about("Mounts", &key, &mounts));
        Ok(Response::new(MountsResponse { mounts: mounts? }))
    }

    async fn commit(&self, request: Request<CommitSnapshotRequest>) -> Result<Response<()>, Status> {
        let CommitSnapshotRequest { key, name, labels, parent, .. } = request.into_inner();
        let labels = labels.into_iter().collect();
        let committing = Committing { key, name, labels, parent, usage: Usage::default() };
        self.containers.commit(committing).await?;
        Ok(Response::new(()))
    }

    async fn remove(&self, request: Request<RemoveSnapshotRequest>) -> Result<Response<()>, Status> {
        self.containers.remove(request.into_inner().key).await?;
        Ok(Response::new(()))
    }

    async fn stat(
        &self,
        request: Request<StatSnapshotRequest>,
    ) -> Result<Response<StatSnapshotResponse>, Status> {
        let row = self.parts.store.get(&request.into_inner().key).map_err(SnapshotError::from)?;
        Ok(Response::new(StatSnapshotResponse { info: Some(info(&row)) }))
    }

    async fn update(
        &self,
        request: Request<UpdateSnapshotRequest>,
    ) -> Result<Response<UpdateSnapshotResponse>, Status> {
        let UpdateSnapshotRequest { info: given, update_mask, .. } = request.into_inner();
        let given = given.ok_or_else(|| Status::invalid_argument("the update request has no info field"))?;
        let updating = Updating {
            name: given.name,
            labels: given.labels.into_iter().collect(),
            paths: update_mask.unwrap_or_default().paths,
        };
        let store = Arc::clone(&self.parts.store);
        let row = blocking(move || Ok(store.update(updating)?)).await?;
        Ok(Response::new(UpdateSnapshotResponse { info: Some(info(&row)) }))
    }

    type ListStream = Listing;

    async fn list(&self, request: Request<ListSnapshotsRequest>) -> Result<Response<Listing>, Status> {
        let filters = Filters::parse(&request.into_inner().filters).map_err(MetaError::from);
        let mut rows = self.parts.store.list(&filters.map_err(SnapshotError::from)?);
        // After a lazy Prepare, containerd uses the first listed snapshot with the layer's chain ID and parent. That must not be one
        // that another namespace has unpacked, because no blob would be fetched for it.
        rows.sort_by_key(|row| row.remote.is_none());
        let batches: Vec<_> = rows
            .chunks(LIST_BATCH)
            .map(|batch| Ok(ListSnapshotsResponse { info: batch.iter().map(|row| info(row)).collect() }))
            .collect();
        Ok(Response::new(Box::pin(stream::iter(batches))))
    }

    async fn usage(&self, request: Request<UsageRequest>) -> Result<Response<UsageResponse>, Status> {
        let Usage { bytes, inodes } = self.usage_of(&request.into_inner().key).await?;
        let wire = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        Ok(Response::new(UsageResponse { size: wire(bytes), inodes: wire(inodes) }))
    }

    async fn cleanup(&self, _: Request<CleanupRequest>) -> Result<Response<()>, Status> {
        self.images.clean_up().await?;
        Ok(Response::new(()))
    }
}

fn about<T>(call: &'static str, key: &str, outcome: &Result<T, Status>) -> About {
    let about = About::new(call).text("d7y.snapshot", key);
    match outcome {
        // How a layer that the peer supplies is answered.
        Err(status) if status.code() == Code::AlreadyExists => about.text("d7y.outcome", "already exists"),
        Err(status) => about.error(Some(status.message())),
        Ok(_) => about.text("d7y.outcome", "mounts"),
    }
}

fn info(row: &Snapshot) -> Info {
    let kind = match row.kind {
        Kind::View => WireKind::View,
        Kind::Active => WireKind::Active,
        Kind::Committed => WireKind::Committed,
    };
    Info {
        name: row.name.clone(),
        parent: row.parent.clone(),
        kind: kind.into(),
        created_at: Some(timestamp(row.created)),
        updated_at: Some(timestamp(row.updated)),
        labels: row.labels.clone().into_iter().collect(),
    }
}

fn timestamp(Timestamp(seconds, nanoseconds): Timestamp) -> prost_types::Timestamp {
    prost_types::Timestamp { seconds, nanos: i32::try_from(nanoseconds).unwrap_or(0) }
}
