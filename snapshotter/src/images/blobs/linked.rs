//! Links the blobs of lazy layers into containerd's content store, and answers the reads of those links.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_chassis::Tasks;
use d7y_fuse::Errno;
use d7y_peer_client::LinkState;
use d7y_proto::local::Reason;
use d7y_types::{LayerRef, Sha256Digest};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedReceiver;
use tonic::Status;

use super::{AwaitedBlobs, Blobs, BlobsError, lazy_layers, open_blob};
use crate::error::UnpackError;
use crate::layers::blob_files::{BlobFiles, BlobRead};
use crate::meta::Store;
use crate::status::chain;

/// The time that containerd may take to list a blob. A pull waits for it.
const LINK_DEADLINE: Duration = Duration::from_secs(10);
/// The kernel repeats a read that has failed. For this long, that begins no new download.
const FAILURE_STANDS: Duration = Duration::from_secs(2);
/// The pause while containerd does not answer, as at a boot.
const RETRY_EVERY: Duration = Duration::from_secs(1);

pub struct LinkedBlobs {
    blobs: Blobs,
    store: Arc<Store>,
    files: Arc<BlobFiles>,
    /// The FUSE mount.
    fuse: PathBuf,
    failed: Mutex<HashMap<Sha256Digest, Instant>>,
    unlinked: Notify,
}

impl LinkedBlobs {
    pub fn new(blobs: Blobs, store: Arc<Store>, files: Arc<BlobFiles>, fuse: PathBuf) -> Self {
        Self { blobs, store, files, fuse, failed: Mutex::default(), unlinked: Notify::new() }
    }

    /// Lists a lazy layer's blob in a namespace. A failure is logged, because the layer can run without it.
    pub async fn link(&self, namespace: &str, layer: &LayerRef) {
        let links = self.blobs.differ.links();
        let link = async {
            self.files.set_content_store(links.store().root().await?);
            links.add(namespace, layer, &self.fuse).await
        };
        let late = |_| Err(Status::deadline_exceeded("containerd does not answer"));
        if let Err(status) = tokio::time::timeout(LINK_DEADLINE, link).await.unwrap_or_else(late) {
            tracing::warn!(
                layer = %layer.digest,
                "failed to list a layer in containerd's content store, so run `d7y image fetch` before you tag or save its image: {}",
                status.message()
            );
        }
    }

    /// Lets containerd download these blobs itself while the peer is down. It would otherwise read their links, and fail.
    pub async fn unlink_until_peer_returns(&self, blobs: &[Sha256Digest]) {
        let links = self.blobs.differ.links();
        let unlink = async {
            for &blob in blobs {
                if links.has(blob).await {
                    let removed = links.remove(&[blob]).await;
                    self.unlinked.notify_one();
                    removed?;
                }
            }
            Ok::<_, Status>(())
        };
        // After a failure, the pull fails at the link.
        let _ = tokio::time::timeout(LINK_DEADLINE, unlink).await;
    }

    /// Links the layers that lack links, and answers reads. Never ends.
    pub async fn run(
        self: Arc<Self>,
        mut reads: UnboundedReceiver<BlobRead>,
        awaited: Arc<AwaitedBlobs>,
        tasks: Tasks,
    ) {
        let earlier = async {
            loop {
                while self.link_all().await.is_err() {
                    tokio::time::sleep(RETRY_EVERY).await;
                }
                self.unlinked.notified().await;
                let _ = self.blobs.peer.link().wait_for(|link| matches!(link, LinkState::Up(_))).await;
            }
        };
        let answers = async {
            while let Some(read) = reads.recv().await {
                let (this, awaited) = (Arc::clone(&self), Arc::clone(&awaited));
                tasks.background("read a blob", async move { this.answer(read, &awaited).await });
            }
        };
        tokio::join!(earlier, answers);
    }

