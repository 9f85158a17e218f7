//! Links in containerd's content store that stand for the blobs of lazy layers (`docs/adr/0027`).
//!
//! containerd lists a linked blob as present, so no client takes it for missing and pulls the image's name again. The link leads to a file
//! of the FUSE mount (`layers::blob_files`). The first read of that file has the link replaced by the real blob.

use std::collections::HashMap;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use containerd_client::services::v1::content_client::ContentClient;
use containerd_client::services::v1::{AbortRequest, DeleteContentRequest, WriteAction, WriteContentRequest};
use d7y_types::{LayerRef, Sha256Digest, registry_host};
use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use sha2::{Digest, Sha256};
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::content_disk::ContentDisk;
use crate::error::UnpackError;
use crate::layers::blob_files::BlobFiles;
use crate::layers::path_of_descriptor;
use crate::place::{BLOBS, unless_missing};
use crate::resolve::blob_directory::{BLOB_DIRECTORY, BlobDirectory, is_link};
use crate::resolve::{SOURCE_LABEL, namespaces, request_in};

/// Of a blob in one message: gRPC's usual limit is 4 MiB.
pub(super) const PART_BYTES: u64 = 1 << 20;

pub struct BlobLinks {
    channel: Channel,
    store: BlobDirectory,
}

impl BlobLinks {
    pub fn new(containerd: Channel) -> Self {
        Self { store: BlobDirectory::new(containerd.clone()), channel: containerd }
    }

    /// True if containerd has only a link for this blob.
    pub async fn has(&self, blob: Sha256Digest) -> bool {
        self.store.has_link(blob).await
    }

    /// Has the snapshotter download a linked blob, by reading its first byte. That waits for a snapshotter that is down.
    ///
    /// # Errors
    /// containerd does not answer, or the download has failed.
    pub async fn download(&self, blob: Sha256Digest) -> io::Result<()> {
        let path = self.store.path().await.map_err(io::Error::other)?.join(blob.to_hex());
        tokio::task::spawn_blocking(move || File::open(path)?.read(&mut [0]).map(drop)).await?
    }

    pub(crate) fn store(&self) -> &BlobDirectory {
        &self.store
    }

    /// Points all links of the content store at `root` to nothing, without containerd. It opens all blobs when it starts, and would wait
    /// for a snapshotter that is down. [`Self::remove_all`] still finds them.
    ///
    /// # Errors
    /// A link cannot be replaced.
    pub fn disconnect_all(root: &Path) -> io::Result<()> {
        let new = root.join("d7y-link");
        links_in(&root.join(BLOB_DIRECTORY)).try_for_each(|link| {
            remove_link(&new)?;
            std::os::unix::fs::symlink(Path::new(BLOBS).join("disconnected"), &new)?;
            fs::rename(&new, link)
        })
    }

    /// Removes all links and their records, so that containerd downloads those blobs itself. Returns their number.
    ///
    /// # Errors
    /// containerd does not answer, or a link cannot be removed.
    pub async fn remove_all(&self) -> Result<usize, Status> {
        let directory = match self.store.path().await {
            Err(status) if status.code() == Code::NotFound => return Ok(0),
            directory => directory?,
        };
        let blobs = links_in(&directory)
            .filter_map(|link| format!("sha256:{}", link.file_name()?.to_str()?).parse().ok());
        let blobs: Vec<_> = blobs.collect();
        self.remove(&blobs).await.map(|()| blobs.len())
    }

    /// The links go last, so that a run that was interrupted finds them again.
    pub(crate) async fn remove(&self, blobs: &[Sha256Digest]) -> Result<(), Status> {
        let (all, directory) = (namespaces(&self.channel).await?, self.store.path().await?);
        for blob in blobs {
            for namespace in &all {
                let delete = request_in(namespace, DeleteContentRequest { digest: blob.to_string() })?;
                match ContentClient::new(self.channel.clone()).delete(delete).await {
                    Err(status) if status.code() != Code::NotFound => return Err(status),
                    _ => {}
                }
            }
            remove_link(&directory.join(blob.to_hex()))?;
        }
        Ok(())
    }

