//! containerd's own way to unpack a layer: its content store takes the blob and checks the digest, its differ does the rest.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use containerd_client::services::v1::content_client::ContentClient;
use containerd_client::services::v1::diff_client::DiffClient;
use containerd_client::services::v1::leases_client::LeasesClient;
use containerd_client::services::v1::{
    ApplyRequest, CreateRequest, DeleteRequest, Info, InfoRequest, ListRequest, UpdateRequest, WriteAction,
    WriteContentRequest,
};
use containerd_client::types::{self, Descriptor};
use d7y_proto::snapshots::Mount;
use d7y_types::{LayerRef, Sha256Digest};
use prost_types::FieldMask;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::containerd::blob_links::{BlobLinks, PART_BYTES};
use crate::containerd::content_disk::ContentDisk;
use crate::error::UnpackError;
use crate::resolve::{containerd, namespaces, request_in};

/// Of a layer whose compression containerd finds out from its first bytes.
const ANY_TAR: &str = "application/vnd.docker.image.rootfs.diff.tar";
const LEASE_HEADER: &str = "containerd-lease";
/// Ends what a killed snapshotter has left.
const LEASE_ENDS_AFTER: Duration = Duration::from_secs(24 * 3600);

/// Keeps containerd's collector from a blob that no image needs yet.
pub struct Lease<'a> {
    pub namespace: &'a str,
    pub id: String,
}

impl Lease<'_> {
    pub fn request<T>(&self, message: T) -> Result<Request<T>, Status> {
        let mut request = request_in(self.namespace, message)?;
        let id =
            self.id.parse::<MetadataValue<Ascii>>().map_err(|it| Status::invalid_argument(it.to_string()))?;
        request.metadata_mut().insert(LEASE_HEADER, id);
        Ok(request)
    }
}

pub struct Differ(Channel, BlobLinks);

impl Differ {
    /// Must be called inside a tokio runtime.
    pub fn new(socket: PathBuf) -> Self {
        let channel = containerd(socket);
        Self(channel.clone(), BlobLinks::new(channel))
    }

    pub fn channel(&self) -> Channel {
        self.0.clone()
    }

    pub fn links(&self) -> &BlobLinks {
        &self.1
    }

    pub async fn begin(&self, lease: &Lease<'_>) -> Result<(), Status> {
        let ends = prost_types::Timestamp::from(SystemTime::now() + LEASE_ENDS_AFTER).to_string();
        let labels = HashMap::from([("containerd.io/gc.expire".to_owned(), ends)]);
        let create = lease.request(CreateRequest { id: lease.id.clone(), labels })?;
        match LeasesClient::new(self.0.clone()).create(create).await {
            Err(status) if status.code() != Code::AlreadyExists => Err(status),
            _ => Ok(()),
        }
    }

    pub async fn end(&self, lease: &Lease<'_>) -> Result<(), Status> {
        let delete = lease.request(DeleteRequest { id: lease.id.clone(), sync: false })?;
        LeasesClient::new(self.0.clone()).delete(delete).await.map(drop)
    }

    /// Deletes the leases of a namespace for whose ids `is_stale` is true.
    pub async fn end_all(&self, namespace: &str, is_stale: impl Fn(&str) -> bool) -> Result<(), Status> {
        let list = request_in(namespace, ListRequest::default())?;
        let leases = LeasesClient::new(self.0.clone()).list(list).await?.into_inner().leases;
        for lease in leases {
            if is_stale(&lease.id) {
                self.end(&Lease { namespace, id: lease.id }).await?;
            }
        }
        Ok(())
    }

    pub async fn namespaces(&self) -> Result<Vec<String>, Status> {
        namespaces(&self.0).await
    }

    /// True also for a blob that is only a link.
    pub async fn has(&self, lease: &Lease<'_>, blob: Sha256Digest) -> Result<bool, Status> {
        let ask = lease.request(InfoRequest { digest: blob.to_string() })?;
        match ContentClient::new(self.0.clone()).info(ask).await {
            Ok(_) => Ok(true),
            Err(status) if status.code() == Code::NotFound => Ok(false),
            Err(status) => Err(status),
        }
    }

