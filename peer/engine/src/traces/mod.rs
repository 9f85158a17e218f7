//! Access traces: the order in which an image's containers first read its chunks. A trace only decides what is prefetched, and is
//! not trusted for anything else (`docs/adr/0051`).
//!
//! [`Traces`] keeps one for each image, to which later starts add, and the latest one of each repository. A new release replays its
//! repository's trace: directly in unchanged layers, and by file path in changed ones (`paths`). Each layer is replayed as soon as
//! it has its index. The `shelf` holds traces on disk, and the schedulers hold them for the cluster. A published index may bring a trace too.

mod paths;
mod runs;
mod shelf;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use d7y_image::LayerIndex;
use d7y_peer_core::policy::{PREDICTION_ENDS, TRACE_GATHERS, TRACE_LOOK_UP, WORKING_COUNTS};
use d7y_proto::local::RecordTrace;
use d7y_proto::{layer_from_wire, layer_to_wire};
use d7y_store::{Store, StoredTask};
use d7y_types::{LayerRef, Sha256Digest, TaskId, repository_trace_key};
use futures_util::future::{BoxFuture, FutureExt, OptionFuture, Shared, join, join_all};
use futures_util::stream::{FuturesUnordered, Stream, StreamExt};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::paths::FilePart;
pub use self::runs::{MAX_TRACE_CHUNKS, chunks_of};
use self::runs::{Placed, ReadOrder, in_order, joined, runs_of, thinned};
pub(crate) use self::shelf::Shelf;
use crate::bounded::Lru;
use crate::config::EngineParts;
use crate::failure::OpenFailure;
use crate::fetch::downloader::Downloader;
use crate::progress::Open;

/// A trace of a million chunk runs is not a start-up any more.
const MAX_TRACE_BYTES: usize = 4 << 20;
/// The images whose layers are remembered for their recordings.
const MAX_IMAGES: usize = 64;
/// The layers of the previous release whose files are looked up, and the time that each may take.
const MAX_REPLACED_LAYERS: usize = 16;
const INDEX_TIMEOUT: Duration = Duration::from_secs(5);
/// With fewer traced chunks, a replaced layer's index is not worth its download and the registry request for its ticket.
const MIN_CHUNKS_FOR_DOWNLOAD: usize = 64;
/// A start changes a trace if it adds at least one chunk for each this many.
const MIN_GAIN: usize = 20;

pub struct Traces {
    shelf: Arc<Shelf>,
    store: Arc<Store>,
    parts: EngineParts,
    downloader: Arc<Downloader>,
    images: Mutex<Lru<Sha256Digest, Image, MAX_IMAGES>>,
}

#[derive(Clone, Default)]
struct Image {
    /// The bottom layer first.
    layers: Vec<LayerRef>,
    /// The chunks that the previous release's trace has named in these layers.
    predicted: RecordTrace,
    /// The part of them that is read into the page cache.
    cached: RecordTrace,
    /// Cancelled when both are complete.
    prediction_end: CancellationToken,
    /// The repository's latest trace is this image's.
    is_latest: bool,
}

type OpeningLayer = Shared<BoxFuture<'static, Result<Arc<StoredTask>, OpenFailure>>>;
type Opens = HashMap<TaskId, OpeningLayer>;

impl Traces {
    pub(crate) fn new(
        store: &Arc<Store>,
        parts: &EngineParts,
        shelf: Arc<Shelf>,
        downloader: Arc<Downloader>,
    ) -> Arc<Self> {
        let (store, parts) = (store.clone(), parts.clone());
        Arc::new(Self { shelf, store, parts, downloader, images: Mutex::default() })
    }

