//! The directory of containerd's content store, in which a blob may be only a link (`docs/adr/0027`).

use std::fs;
use std::path::{Path, PathBuf};

use containerd_client::services::v1::PluginsRequest;
use containerd_client::services::v1::introspection_client::IntrospectionClient;
use d7y_types::Sha256Digest;
use tokio::sync::OnceCell;
use tonic::Status;
use tonic::transport::Channel;

use crate::place::BLOBS;

/// The blobs' directory below the root of the content store.
pub const BLOB_DIRECTORY: &str = "blobs/sha256";

pub struct BlobDirectory {
    channel: Channel,
    root: OnceCell<PathBuf>,
}

impl BlobDirectory {
    pub fn new(containerd: Channel) -> Self {
        Self { channel: containerd, root: OnceCell::new() }
    }

    /// True if containerd has only a link for this blob.
    pub async fn has_link(&self, blob: Sha256Digest) -> bool {
        self.path().await.is_ok_and(|directory| is_link(&directory.join(blob.to_hex())))
    }

    /// The root of containerd's content store. One that is a plugin has none.
    pub async fn root(&self) -> Result<&Path, Status> {
        let ask = async || {
            let ask = PluginsRequest { filters: vec!["type==io.containerd.content.v1".to_owned()] };
            let plugins =
                IntrospectionClient::new(self.channel.clone()).plugins(ask).await?.into_inner().plugins;
            let root = plugins.into_iter().find_map(|mut plugin| plugin.exports.remove("root"));
            root.map(PathBuf::from)
                .ok_or_else(|| Status::not_found("containerd's content store has no local directory"))
        };
        self.root.get_or_try_init(ask).await.map(PathBuf::as_path)
    }

    /// The directory in which the content store keeps each blob under its SHA-256 digest.
    pub async fn path(&self) -> Result<PathBuf, Status> {
        Ok(self.root().await?.join(BLOB_DIRECTORY))
    }
}

/// Does not touch the FUSE mount, which may have no server.
pub fn is_link(path: &Path) -> bool {
    fs::read_link(path).is_ok_and(|target| target.parent().is_some_and(|parent| parent.ends_with(BLOBS)))
}