    async fn link_all(&self) -> Result<(), BlobsError> {
        let lazy = lazy_layers(&self.store);
        if lazy.is_empty() {
            return Ok(());
        }
        for (namespace, layer) in self.lacking().await? {
            if lazy.contains_key(&layer.digest) {
                self.link(&namespace, &layer).await;
            }
        }
        Ok(())
    }

    /// The layers whose blobs the images of each namespace lack, once for each of their sources.
    async fn lacking(&self) -> Result<Vec<(String, LayerRef)>, BlobsError> {
        let (lazy, mut found) = (lazy_layers(&self.store), Vec::new());
        for namespace in self.blobs.differ.namespaces().await? {
            for named in self.blobs.images(&namespace).await? {
                // One image that is not understood must not hide the others.
                for image in self.blobs.lacking(&namespace, &named, &lazy).await.unwrap_or_default() {
                    let layers = image.layers.iter().flatten();
                    let layers = layers.flat_map(|layer| image.sources.iter().map(|source| source.of(layer)));
                    found.extend(layers.map(|layer| (namespace.clone(), layer)));
                }
            }
        }
        Ok(found)
    }

    async fn answer(&self, BlobRead { digest, range, reply }: BlobRead, awaited: &AwaitedBlobs) {
        let (differ, only_one) = (&self.blobs.differ, awaited.add(digest));
        let alone = only_one.lock().await;
        self.failed.lock().retain(|_, at| at.elapsed() < FAILURE_STANDS);
        let has_failed = self.failed.lock().contains_key(&digest);
        if !has_failed && differ.links().has(digest).await && !self.replace(digest).await {
            self.failed.lock().insert(digest, Instant::now());
        }
        drop(alone);
        match open_blob(differ, digest).await {
            Ok(blob) => drop(tokio::task::spawn_blocking(move || reply.file(&blob, range)).await),
            Err(_) => reply.error(Errno::IO),
        }
    }

    /// Tries the lazy layer's own source, and then those of all images that have the blob. Returns false if none gives it.
    async fn replace(&self, digest: Sha256Digest) -> bool {
        let (own, mut failures) = (lazy_layers(&self.store).remove(&digest), Vec::new());
        if self.try_sources(own, &mut failures).await {
            return true;
        }
        let others = self.lacking().await.unwrap_or_default().into_iter().map(|(_, layer)| layer);
        if self.try_sources(others.filter(|layer| layer.digest == digest), &mut failures).await {
            return true;
        }
        let cause =
            failures.first().map_or_else(|| "no image names a source".to_owned(), |(_, error)| chain(error));
        tracing::error!(layer = %digest, "failed to download a layer's blob for a save, push or unpack: {cause}");
        // The link of a forged image would keep containerd from downloading the genuine blob.
        let is_forged = |error: &UnpackError| matches!(error, UnpackError::Peer(error) if error.reason() == Reason::Misnamed);
        if !failures.is_empty() && failures.iter().all(|(_, error)| is_forged(error)) {
            // The next failed read tries again.
            let _ = self.blobs.differ.links().remove(&[digest]).await;
        }
        false
    }

    async fn try_sources(
        &self,
        sources: impl IntoIterator<Item = LayerRef>,
        failures: &mut Vec<(LayerRef, UnpackError)>,
    ) -> bool {
        for layer in sources {
            let is_same = |tried: &LayerRef| {
                (&tried.registry, &tried.repository) == (&layer.registry, &layer.repository)
            };
            if failures.iter().any(|(tried, _)| is_same(tried)) {
                continue;
            }
            let replace = async {
                self.blobs.wait_for_index(&layer, &self.store).await?;
                let (blob, disk) = self.blobs.download(&layer).await?;
                self.blobs.differ.links().replace(&layer, blob, disk.as_ref()).await
            };
            match replace.await {
                Ok(()) => return true,
                Err(error) => failures.push((layer, error)),
            }
        }
        false
    }
}
