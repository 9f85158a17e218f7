//! Gives containerd the blobs of every lazy image in the background, so that `save` and `push` need no other host later.
//!
//! [`BlobKeeper`] lists the images after each of containerd's image events, and runs one task for each. A task retries until containerd has
//! the blobs, checks again when its image is updated, and ends when the image is removed.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use containerd_client::services::v1::events_client::EventsClient;
use containerd_client::services::v1::{Image as Named, SubscribeRequest};
use d7y_chassis::Backoff;
use d7y_proto::local::Reason;
use d7y_types::{LayerRef, Sha256Digest};
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, future};
use parking_lot::Mutex;
use prost_types::Timestamp;
use tokio::sync::{Notify, Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Code, Status};

use super::{Blobs, BlobsError, PEER_DEADLINE, Wanted, lazy_layers};
use crate::containerd::differ::Lease;
use crate::error::UnpackError;
use crate::parts::Parts;
use crate::status::chain;

/// The ids of this module's leases begin with this.
const LEASE_PREFIX: &str = "d7y-blob-";
/// The free space that a blob leaves on containerd's disk in the background. The peer's own downloads leave as much.
const KEEP_FREE_BYTES: u64 = 256 << 20;
/// A blob of up to this many bytes is fetched at once. A larger one would slow the container's start, and waits for its end.
const SMALL_BYTES: u64 = 8 << 20;
/// Large blobs that are fetched at once, for all images.
const LARGE_AT_ONCE: usize = 6;
/// Small blobs that are fetched at once. They do not wait behind large ones.
const SMALL_AT_ONCE: usize = 6;
/// The pause after a failure doubles within these limits.
const PAUSES: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(600));
/// The same after a failure that may have cost the registry a download.
const COSTLY_PAUSES: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(6 * 3600));
/// The interval at which finished images are checked again, in case an event was lost or a blob was deleted.
const CHECK_ALL_EVERY: Duration = Duration::from_secs(300);
/// The pause before containerd is asked for its events again.
const RESUBSCRIBE: Duration = Duration::from_millis(500);

pub struct BlobKeeper {
    blobs: Blobs,
    parts: Arc<Parts>,
    small: Semaphore,
    large: Semaphore,
    awaited: Arc<AwaitedBlobs>,
}

/// The blobs that containerd still lacks. Each has a lock: images that share a layer fetch it one after the other, so that the second
/// finds it in containerd.
#[derive(Default)]
pub struct AwaitedBlobs(Mutex<HashMap<Sha256Digest, Weak<BlobLock>>>);

pub(super) type BlobLock = tokio::sync::Mutex<()>;

impl AwaitedBlobs {
    pub fn has(&self, blob: Sha256Digest) -> bool {
        self.0.lock().get(&blob).is_some_and(|lock| lock.strong_count() > 0)
    }

    fn is_empty(&self) -> bool {
        self.0.lock().values().all(|lock| lock.strong_count() == 0)
    }

    /// The blob counts as awaited until the result is dropped.
    pub(super) fn add(&self, blob: Sha256Digest) -> Arc<BlobLock> {
        let mut all = self.0.lock();
        all.retain(|_, lock| lock.strong_count() > 0);
        let lock = all.get(&blob).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(blob, Arc::downgrade(&lock));
        lock
    }
}

/// An image's namespace and digest, and the time of its oldest name. The time tells a new pull from the one that was removed before.
type ImageKey = (String, String, Option<(i64, i32)>);

impl BlobKeeper {
    pub fn new(blobs: Blobs, parts: Arc<Parts>) -> Self {
        let blobs = Blobs { keep_free_bytes: KEEP_FREE_BYTES, ..blobs };
        let (small, large) = (Semaphore::new(SMALL_AT_ONCE), Semaphore::new(LARGE_AT_ONCE));
        Self { blobs, parts, small, large, awaited: Arc::default() }
    }

    pub fn awaited(&self) -> Arc<AwaitedBlobs> {
        Arc::clone(&self.awaited)
    }

    /// Never ends.
    pub async fn run(self) {
        let changed = Notify::new();
        let watching = async {
            loop {
                // containerd does not confirm a subscription, so the images are listed once it has probably begun.
                let begun = async {
                    tokio::time::sleep(RESUBSCRIBE).await;
                    changed.notify_one();
                };
                let (ended, ()) = tokio::join!(self.watch(&changed), begun);
                tracing::debug!(?ended, "the stream of containerd's image events ended");
            }
        };
        tokio::join!(self.keep_all(&changed), watching);
    }

