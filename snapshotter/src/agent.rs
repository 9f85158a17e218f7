//! The requests of the snapshotter, the peer and the mounts to the node's agent. Each connection has one request and one reply, in JSON.

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// Only root can create or use it. It lies outside d7y's own directory, which comes and goes with the installation.
pub const SOCKET: &str = "/run/d7y-agent.sock";
/// With the value `true`, a pod or its namespace asks for complete images. A pod's own value has priority.
pub const COMPLETE_IMAGES: &str = "d7y.io/complete-images";
/// A pod does not wait longer for an agent, or for its API server.
const DEADLINE: Duration = Duration::from_secs(5);
/// A report of a thousand containers fits.
const MAX_MESSAGE_BYTES: u64 = 1 << 20;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Request {
    /// The reply has the pod's [`Needs`].
    Needs {
        namespace: String,
        pod: String,
        image: String,
    },
    Report(Vec<SlowContainer>),
    Volume(VolumeEvent),
    /// The reply has the [`Needs`] of the containers that mount this volume.
    VolumeNeeds {
        namespace: String,
        pod: String,
        volume: String,
    },
    /// From `d7y-origin`. The reply has the Service's `address` and its TCP `ports`.
    Service {
        namespace: String,
        name: String,
    },
}

/// An Event about a pod's model volume.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeEvent {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub message: String,
    pub reason: String,
    pub is_normal: bool,
    /// Of a pod's Events with the same topic, only one is recorded in a while.
    pub topic: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Needs {
    pub complete_images: bool,
    /// The least time after its start at which a probe can kill a container of the image.
    pub probe_seconds: Option<u64>,
}

/// The reads of a container's layers in one period. Other containers with those layers may have made them.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SlowContainer {
    pub id: String,
    pub waited_seconds: u64,
    pub period_seconds: u64,
    pub failed_reads: u64,
}

/// Fails on a node without an agent.
pub(crate) async fn ask(request: &Request) -> io::Result<Needs> {
    let exchange = async {
        let mut stream = UnixStream::connect(SOCKET).await?;
        send(&mut stream, request).await?;
        receive(&mut stream).await
    };
    tokio::time::timeout(DEADLINE, exchange).await?
}

pub async fn send(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(message)?).await?;
    stream.shutdown().await
}

pub async fn receive<T: for<'a> Deserialize<'a>>(stream: &mut UnixStream) -> io::Result<T> {
    let mut message = Vec::new();
    tokio::time::timeout(DEADLINE, stream.take(MAX_MESSAGE_BYTES).read_to_end(&mut message)).await??;
    Ok(serde_json::from_slice(&message)?)
}
