//! Reads each kind of content from its origin.
//!
//! [`OriginReads`] streams a layer or file into the pipeline and commits its index, or reads the missing pieces of a known one again.
//! `layer`, `seekable`, `published` and `file` each handle one kind. `names` remembers where a task can be read, and `slots` limits the
//! reads that run at once. `supplied` lets a seed read through one of its `suppliers`.

pub mod answers;
pub mod body;
pub(crate) mod cold;
mod copy;
mod early;
mod file;
pub mod key;
mod layer;
mod local;
pub mod names;
mod pieces;
mod published;
mod ranges;
mod recent;
mod refill;
mod second;
mod seekable;
pub mod slots;
mod supplied;
pub mod suppliers;

pub use body::IsAlive;
pub use local::{FINGERPRINT, is_guarded, is_local, plain_file};
pub use recent::RecentTasks;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use d7y_image::LayerIndex;
use d7y_origin::Origin;
use d7y_peer_core::Reread;
use d7y_store::{Staging, Store, StoreError, StoredTask};
use d7y_types::{BLOCK_BYTES, ByteRange, ChunkHash, Content, FailureCode, LayerRef};
use futures_util::future::try_join_all;
use tokio::sync::mpsc;

use crate::config::{EngineConfig, EngineParts};
use crate::failure::{self, OpenFailure, internal};
use crate::fetch::Fetcher;
use crate::metrics::Metrics;
use crate::origin::answers::Answers;
use crate::origin::body::Stream;
use crate::origin::names::{Asker, Name, Names};
use crate::origin::slots::ReadSlots;
use crate::origin::suppliers::Suppliers;
use crate::pipeline::Workers;
use crate::progress::reporter::Reporter;
use crate::rates::Rates;
use crate::stored::on_disk;
use crate::trust::Trust;

/// A registry refuses a blob sooner than this, and containerd then still gets to pull it.
const QUEUEING_EVERY: std::time::Duration = std::time::Duration::from_secs(2);

/// The services and settings that origin reads need.
#[derive(Clone)]
pub struct OriginReads {
    pub origin: Arc<Origin>,
    /// Without the restrictions that a caller puts on `origin`. The ranges of seekable layers are read with it.
    base_origin: Arc<Origin>,
    pub store: Arc<Store>,
    pub trust: Arc<Trust>,
    pub metrics: Arc<Metrics>,
    pub rates: Arc<Rates>,
    pub workers: Workers,
    pub names: Arc<Names>,
    pub slots: Arc<ReadSlots>,
    pub suppliers: Arc<Suppliers>,
    second_reads: Arc<second::SecondReads>,
    /// The names under which a seekable layer's metadata was found.
    with_metadata: Arc<Answers<()>>,
    config: EngineConfig,
    /// Receives a copy of the registry's first response for a layer.
    pub blob_copy: Option<BlobCopy>,
}

/// The builder's end of the copy of a layer's blob.
#[derive(Clone)]
pub struct BlobCopy {
    pub parts: mpsc::Sender<Bytes>,
    /// Set before the channel closes, if a whole blob with the right digest was sent through it.
    pub is_verified: Arc<AtomicBool>,
}

impl OriginReads {
    pub fn new(store: &Arc<Store>, parts: &EngineParts) -> Self {
        let EngineParts { config, origin, trust, metrics, rates, .. } = parts.clone();
        Self {
            workers: Workers::new(origin.memory().clone()),
            base_origin: origin.clone(),
            origin,
            store: store.clone(),
            trust,
            metrics,
            rates,
            names: Arc::default(),
            with_metadata: Arc::default(),
            slots: Arc::default(),
            suppliers: Arc::default(),
            second_reads: Arc::default(),
            config,
            blob_copy: None,
        }
    }

    /// A registry that only another machine has named must not lead to addresses that only this machine reaches.
    pub fn named_by(&self, asker: Asker) -> Self {
        let mut reads = self.clone();
        if asker == Asker::Peer && self.config.reachable {
            reads.origin = Arc::new(reads.origin.for_strangers());
        }
        reads
    }

    /// Makes the index of a task that nobody in reach has, and all its pieces, from one of at most `replies` replies.
    pub async fn read(
        &self,
        name: &Name,
        reporter: &Reporter,
        replies: u32,
    ) -> Result<Arc<StoredTask>, OpenFailure> {
        match &name.content {
            Content::Layer(layer) if layer.format.is_seekable() => {
                self.read_seekable(layer, reporter, replies).await
            }
            Content::Layer(layer) => match self.read_published(layer).await? {
                Some(ready) => Ok(ready),
                None => self.read_layer(layer, reporter, replies).await,
            },
            Content::File(file) => self.read_file(file, &name.access, reporter, replies).await,
        }
    }

    /// Signs an index that this peer has built, and stores it with the staged pieces. Blocks.
    fn sign_and_commit(&self, staging: &Staging, index: &LayerIndex) -> Result<Arc<StoredTask>, OpenFailure> {
        let signed = self.trust.sign_index(index).map_err(internal)?;
        self.store.commit(staging, index, &signed).map_err(internal)
    }

    /// Tells the nodes that a blob waits behind others of its repository, here or at the registry. Otherwise their
    /// containerd would give up on d7y, and add its own requests to those that the registry is serving.
    pub async fn report_queueing(&self, content: &Content, reporter: &Reporter) -> std::convert::Infallible {
        let mut every =
            tokio::time::interval_at(tokio::time::Instant::now() + QUEUEING_EVERY, QUEUEING_EVERY);
        loop {
            every.tick().await;
            if blob_of(content).is_some_and(|blob| self.origin.is_behind_others(&blob)) {
                reporter.queued();
            }
        }
    }