    /// Sets these labels of a blob, and keeps its others.
    pub async fn label(
        &self,
        lease: &Lease<'_>,
        blob: Sha256Digest,
        labels: HashMap<String, String>,
    ) -> Result<(), Status> {
        let update_mask =
            Some(FieldMask { paths: labels.keys().map(|key| format!("labels.{key}")).collect() });
        let info = Some(Info { digest: blob.to_string(), labels, ..Info::default() });
        let update = lease.request(UpdateRequest { info, update_mask })?;
        ContentClient::new(self.0.clone()).update(update).await.map(drop)
    }

    /// Takes a layer's blob into the content store, which checks size and digest. It stops early if `disk` runs short of space.
    pub async fn store(
        &self,
        lease: &Lease<'_>,
        layer: &LayerRef,
        blob: UnixStream,
        disk: Option<&ContentDisk>,
    ) -> Result<(), UnpackError> {
        // The link may be another namespace's. containerd would keep it, and discard what is written.
        if self.links().has(layer.digest).await {
            self.links().replace(layer, blob, disk).await?;
            return Ok(self.links().list(lease.namespace, layer).await?);
        }
        let (parts, messages) = mpsc::channel(2);
        let write = lease.request(ReceiverStream::new(messages))?;
        let stored = async {
            let mut answers = ContentClient::new(self.0.clone()).write(write).await?.into_inner();
            while answers.message().await?.is_some() {}
            Ok(())
        };
        let (received, stored) = tokio::join!(feed(lease, layer, blob, disk, parts), stored);
        let received = received?;
        match stored {
            Err::<(), Status>(status) if status.code() == Code::AlreadyExists => Ok(()),
            // containerd says only "EOF" to a write without a message.
            Err(_) if received == 0 && layer.size > 0 => {
                Err(UnpackError::Cut { received, expected: layer.size })
            }
            Err(status) => Err(status.into()),
            Ok(()) if received < layer.size => Err(UnpackError::Cut { received, expected: layer.size }),
            Ok(()) => Ok(()),
        }
    }

    /// Unpacks a layer whose blob is in the content store; returns the diff id that its tar has.
    pub async fn apply(
        &self,
        namespace: &str,
        blob: Sha256Digest,
        size: u64,
        mounts: Vec<Mount>,
    ) -> Result<Sha256Digest, Status> {
        let mount =
            |Mount { r#type, source, target, options }| types::Mount { r#type, source, target, options };
        let diff = Descriptor {
            media_type: ANY_TAR.into(),
            digest: blob.to_string(),
            size: size.cast_signed(),
            annotations: HashMap::new(),
        };
        let mounts = mounts.into_iter().map(mount).collect();
        let apply = request_in(namespace, ApplyRequest { diff: Some(diff), mounts, ..Default::default() })?;
        let applied = DiffClient::new(self.0.clone()).apply(apply).await?.into_inner().applied;
        let diff_id = applied.and_then(|tar| tar.digest.parse().ok());
        diff_id.ok_or_else(|| Status::internal("containerd did not return the layer's diff id"))
    }
}

/// Passes a blob on; returns how much of it came. Only all of it is committed. When containerd hangs up, its answer says
/// why.
async fn feed(
    lease: &Lease<'_>,
    layer: &LayerRef,
    mut blob: UnixStream,
    disk: Option<&ContentDisk>,
    to: mpsc::Sender<WriteContentRequest>,
) -> Result<u64, UnpackError> {
    let mut received = 0;
    loop {
        let mut data = Vec::new();
        let read = (&mut blob).take(PART_BYTES).read_to_end(&mut data).await;
        let is_end = data.is_empty() || read.is_err();
        if is_end && received < layer.size {
            return Ok(received);
        }
        if let Some(disk) = disk.filter(|_| !is_end)
            && disk.has_run_short().await
        {
            return Err(UnpackError::DiskShort);
        }
        let message = WriteContentRequest {
            action: if is_end { WriteAction::Commit } else { WriteAction::Write }.into(),
            r#ref: lease.id.clone(),
            total: layer.size.cast_signed(),
            expected: layer.digest.to_string(),
            offset: received.cast_signed(),
            data,
            labels: HashMap::new(),
        };
        received += message.data.len() as u64;
        if to.send(message).await.is_err() || is_end {
            return Ok(received);
        }
    }
}
