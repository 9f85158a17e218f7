//! Finds a snapshot's container in containerd, because no label of Prepare names the runtime.
//!
//! Clients read `/etc/passwd` from the snapshot before they create the container's record, so those calls get the host's mounts. The call
//! for the task comes after the record exists.

use std::path::PathBuf;
use std::time::Duration;

use containerd_client::services::v1::containers_client::ContainersClient;
use containerd_client::services::v1::{Container, GetContainerRequest, ListContainersRequest};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::config::{KATA, Rootfs, VmConfig};
use crate::error::VmError;
use crate::keys::client_key;
use crate::resolve::{containerd, namespace_of, request_in};

/// containerd is the caller, so it is running, and a read of its database takes milliseconds.
const LOOKUP_DEADLINE: Duration = Duration::from_secs(10);
/// containerd's own limit for a message. A record includes the container's whole specification.
const MAX_RECORD_BYTES: usize = 16 << 20;

pub struct Runtimes {
    containers: ContainersClient<Channel>,
    config: VmConfig,
}

/// A container whose runtime starts a virtual machine.
pub struct VmContainer {
    pub namespace: String,
    pub id: String,
    /// The form that its runtime is configured for.
    pub rootfs: Rootfs,
}

impl Runtimes {
    /// Must be called inside a tokio runtime.
    pub fn new(socket: PathBuf, config: VmConfig) -> Self {
        let containers =
            ContainersClient::new(containerd(socket)).max_decoding_message_size(MAX_RECORD_BYTES);
        Self { containers, config }
    }

    /// The snapshot's container, if it exists and runs in a virtual machine.
    pub async fn vm_container(&self, key: &str) -> Result<Option<VmContainer>, VmError> {
        let Some(namespace) = namespace_of(key) else { return Ok(None) };
        let found = tokio::time::timeout(LOOKUP_DEADLINE, self.find(namespace, client_key(key))).await;
        let found = found.map_err(|_| Status::deadline_exceeded("containerd did not answer in time"))??;
        Ok(found.and_then(|container| {
            let rootfs = self.config.rootfs_of(&container.runtime?.name)?;
            Some(VmContainer { namespace: namespace.to_owned(), id: container.id, rootfs })
        }))
    }

    async fn find(&self, namespace: &str, key: &str) -> Result<Option<Container>, Status> {
        let mut containers = self.containers.clone();
        let get = request_in(namespace, GetContainerRequest { id: key.to_owned() })?;
        let by_id = match containers.get(get).await {
            Ok(response) => response.into_inner().container,
            Err(status) if status.code() == Code::NotFound => None,
            Err(status) => return Err(status),
        };
        if let Some(container) = by_id.filter(|container| container.snapshot_key == key) {
            return Ok(Some(container));
        }
        // A client may give a snapshot any key. containerd cannot filter by it, so only the containers of VM runtimes are listed.
        let configured =
            self.config.runtimes.iter().map(|runtime| format!("runtime.name==\"{}\"", runtime.name));
        let filters = configured.chain([format!("runtime.name~=\"{KATA}\"")]).collect();
        let list = request_in(namespace, ListContainersRequest { filters })?;
        let mut listing = containers.list_stream(list).await?.into_inner();
        while let Some(message) = listing.message().await? {
            if let Some(container) = message.container.filter(|container| container.snapshot_key == key) {
                return Ok(Some(container));
            }
        }
        Ok(None)
    }
}