    /// True while a read may be waiting for a limit of this cluster, and not for its origin.
    pub fn holds_back(&self, content: &Content) -> bool {
        self.origin.budgets().holds_back()
            || blob_of(content).is_some_and(|blob| self.origin.is_queued(&blob))
    }

    /// True when another registry proves that it has this content, by showing two parts of it. False when no part is known to ask for.
    pub async fn look_at(
        &self,
        known: &Arc<StoredTask>,
        there: &Content,
        choice: u64,
    ) -> Result<bool, OpenFailure> {
        let Some(blob) = blob_of(there) else { return Ok(true) };
        let (known, is_file) = (known.clone(), matches!(there, Content::File(_)));
        let choose = if is_file { pieces } else { samples };
        let parts = on_disk(move || choose(&known, choice)).await?;
        self.shows(&blob, &parts).await.map(|()| !parts.is_empty())
    }

    async fn shows(&self, there: &LayerRef, parts: &[(ByteRange, ChunkHash)]) -> Result<(), OpenFailure> {
        try_join_all(parts.iter().map(|(range, hash)| self.shows_part(there, *range, hash))).await.map(drop)
    }

    async fn shows_part(
        &self,
        there: &LayerRef,
        range: ByteRange,
        hash: &ChunkHash,
    ) -> Result<(), OpenFailure> {
        // The asker's own credentials may open it, or it finds out the same.
        let denied = |why: String| {
            let problem = format!("failed to verify that {} has the blob: {why}", there.registry);
            OpenFailure::new(FailureCode::Unauthorized, problem)
        };
        let range = ByteRange::new(range.offset, range.length.min(there.size.saturating_sub(range.offset)));
        let own = async |origin: Origin| Ok(Stream::of(origin.read_part(there, range).await?));
        let read = async { self.or_supplied(there, range, own).await?.into_vec().await };
        let mut part = Box::pin(read).await.map_err(|error| {
            let failure = failure::of_origin(&error);
            match failure.code {
                FailureCode::Unavailable => failure,
                _ => denied(failure.message),
            }
        })?;
        if hash.0 == [0; 32] {
            part.retain(|byte| *byte != 0);
            if part.is_empty() {
                return Ok(());
            }
        }
        // The last piece of a file is padded.
        let padded = part.len().next_multiple_of(BLOCK_BYTES as usize);
        let is_whole = blake3::hash(&part).as_bytes() == &hash.0;
        part.resize(padded, 0);
        if !is_whole && blake3::hash(&part).as_bytes() != &hash.0 {
            self.suppliers.note_wrong_bytes(there);
            return Err(denied("the registry sent data that differs from the cached copy".to_owned()));
        }
        self.suppliers.note_verified(there);
        Ok(())
    }

    /// Reads a task again whose index is known, under one of its names, because no parent holds what is missing here: the first of
    /// these chunks as soon as can be, then the others and what is missing before them.
    pub async fn read_again(
        &self,
        task: &Arc<StoredTask>,
        name: &Name,
        fetcher: &Fetcher,
        pieces: Reread,
    ) -> Result<(), OpenFailure> {
        self.metrics.origin_refills.inc();
        match &name.content {
            Content::Layer(layer) => self.read_layer_again(task, layer, fetcher, pieces).await,
            Content::File(file) => self.refill(task, fetcher).read(file, &name.access, pieces.wanted).await,
        }
    }
}

fn samples(task: &StoredTask, choice: u64) -> Result<Vec<(ByteRange, ChunkHash)>, StoreError> {
    Ok(LayerIndex::samples_in(&task.signed_index()?).choose(choice))
}

/// A piece of a file, and the last one.
fn pieces(file: &StoredTask, choice: u64) -> Result<Vec<(ByteRange, ChunkHash)>, StoreError> {
    let chunks = file.chunks()?;
    let chosen = choice.checked_rem(chunks.len() as u64).and_then(|number| chunks.get(number as usize));
    let parts = chosen.into_iter().chain(chunks.last());
    Ok(parts.map(|chunk| (chunk.device_range(), chunk.hash)).collect())
}

/// The registry blob that the content is, if it is one.
pub fn blob_of(content: &Content) -> Option<LayerRef> {
    match content {
        Content::Layer(layer) => Some(layer.clone()),
        Content::File(file) => file.blob(),
    }
}

/// True for a layer that is read whole, and that containerd pulls and unpacks itself when d7y fails to open it.
pub fn containerd_can_pull(content: &Content) -> bool {
    matches!(content, Content::Layer(layer) if layer.format.is_tar() && !layer.format.is_seekable())
}

/// True for a layer that is indexed from its whole blob, which a node can supply to a seed.
pub fn can_be_supplied(content: &Content) -> bool {
    matches!(content, Content::Layer(layer) if !layer.format.is_seekable())
}

/// True when the content's digest in its index is a diff id that was checked.
pub fn is_named_by_diff_id(content: &Content) -> bool {
    matches!(content, Content::Layer(layer) if layer.format.is_tar())
}

/// Makes the task's directory, for which the disk may take its time.
pub async fn stage(store: &Arc<Store>, content: &Content) -> Result<Arc<Staging>, OpenFailure> {
    let (store, content) = (store.clone(), content.clone());
    on_disk(move || store.stage(content).and_then(|staging| staging.keep_sound().map(|()| staging))).await
}
