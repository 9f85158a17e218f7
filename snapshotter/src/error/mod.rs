//! [`SnapshotError`] says why an operation failed. `UnpackError`, `ModelError` and `VmError` cover unpacking, image volumes and VMs.

mod vm;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use d7y_peer_client::ClientError;
use d7y_types::{Format, Sha256Digest};
use tonic::Status;

use crate::layers::LayerError;
use crate::meta::MetaError;

pub use vm::VmError;

/// Why an operation of the snapshotter failed.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(transparent)]
    Meta(#[from] MetaError),
    #[error("the image's layers cannot be mounted")]
    Layer(#[from] LayerError),
    #[error(
        "the labels uidmapping {uids:?} and gidmapping {gids:?} do not map user and group 0 as CONTAINER:HOST:SIZE"
    )]
    IdMaps { uids: String, gids: String },
    /// Why, as a sentence.
    #[error(
        "cannot map the owners of the layers' files: {0}; run `d7y containerd config --write` and restart \
         containerd, which then copies the layers instead"
    )]
    NoIdMaps(String),
    /// containerd takes it for unpacked: it was answered with AlreadyExists while it was being read.
    #[error(
        "a layer of the image cannot be mounted; remove the image and pull it again, so that containerd unpacks the layer"
    )]
    Stranded(#[source] LayerError),
    /// As [`SnapshotError::Stranded`], and containerd could not unpack it since.
    #[error(
        "d7y does not support layer {layer}, and unpacking it failed; remove the image and pull it again, \
         so that containerd downloads it"
    )]
    NotUnpacked { layer: Sha256Digest, source: Arc<UnpackError> },
    #[error("layer {0} cannot be mounted lazily, and is still being unpacked; start the container again")]
    Unpacking(Sha256Digest),
    #[error(
        "images disagree about the content of layer {0}, which is being downloaded to verify it; start the container again"
    )]
    Proving(Sha256Digest),
    #[error(
        "images disagree about layer {chain_id}, and none could be verified; remove {image}, which claimed it first, and pull again"
    )]
    Unproven { chain_id: Sha256Digest, image: String },
    #[error("cannot start a new container of the private image {image}: {why}")]
    Denied { image: String, why: String },
    #[error(
        "the registry of the private image {0} has not yet confirmed that this node may read it; start the container again"
    )]
    AccessAsked(String),
    /// Why, as a sentence.
    #[error("d7y cannot mount this {0} image, and containerd cannot unpack one: {1}")]
    Foreign(Format, String),
    #[error(transparent)]
    Vm(#[from] VmError),
    #[error("cannot mount the artifact as an image volume")]
    Model(#[from] ModelError),
    #[error("{} failed", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("the snapshotter's operation was interrupted; try again")]
    Interrupted,
}

/// The reason why an artifact's files could not be put into its volume.
#[derive(Debug, thiserror::Error)]
pub enum ModelError {
    #[error("a request to containerd failed")]
    Containerd(#[from] Status),
    #[error("failed to add the file {name:?}")]
    File { name: String, source: io::Error },
}

/// Why a layer that d7y does not take could not be unpacked either.
#[derive(Debug, thiserror::Error)]
pub enum UnpackError {
    #[error("the peer cannot read the layer's blob")]
    Peer(#[from] ClientError),
    #[error("the peer could read only {received} of the layer's {expected} bytes; the peer's log says why")]
    Cut { received: u64, expected: u64 },
    #[error("containerd's disk ran short of space during the download; free some space")]
    DiskShort,
    #[error("failed to copy the layer with cp: {0}")]
    Copy(String),
    #[error("failed to write the blob into containerd's content store")]
    Write(#[source] io::Error),
    #[error("the downloaded blob does not match its digest")]
    Corrupt,
    #[error("containerd failed to unpack the layer")]
    Containerd(#[from] Status),
    #[error("the layer's tar has the diff id {0}, which differs from the one in the image's config")]
    Misnamed(Sha256Digest),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

impl SnapshotError {
    /// Whether it may pass by waiting longer.
    pub fn is_of_time(&self) -> bool {
        match self {
            Self::Layer(error) => error.is_of_time(),
            Self::Unpacking(_) | Self::Proving(_) | Self::AccessAsked(_) => true,
            _ => false,
        }
    }

    pub fn file(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::File { path, source }
    }
}

/// Runs what may wait for the disk where waiting is allowed.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SnapshotError> + Send + 'static,
) -> Result<T, SnapshotError> {
    tokio::task::spawn_blocking(work).await.unwrap_or(Err(SnapshotError::Interrupted))
}
