use std::io;
use std::path::PathBuf;

use d7y_fuse::mounts::MountError;
use tonic::Status;

use crate::config::Rootfs;
use crate::layers::DiskError;

/// Why a container in a virtual machine gets no root file system.
#[derive(Debug, thiserror::Error)]
pub enum VmError {
    #[error("failed to ask containerd for the container's runtime; check containerd.socket")]
    Containerd(#[from] Status),
    #[error(
        "a container in a virtual machine cannot have a user namespace on a lazy image; remove hostUsers: false"
    )]
    UserNamespace,
    #[error(
        "the container was started with `rootfs: {0}`, and its runtime now has another entry in vm.runtimes; restore the entry or create the container again"
    )]
    Changed(Rootfs),
    #[error(
        "cannot commit a container whose changes are inside its virtual machine; use a runtime with `rootfs: share` to commit containers"
    )]
    Commit,
    #[error(
        "the label containerd.io/snapshot/max-size must be a number of bytes from 16 MiB to 8 TiB, not {0:?}"
    )]
    SizeLabel(String),
    #[error("failed to format the writable disk: {0}; check that mkfs.ext4 (e2fsprogs) is installed")]
    Format(String),
    #[error("failed to write {}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("the snapshot was removed while it was being mounted")]
    Removed,
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Mount(#[from] MountError),
}

impl VmError {
    pub(crate) fn file(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::File { path, source }
    }
}