    /// Lists a layer's blob in a namespace, as a link into the FUSE mount at `fuse` unless the store has the blob.
    pub(crate) async fn add(&self, namespace: &str, layer: &LayerRef, fuse: &Path) -> Result<(), Status> {
        let path = self.store.path().await?.join(layer.digest.to_hex());
        let target = fuse.join(BLOBS).join(BlobFiles::name(layer.digest, layer.size));
        let attempt = async || {
            let is_new = match tokio::fs::symlink(&target, &path).await {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
                linked => linked.map(|()| true)?,
            };
            let listed = self.list(namespace, layer).await;
            if listed.is_err() && is_new {
                remove_link(&path)?;
            }
            listed
        };
        // containerd's garbage collector deletes a link that has no record yet.
        match attempt().await {
            Err(_) => attempt().await,
            added => added,
        }
    }

    /// Commits an empty write. With its default sharing policy, containerd accepts that for a blob that its store has.
    pub(super) async fn list(&self, namespace: &str, layer: &LayerRef) -> Result<(), Status> {
        let id = format!("d7y-link-{:x}", RandomState::new().hash_one(layer.digest));
        // A push to the same registry mounts the blob by this label.
        let source = (format!("{SOURCE_LABEL}{}", registry_host(&layer.registry)), layer.repository.clone());
        let commit = WriteContentRequest {
            action: WriteAction::Commit.into(),
            r#ref: id.clone(),
            total: layer.size.cast_signed(),
            expected: layer.digest.to_string(),
            offset: layer.size.cast_signed(),
            data: Vec::new(),
            labels: HashMap::from([source]),
        };
        let mut content = ContentClient::new(self.channel.clone());
        let commit = request_in(namespace, tokio_stream::once(commit))?;
        let committed = async { content.write(commit).await?.into_inner().message().await };
        match committed.await {
            Err(status) if status.code() != Code::AlreadyExists => {
                // It also expires by itself.
                let _ = content.abort(request_in(namespace, AbortRequest { r#ref: id })?).await;
                Err(status)
            }
            _ => Ok(()),
        }
    }

    /// Replaces a link by the blob, once that has its digest. containerd's API would refuse a blob that it lists.
    pub(crate) async fn replace(
        &self,
        layer: &LayerRef,
        mut blob: UnixStream,
        disk: Option<&ContentDisk>,
    ) -> Result<(), UnpackError> {
        let root = self.store.root().await?.to_owned();
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        let unnamed = rustix::fs::open(&root, flags, Mode::from_raw_mode(0o444));
        let mut written =
            (File::from(unnamed.map_err(|errno| UnpackError::Write(errno.into()))?), Sha256::new());
        let mut received = 0;
        while received < layer.size {
            let mut part = Vec::with_capacity(PART_BYTES as usize);
            if !matches!((&mut blob).take(PART_BYTES).read_to_end(&mut part).await, Ok(1..)) {
                return Err(UnpackError::Cut { received, expected: layer.size });
            }
            if let Some(disk) = disk
                && disk.has_run_short().await
            {
                return Err(UnpackError::DiskShort);
            }
            received += part.len() as u64;
            written = on_disk(move || {
                written.1.update(&part);
                written.0.write_all(&part).map(|()| written)
            })
            .await?;
        }
        let ((file, hash), digest) = (written, layer.digest);
        if Sha256Digest(hash.finalize().into()) != digest {
            return Err(UnpackError::Corrupt);
        }
        on_disk(move || put_in_place(&file, &root, digest)).await
    }
}

fn put_in_place(file: &File, root: &Path, digest: Sha256Digest) -> io::Result<()> {
    file.sync_all()?;
    let path = root.join(BLOB_DIRECTORY).join(digest.to_hex());
    // The image may have been removed meanwhile.
    if !is_link(&path) {
        return Ok(());
    }
    let named = root.join(format!("d7y-{:x}", RandomState::new().hash_one(digest)));
    rustix::fs::linkat(CWD, path_of_descriptor(file), CWD, &named, AtFlags::SYMLINK_FOLLOW)?;
    fs::rename(&named, path).inspect_err(|_| drop(fs::remove_file(&named)))
}

fn links_in(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let paths: Vec<_> = fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path()).collect();
    paths.into_iter().filter(|path| is_link(path))
}

fn remove_link(path: &Path) -> io::Result<()> {
    if is_link(path) { fs::remove_file(path).or_else(unless_missing) } else { Ok(()) }
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, UnpackError> {
    tokio::task::spawn_blocking(work)
        .await
        .unwrap_or_else(|panic| Err(panic.into()))
        .map_err(UnpackError::Write)
}