    /// Prefetches for an image in the background, as its layers open. Returns true if the image has a trace of its own.
    pub async fn replay(
        self: &Arc<Self>,
        manifest: Sha256Digest,
        layers: Vec<LayerRef>,
        opens: Vec<(TaskId, Open)>,
    ) -> bool {
        let (this, own) = (self.clone(), chunks_of(&self.find(manifest).await));
        let image = Image { layers: layers.clone(), ..Image::default() };
        let predicting = image.prediction_end.clone().drop_guard();
        self.images.lock().put(manifest, image);
        let opens: Opens =
            opens.into_iter().map(|(task, open)| (task, open.ready().boxed().shared())).collect();
        let has_trace = !own.is_empty();
        self.parts.tasks.background("replay a trace", async move {
            let predict = this.predict(manifest, &layers, &opens, &own).map(|()| drop(predicting));
            let _ = timeout(WORKING_COUNTS, join(this.prefetch(&opens, &own), predict)).await;
        });
        has_trace
    }

    /// The chunks that the snapshotter reads into the page cache: the image's own trace or else the published one, and most of the
    /// prediction.
    pub async fn of_image(&self, manifest: Sha256Digest) -> RecordTrace {
        let end = self.change(manifest, |image| image.prediction_end.clone());
        let predicted = OptionFuture::from(end.map(|end| timeout(PREDICTION_ENDS, end.cancelled_owned())));
        let known = join(self.find(manifest), self.published(manifest));
        let ((mut own, published), _) = join(known, predicted).await;
        let (chunks, more) = (chunks_of(&own), chunks_of(&published));
        if is_poor(&chunks, more.len()) {
            own = RecordTrace { runs: runs_of(&joined(&chunks, &more)), ..published };
        }
        let cached = self.change(manifest, |image| image.cached.clone()).unwrap_or_default();
        let runs = runs_of(&joined(&chunks_of(&own), &chunks_of(&cached)));
        RecordTrace { runs, start_ms: own.start_ms.max(cached.start_ms), ..RecordTrace::default() }
    }

    /// Adds the reads of a start to the image's trace, and makes that the latest one of its repository.
    pub async fn record(&self, manifest: Sha256Digest, start: &RecordTrace) -> io::Result<()> {
        let known = self.find(manifest).await;
        // A start whose reads were prefetched seems shorter than it is.
        let (start_ms, known) = (known.start_ms.max(start.start_ms), chunks_of(&known));
        let recorded = chunks_of(start);
        let all = joined(&known, &recorded);
        // The same start may arrive in parts, and its last one may be small.
        let goes_on = recorded.len() > known.len() && recorded.starts_with(&known);
        let has_grown = goes_on || (all.len() - known.len()) * MIN_GAIN >= known.len().max(1);
        if has_grown {
            let manifest_digest = manifest.0.to_vec();
            self.publish(
                manifest,
                &RecordTrace { manifest_digest, runs: runs_of(&all), layers: Vec::new(), start_ms },
            )
            .await?;
        }
        let image = self.change(manifest, |image| Image {
            is_latest: std::mem::replace(&mut image.is_latest, true),
            ..image.clone()
        });
        let Some(Image { layers, predicted, .. }) = image.filter(|image| has_grown || !image.is_latest)
        else {
            return Ok(());
        };
        let Some(top) = layers.last().filter(|_| !all.is_empty()) else { return Ok(()) };
        // A start sees no reads of what the previous release has left in the page cache.
        let predicted = chunks_of(&predicted);
        let all = if is_poor(&all, predicted.len()) { joined(&predicted, &all) } else { all };
        let layers = layers.iter().map(layer_to_wire).collect();
        let latest = RecordTrace { manifest_digest: Vec::new(), runs: runs_of(&all), layers, start_ms };
        self.publish(repository_trace_key(top), &latest).await
    }

    /// The traces that came with the indexes of an image's open layers, the bottom one first.
    async fn published(&self, manifest: Sha256Digest) -> RecordTrace {
        let (layers, store) = (self.change(manifest, |image| image.layers.clone()), self.store.clone());
        let read = move || {
            let (mut chunks, mut start_ms) = (ReadOrder::new(), 0);
            for layer in layers.iter().flatten().filter_map(|layer| store.peek(layer.task())) {
                let trace = layer.published_trace();
                chunks.extend(trace.chunks.into_iter().map(|number| (layer.digest(), number)));
                start_ms = trace.start_ms.max(start_ms);
            }
            RecordTrace { runs: runs_of(&chunks), start_ms, ..RecordTrace::default() }
        };
        tokio::task::spawn_blocking(read).await.unwrap_or_default()
    }