    async fn watch(&self, changed: &Notify) -> Result<(), Status> {
        let subscribe = SubscribeRequest { filters: vec![r#"topic~="^/images/""#.to_owned()] };
        let mut events =
            EventsClient::new(self.blobs.differ.channel()).subscribe(subscribe).await?.into_inner();
        while let Some(event) = events.message().await? {
            if self.parts.config.containerd.fetches_layers_in(&event.namespace) {
                changed.notify_one();
            }
        }
        Ok(())
    }

    async fn keep_all(&self, changed: &Notify) {
        let mut known = HashMap::<ImageKey, (watch::Sender<Named>, DropGuard)>::new();
        let (mut tasks, mut check_all) = (FuturesUnordered::new(), tokio::time::interval(CHECK_ALL_EVERY));
        let mut has_failed = false;
        loop {
            tokio::select! {
                () = changed.notified() => {}
                () = tokio::time::sleep(RESUBSCRIBE), if has_failed => {}
                _ = check_all.tick() => {}
                Some(()) = tasks.next() => continue,
            }
            let images = self.images().await;
            has_failed = images.is_err();
            let Ok(images) = images else { continue };
            known.retain(|key, _| images.contains_key(key));
            for (key, named) in images {
                let (record, _) = known.entry(key).or_insert_with_key(|(namespace, ..)| {
                    let (record, removed) = (watch::Sender::new(named.clone()), CancellationToken::new());
                    tasks.push(self.keep(namespace.clone(), record.subscribe(), removed.clone()));
                    (record, removed.drop_guard())
                });
                // A pull of another platform adds layers to an image without changing its digest.
                if *record.borrow() != named {
                    record.send_replace(named);
                }
            }
        }
    }

    /// The most recently updated name of each image. While no blob is awaited, this also deletes the leases that a killed snapshotter or a
    /// restart of containerd has left.
    async fn images(&self) -> Result<HashMap<ImageKey, Named>, BlobsError> {
        let namespaces = self.blobs.differ.namespaces().await?;
        let mut images = HashMap::new();
        for namespace in
            namespaces.into_iter().filter(|name| self.parts.config.containerd.fetches_layers_in(name))
        {
            if self.awaited.is_empty() {
                // They also expire by themselves.
                let _ = self.blobs.differ.end_all(&namespace, |id| id.starts_with(LEASE_PREFIX)).await;
            }
            let mut by_digest = HashMap::<_, Vec<Named>>::new();
            for named in self.blobs.images(&namespace).await? {
                let digest = named.target.as_ref().map(|target| target.digest.clone()).unwrap_or_default();
                by_digest.entry(digest).or_default().push(named);
            }
            let time = |at: Option<Timestamp>| at.map(|at| (at.seconds, at.nanos));
            for (digest, names) in by_digest {
                let created = names.iter().filter_map(|named| time(named.created_at)).min();
                let latest = names.into_iter().max_by_key(|named| time(named.updated_at));
                images.extend(latest.map(|named| ((namespace.clone(), digest, created), named)));
            }
        }
        Ok(images)
    }

    async fn keep(&self, namespace: String, mut record: watch::Receiver<Named>, removed: CancellationToken) {
        let new_pauses = || [PAUSES, COSTLY_PAUSES].map(|(first, most)| Backoff::new(first, most));
        let (mut pauses, mut awaited) = (new_pauses(), Vec::new());
        while !removed.is_cancelled() {
            let named = record.borrow_and_update().clone();
            let pause = match self.complete(&namespace, &named, &mut awaited, &removed).await {
                Err(error) if !removed.is_cancelled() => {
                    tracing::warn!(
                        namespace,
                        image = named.name,
                        "failed to add an image's layers to containerd's content store, so saving or pushing it will need a download: {}",
                        chain(&error)
                    );
                    let [cheap, costly] = &mut pauses;
                    if is_costly(&error) { costly.next_delay() } else { cheap.next_delay() }
                }
                _ => {
                    (pauses, awaited) = (new_pauses(), Vec::new());
                    CHECK_ALL_EVERY
                }
            };
            removed.run_until_cancelled(tokio::time::timeout(pause, record.changed())).await;
        }
    }

    async fn complete(
        &self,
        namespace: &str,
        named: &Named,
        awaited: &mut Vec<Arc<BlobLock>>,
        removed: &CancellationToken,
    ) -> Result<(), BlobsError> {
        // Layers that another snapshotter has unpacked are not d7y's to fetch.
        let lazy = lazy_layers(&self.parts.store);
        let mut diff_ids: HashSet<_> = lazy.values().map(|layer| layer.diff_id).collect();
        for image in self.blobs.lacking(namespace, named, &lazy).await? {
            // A layer that was copied is no longer lazy, but still has its link.
            for layer in image.layers.iter().flatten() {
                diff_ids.extend(self.blobs.differ.links().has(layer.digest).await.then_some(layer.diff_id));
            }
            // One snapshot serves every compression of a layer, and names only the blob that was pulled first.
            let lacking = image.layers.iter().enumerate().filter_map(|(n, layer)| {
                let layer = layer.as_ref().filter(|layer| diff_ids.contains(&layer.diff_id))?;
                Some((n, lazy.get(&layer.digest).unwrap_or(layer)))
            });
            let lacking: Vec<_> = lacking.collect();
            if lacking.is_empty() || !self.is_wanted(lacking[0].1).await? {
                continue;
            }
            *awaited = lacking.iter().map(|(_, layer)| self.awaited.add(layer.digest)).collect();
            let (small, large): (Vec<_>, Vec<_>) =
                lacking.iter().partition(|(_, layer)| layer.size <= SMALL_BYTES);
            let fetch =
                |(number, layer)| self.fetch(namespace, Wanted { image: &image, number, layer }, removed);
            let later = async {
                if !large.is_empty() {
                    removed.run_until_cancelled(self.end_of_start(&lacking)).await;
                }
                future::join_all(large.into_iter().map(fetch)).await
            };
            let (small, large) = tokio::join!(future::join_all(small.into_iter().map(fetch)), later);
            small.into_iter().chain(large).collect::<Result<(), _>>()?;
            if !removed.is_cancelled() {
                tracing::info!(
                    namespace,
                    image = named.name,
                    "added an image's layers to containerd's content store"
                );
            }
        }
        Ok(())
    }

    /// A peer that fetches only what is read fetches no blobs either, unless their namespace is listed.
    async fn is_wanted(&self, layer: &LayerRef) -> Result<bool, BlobsError> {
        if self.parts.config.containerd.fetch_layers_in.is_some() {
            return Ok(true);
        }
        let status = self.blobs.peer.status(PEER_DEADLINE).await;
        Ok(!status.map_err(|error| BlobsError::of_layer(layer, error))?.on_demand)
    }

    async fn end_of_start(&self, layers: &[(usize, &LayerRef)]) {
        for (_, layer) in layers {
            // `fetch` reports the failure.
            let _ = self.blobs.wait_for_index(layer, &self.parts.store).await;
        }
        future::join_all(layers.iter().map(|(_, layer)| self.parts.starting.end_for(layer.task()))).await;
    }

    async fn fetch(
        &self,
        namespace: &str,
        wanted: Wanted<'_>,
        removed: &CancellationToken,
    ) -> Result<(), BlobsError> {
        let layer = wanted.layer;
        let only_one = self.awaited.add(layer.digest);
        let turn = async {
            self.blobs
                .wait_for_index(layer, &self.parts.store)
                .await
                .map_err(|error| BlobsError::of_layer(layer, error))?;
            let alone = only_one.lock().await;
            let slots = if layer.size <= SMALL_BYTES { &self.small } else { &self.large };
            Ok::<_, BlobsError>((alone, slots.acquire().await))
        };
        let Some(_turn) = removed.run_until_cancelled(turn).await.transpose()? else { return Ok(()) };
        let lease = Lease { namespace, id: format!("{LEASE_PREFIX}{}", layer.digest.to_hex()) };
        self.blobs.fetch_layer(&lease, wanted, removed).await
    }
}

/// True if the registry may have sent a layer for the attempt that failed.
fn is_costly(error: &BlobsError) -> bool {
    let BlobsError::Layer { source, .. } = error else { return false };
    match &**source {
        UnpackError::Peer(error) => matches!(error.reason(), Reason::BadReply | Reason::Misnamed),
        UnpackError::Cut { received, .. } => *received > 0,
        UnpackError::Containerd(status) => status.code() != Code::Unavailable,
        _ => true,
    }
}
