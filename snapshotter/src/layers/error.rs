//! Why layers are not mounted.

use std::io;

use d7y_fuse::mounts::MountError;
use d7y_image::{ReadError, WriteError};
use d7y_proto::local::Reason;
use d7y_types::Sha256Digest;

use crate::layers::device::DeviceError;
use crate::layers::registry::RegistryError;

#[derive(Debug, thiserror::Error)]
pub enum LayerError {
    #[error(transparent)]
    Device(#[from] DeviceError),
    #[error("timed out waiting for the peer to pin the image's layers; is d7y-peer running?")]
    Pins,
    #[error(
        "d7y-peer is not running, and the image's layers are not mounted yet; check `systemctl status d7y-peer`"
    )]
    NoPeer,
    #[error("layer {layer} has malformed file system metadata")]
    Read { layer: Sha256Digest, source: ReadError },
    #[error("layer {layer} cannot be written as EROFS")]
    Write { layer: Sha256Digest, source: WriteError },
    /// containerd must unpack the layer.
    #[error("the ACLs of layer {layer} are not supported")]
    Acls { layer: Sha256Digest, source: WriteError },
    /// containerd must unpack the layer.
    #[error(
        "layer {layer} has {files} files, which is over the limit for this kernel or too many for the free disk space"
    )]
    TooManyFiles { layer: Sha256Digest, files: usize },
    #[error("cannot prepare the mount of layer {layer}")]
    File { layer: Sha256Digest, source: io::Error },
    #[error(transparent)]
    Mount(#[from] MountError),
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error("mounting the image's layers was interrupted")]
    Interrupted,
}

impl LayerError {
    /// Whether it may pass by waiting longer.
    pub fn is_of_time(&self) -> bool {
        match self {
            Self::Device(DeviceError::Peer { source, .. }) => source.reason() == Reason::Deadline,
            Self::Device(DeviceError::Busy { .. }) | Self::Pins | Self::NoPeer => true,
            _ => false,
        }
    }
}