    /// Prefetches the chunks of each layer when it has opened.
    async fn prefetch(&self, opens: &Opens, chunks: &ReadOrder) {
        let named = opens.iter().filter(|(task, _)| chunks.iter().any(|(of, _)| of == *task));
        let opening: FuturesUnordered<_> = named.map(|(_, open)| open.clone()).collect();
        let all = join_all(opening.iter().cloned());
        let _ = timeout(TRACE_GATHERS, all).await;
        let mut opened = opening.ready_chunks(opens.len().max(1));
        while let Some(layers) = opened.next().await {
            self.downloader.prefetch(&layers.into_iter().flatten().collect::<Vec<_>>(), chunks);
        }
    }

    /// Replays the repository's latest trace, unless the image's own is about as good.
    async fn predict(&self, manifest: Sha256Digest, layers: &[LayerRef], opens: &Opens, own: &ReadOrder) {
        let Some(top) = layers.last() else { return };
        let key = repository_trace_key(top);
        let latest = match self.in_cluster(key).await {
            Some(latest) => latest,
            None => self.on_disk(key).await.unwrap_or_default(),
        };
        let chunks = chunks_of(&latest);
        // Any peer can publish a trace, so it must not choose the registry to which this peer shows its login.
        let here =
            |layer| LayerRef { registry: top.registry.clone(), repository: top.repository.clone(), ..layer };
        let before: Vec<_> = latest.layers.into_iter().flat_map(layer_from_wire).map(here).collect();
        self.change(manifest, |image| image.is_latest = before == layers);
        if !is_poor(own, chunks.len()) {
            return;
        }
        self.change(manifest, |image| image.cached.start_ms = latest.start_ms);
        let is_new = |task: TaskId| before.iter().all(|layer| layer.task() != task);
        let add = |placed: &mut Placed, more: &Placed| {
            placed.extend(more);
            let predicted = in_order(placed);
            self.change(manifest, |image| {
                image.predicted.runs = runs_of(&predicted);
                image.cached.runs = runs_of(&thinned(&predicted, manifest, is_new));
            });
        };
        let is_unchanged = |(task, _): &(TaskId, u32)| opens.contains_key(task);
        let mut placed = Placed::new();
        add(&mut placed, &chunks.iter().copied().enumerate().filter(|(_, it)| is_unchanged(it)).collect());
        let replaced = before.iter().filter(|layer| !opens.contains_key(&layer.task()));
        let new = opens.iter().filter(|(task, _)| is_new(**task)).map(|(_, open)| open.clone()).collect();
        let mut found =
            self.by_path(replaced.take(MAX_REPLACED_LAYERS).collect(), &chunks, new).flatten_stream().boxed();
        let first: ReadOrder = chunks.iter().copied().take_while(is_unchanged).collect();
        let rest = async {
            // Prefetches are queued in order. An unchanged model must not get ahead of the rebuilt libraries that load it.
            let gather = found.by_ref().map(|more| add(&mut placed, &more)).collect::<()>();
            let _ = timeout(PREDICTION_ENDS, gather).await;
            // `first` has the lowest places.
            let gathered = in_order(&placed).split_off(first.len());
            let late = async {
                while let Some(more) = found.next().await {
                    add(&mut placed, &more);
                    self.prefetch(opens, &in_order(&more)).await;
                }
            };
            join(self.prefetch(opens, &gathered), late).await
        };
        join(self.prefetch(opens, &first), rest).await;
    }

