//! A connection to containerd's gRPC API, bound to one namespace.

use std::collections::HashMap;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use containerd_client::Client;
use containerd_client::services::v1::snapshots::{StatSnapshotRequest, UsageRequest};
use containerd_client::services::v1::{
    Container, CreateRequest, DeleteRequest, Info, ListContainersRequest, ListContentRequest,
    ListNamespacesRequest, ReadContentRequest, UpdateRequest,
};
use d7y_snapshotter::BlobLinks;
use prost_types::FieldMask;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

/// The namespace of containerd's CRI plugin.
pub const KUBERNETES: &str = "k8s.io";
/// Limit of one call.
const CALL_DEADLINE: Duration = Duration::from_secs(90);
/// k0s reports that it has started before its containerd listens.
const START_DEADLINE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// containerd's own limit of a manifest or an image configuration.
const MAX_DOCUMENT_BYTES: usize = 4 << 20;
/// A container record holds its whole OCI specification, and a node may have a thousand.
const MAX_LIST_BYTES: usize = 256 << 20;
/// containerd ends a lease after this time if the command was killed.
const LEASE_LIFETIME: Duration = Duration::from_secs(3600);

pub type Labels = HashMap<String, String>;

#[derive(Clone)]
pub struct Api {
    channel: Channel,
    namespace: String,
    lease: Option<String>,
}

impl Api {
    /// Starts in the namespace [`KUBERNETES`].
    pub async fn connect(socket: &Path) -> Result<Self> {
        let channel = containerd_client::connect(socket).await;
        let channel = channel.with_context(|| format!("cannot reach containerd at {}", socket.display()))?;
        Ok(Self { channel, namespace: KUBERNETES.into(), lease: None })
    }

    /// Waits for a containerd that is restarting.
    pub async fn connect_when_up(socket: &Path) -> Result<Self> {
        let deadline = Instant::now() + START_DEADLINE;
        loop {
            match Self::connect(socket).await {
                Err(_) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
                connected => return connected,
            }
        }
    }

    pub fn client(&self) -> Client {
        self.channel.clone().into()
    }

    /// The links that stand for the blobs of lazy layers.
    pub fn blob_links(&self) -> BlobLinks {
        BlobLinks::new(self.channel.clone())
    }

    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    pub fn is_kubernetes(&self) -> bool {
        self.namespace == KUBERNETES
    }

    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(CALL_DEADLINE);
        let headers =
            [("containerd-namespace", Some(&self.namespace)), ("containerd-lease", self.lease.as_ref())];
        for (name, value) in headers {
            if let Some(Ok(value)) = value.map(|value| value.parse()) {
                request.metadata_mut().insert(name, value);
            }
        }
        request
    }

    /// One connection for each namespace.
    pub async fn namespaces(&self) -> Result<Vec<Self>> {
        let listed = self.client().namespaces().list(self.request(ListNamespacesRequest::default())).await;
        let listed = listed.context("cannot list containerd's namespaces")?.into_inner().namespaces;
        Ok(listed.into_iter().map(|found| Self { namespace: found.name, ..self.clone() }).collect())
    }

    /// A connection whose new objects are safe from containerd's garbage collector until [`Api::release`].
    pub async fn leased(&self, id: &str) -> Result<Self> {
        let ends = humantime::format_rfc3339_seconds(SystemTime::now() + LEASE_LIFETIME).to_string();
        let create =
            CreateRequest { id: id.into(), labels: [("containerd.io/gc.expire".into(), ends)].into() };
        self.client()
            .leases()
            .create(self.request(create))
            .await
            .context("cannot create a containerd lease")?;
        Ok(Self { lease: Some(id.into()), ..self.clone() })
    }

    /// Ends the lease and waits for the garbage collector.
    pub async fn release(mut self) -> Result<()> {
        let delete = DeleteRequest { id: self.lease.take().unwrap_or_default(), sync: true };
        self.client()
            .leases()
            .delete(self.request(delete))
            .await
            .context("cannot delete a containerd lease")?;
        Ok(())
    }

    pub async fn containers(&self) -> Result<Vec<Container>> {
        let mut client = self.client().containers().max_decoding_message_size(MAX_LIST_BYTES);
        let listed = client.list(self.request(ListContainersRequest::default())).await;
        Ok(listed.context("cannot list containerd's containers")?.into_inner().containers)
    }

    /// The labels of every blob in the content store, by digest.
    pub async fn blobs(&self) -> Result<HashMap<String, Labels>> {
        let listed = self.client().content().list(self.request(ListContentRequest::default())).await;
        let (mut pages, mut blobs) = (
            listed.context("cannot list the blobs in containerd's content store")?.into_inner(),
            HashMap::new(),
        );
        while let Some(page) = pages.message().await? {
            blobs.extend(page.info.into_iter().map(|info| (info.digest, info.labels)));
        }
        Ok(blobs)
    }

    /// None if the blob is missing or is not JSON.
    pub async fn document(&self, digest: &str) -> Result<Option<serde_json::Value>> {
        let read = self.request(ReadContentRequest { digest: digest.into(), offset: 0, size: 0 });
        let Some(parts) = found(self.client().content().read(read).await)? else { return Ok(None) };
        let (mut parts, mut bytes) = (parts.into_inner(), Vec::new());
        while let Some(part) = found(parts.message().await)?.flatten() {
            bytes.extend(part.data);
            ensure!(bytes.len() <= MAX_DOCUMENT_BYTES, "{digest} is too large for a manifest");
        }
        Ok(serde_json::from_slice(&bytes).ok())
    }

    /// An empty value removes the label.
    pub async fn label_blob(&self, digest: &str, key: &str, value: &str) -> Result<()> {
        let update_mask = Some(FieldMask { paths: vec![format!("labels.{key}")] });
        let info =
            Info { digest: digest.into(), labels: [(key.into(), value.into())].into(), ..Info::default() };
        let update = self.request(UpdateRequest { info: Some(info), update_mask });
        found(self.client().content().update(update).await).map(drop)
    }

    /// The disk space of a snapshot without its parents, in bytes.
    pub async fn snapshot_bytes(&self, snapshotter: &str, key: &str) -> Result<u64> {
        let usage = self.request(UsageRequest { snapshotter: snapshotter.into(), key: key.into() });
        let usage = found(self.client().snapshots().usage(usage).await);
        let usage = usage.with_context(|| format!("the snapshotter {snapshotter} does not answer"))?;
        Ok(usage.map_or(0, |usage| usage.into_inner().size.unsigned_abs()))
    }

    pub async fn has_snapshot(&self, snapshotter: &str, key: &str) -> Result<bool> {
        let stat = self.request(StatSnapshotRequest { snapshotter: snapshotter.into(), key: key.into() });
        let stat = found(self.client().snapshots().stat(stat).await);
        Ok(stat.with_context(|| format!("the snapshotter {snapshotter} does not answer"))?.is_some())
    }
}

/// Turns NotFound into None.
pub fn found<T>(result: Result<T, Status>) -> Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(status) if status.code() == Code::NotFound => Ok(None),
        Err(status) => anyhow::bail!("{}", status.message()),
    }
}

/// A name that no other run uses.
pub fn unique_name(prefix: &str) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    format!("{prefix}-{:x}-{:x}", std::process::id(), now.as_nanos())
}