    /// Yields for each of the `new` layers, as it opens, the chunks of the files that the `chunks` of the `replaced` layers held.
    async fn by_path(
        &self,
        replaced: Vec<&LayerRef>,
        chunks: &ReadOrder,
        mut new: FuturesUnordered<OpeningLayer>,
    ) -> impl Stream<Item = Placed> {
        let mut files = Vec::new();
        for layer in replaced.into_iter().filter(|_| !new.is_empty()) {
            let read = chunks.iter().zip(0..).filter(|((task, _), _)| *task == layer.task());
            let places = read.map(|((_, number), place)| (*number, place)).collect();
            files.extend(self.files_of(layer, places).await.unwrap_or_default());
        }
        if files.is_empty() {
            new.clear();
        }
        files.sort_by_key(|file| file.place);
        let files = Arc::new(files);
        new.filter_map(move |opened| self.find_files(opened.ok(), files.clone()))
    }

    async fn find_files(&self, layer: Option<Arc<StoredTask>>, files: Arc<Vec<FilePart>>) -> Option<Placed> {
        let (task, signed) = (layer.as_ref()?.digest(), signed_index(layer?).await?);
        let found = self.with_index(signed, move |index| paths::chunks_of(index, &files)).await?;
        Some(found.into_iter().map(|(place, number)| (place, (task, number))).collect())
    }

    fn change<T>(&self, manifest: Sha256Digest, change: impl FnOnce(&mut Image) -> T) -> Option<T> {
        self.images.lock().get_mut(&manifest).map(change)
    }

    /// The parts of files that these chunks of a replaced layer hold. Its index is on this node, or comes from a seed for a ticket.
    async fn files_of(&self, layer: &LayerRef, places: HashMap<u32, usize>) -> Option<Vec<FilePart>> {
        let signed = match self.store.task(layer.task()) {
            _ if places.is_empty() => return None,
            Some(known) => signed_index(known).await?,
            None if places.len() < MIN_CHUNKS_FOR_DOWNLOAD => return None,
            None => timeout(INDEX_TIMEOUT, self.downloader.index_at_seed(&layer.into())).await.ok()??.into(),
        };
        self.with_index(signed, move |index| paths::parts_in(index, &places)).await
    }

    async fn with_index<T: Send + 'static>(
        &self,
        signed: Vec<u8>,
        work: impl FnOnce(&LayerIndex) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let _room = self.downloader.decoding().room_for(&signed).await;
        tokio::task::spawn_blocking(move || work(&LayerIndex::decode(&signed).ok()?)).await.ok()?
    }

    /// From this node's disk, else from the cluster.
    async fn find(&self, manifest: Sha256Digest) -> RecordTrace {
        match self.on_disk(manifest).await {
            Some(trace) => trace,
            None => self.in_cluster(manifest).await.unwrap_or_default(),
        }
    }

    async fn on_disk(&self, key: Sha256Digest) -> Option<RecordTrace> {
        // An empty one is what a power cut leaves.
        decode(&tokio::fs::read(self.shelf.path(&key.to_hex())).await.ok()?)
            .filter(|trace| !trace.runs.is_empty())
    }

    async fn in_cluster(&self, key: Sha256Digest) -> Option<RecordTrace> {
        decode(&self.parts.cluster.trace(key, TRACE_LOOK_UP).await?)
    }

    async fn publish(&self, key: Sha256Digest, trace: &RecordTrace) -> io::Result<()> {
        let body = trace.encode_to_vec();
        if body.len() > MAX_TRACE_BYTES {
            return Ok(());
        }
        let (shelf, kept) = (self.shelf.clone(), body.clone());
        tokio::task::spawn_blocking(move || shelf.keep_as(key.to_hex(), &kept))
            .await
            .map_err(io::Error::other)??;
        self.parts.cluster.publish_trace(key, body);
        Ok(())
    }
}

pub fn decode(body: &[u8]) -> Option<RecordTrace> {
    RecordTrace::decode(body).ok()
}

/// True for a trace with less than half of the chunks of another, such as that of a debug shell.
fn is_poor(trace: &ReadOrder, other_chunks: usize) -> bool {
    trace.len() * 2 < other_chunks
}

async fn signed_index(task: Arc<StoredTask>) -> Option<Vec<u8>> {
    tokio::task::spawn_blocking(move || task.signed_index().ok()).await.ok()?
}
