//! Reading a layer from its origin: once, front to back, while chunks flow on.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use d7y_image::{
    BuildError, BuildMemory, BuildOptions, Checkpoint, ChunkSink, LayerIndex, build_erofs_layer, build_layer,
    rebuild_layer,
};
use d7y_memory::Reserved;
use d7y_origin::{Origin, RangedBlob};
use d7y_peer_core::Reread;
use d7y_peer_core::policy::REPLIES;
use d7y_store::{Scratch, StoredTask};
use d7y_types::{ByteRange, FailureCode, Format, LayerRef};
use futures_util::future::BoxFuture;

use crate::failure::{self, OpenFailure, internal};
use crate::fetch::Fetcher;
use crate::origin::body::{Body, Stream};
use crate::origin::{OriginReads, stage};
use crate::pipeline::sinks::{MissingSink, StagingSink};
use crate::progress::Provenance;
use crate::progress::meter::Meter;
use crate::progress::reporter::Reporter;
use crate::stored::on_disk;

/// A layer gets two workers. It gets one more for each this many bytes of its blob while the memory budget has room, because an
/// image's many small layers are built at the same time.
const BYTES_PER_WORKER: u64 = 16 << 20;
/// The memory of a worker's tables and buffers.
const WORKER_BYTES: u64 = 2 << 20;
/// A smaller bootstrap comes from a tree of under 10 MiB, which is not worth the milliseconds of a trim.
const TRIM_FROM_BYTES: usize = 4 << 20;
/// A lost chunk is read again from the checkpoint before it, which costs about one in this many parts of its layer.
const CHECKPOINTS: u64 = 16;
const LEAST_CHECKPOINT_BYTES: u64 = 4 << 20;

/// A build that came to its end: its error is the layer's or the reply's, not the origin's.
pub(super) type Built<T> = Result<Result<T, BuildError>, OpenFailure>;

impl OriginReads {
    /// Builds the index and the chunks of a layer that nobody in reach has, from one of at most `replies` replies of its origin.
    pub(super) async fn read_layer(
        &self,
        layer: &LayerRef,
        reporter: &Reporter,
        replies: u32,
    ) -> Result<Arc<StoredTask>, OpenFailure> {
        let (mut reply, mut wrong_digests) = (1, 0);
        loop {
            // What the origin itself found to be bad it has asked for again by now.
            let opening = Box::pin(self.open_first(layer, reply, &reporter.meter));
            let error = match self.read_reply(layer, reporter, opening).await? {
                Ok(ready) => {
                    self.suppliers.note_verified(layer);
                    if let Some(copy) = self.blob_copy.as_ref().filter(|_| reply == 1) {
                        copy.is_verified.store(true, Ordering::Release);
                    }
                    return Ok(ready);
                }
                Err(error) => error,
            };
            wrong_digests += u32::from(matches!(error, BuildError::DigestMismatch { .. }));
            let failure = failure::of_build(&error);
            if failure.code != FailureCode::BadReply {
                return Err(failure);
            }
            self.metrics.bad_replies.inc();
            self.suppliers.note_wrong_bytes(layer);
            if reply >= replies {
                // A seed's path to the registry may be at fault, so its nodes leave the verdict to containerd.
                let is_proven = wrong_digests == REPLIES && self.store.keeps_devices();
                let code = if is_proven { FailureCode::Misnamed } else { failure.code };
                return Err(OpenFailure { code, ..failure });
            }
            let error = failure.message;
            tracing::warn!(layer = %layer.digest, error, reply, "the registry sent a bad response; downloading the layer again");
            reporter.meter.bad_reply();
            reply += 1;
        }
    }

    /// Builds them from a copy of the blob, which peers pass on or this host has. A fault of the copy is not the layer's.
    pub async fn read_copy(
        &self,
        layer: &LayerRef,
        reporter: &Reporter,
        copy: Stream,
    ) -> Result<Arc<StoredTask>, OpenFailure> {
        let built = self.read_reply(layer, reporter, Box::pin(async { Ok(copy) })).await?;
        built.map_err(|error| failure::of_build(&error))
    }

    /// Stores the missing chunks of a layer from a copy of its blob.
    pub async fn fill_from_copy(
        &self,
        layer: &Arc<StoredTask>,
        name: &LayerRef,
        fetcher: &Fetcher,
        copy: Stream,
    ) -> Result<(), OpenFailure> {
        let Some(sink) = self.missing_sink(layer, fetcher, 0..layer.chunk_count())? else { return Ok(()) };
        match self.read_reply_again(sink, name, copy).await? {
            (_, sink) if sink.other_chunks => Err(changed()),
            (Err(error), sink) if !sink.is_done => Err(failure::of_build(&error)),
            _ => Ok(()),
        }
    }

    async fn read_reply(
        &self,
        layer: &LayerRef,
        reporter: &Reporter,
        opening: BoxFuture<'_, Result<Stream, OpenFailure>>,
    ) -> Built<Arc<StoredTask>> {
        let staging = stage(&self.store, &layer.into()).await?;
        reporter.staging(&staging);
        let (this, reference, reports) = (self.clone(), layer.clone(), reporter.clone());
        let stream = reporter.meter.waiting(opening).await?;
        reporter.supplied();
        if !matches!(stream, Stream::Peers(_)) {
            reporter.came(|| Provenance::Registry(layer.into()));
        }
        let (options, _memory) = self.options_for(layer, true);
        self.pump(layer.task(), stream, &reporter.meter, move |body| {
            let mut sink = StagingSink::new(this.store.clone(), staging.clone(), reports.clone());
            let is_the_limit = body.is_the_limit.clone();
            let index = match this.build(&reference, body, &mut sink, &options)? {
                Ok(index) => index,
                Err(error) => return Ok(Err(error)),
            };
            if reports.meter.lacks_ranges.load(Ordering::Relaxed) && is_the_limit.load(Ordering::Relaxed) {
                reports.update(|progress| progress.had_one_connection = true);
            }
            this.sign_and_commit(&staging, &index).map(Ok)
        })
        .await
    }

    pub(super) async fn read_layer_again(
        &self,
        layer: &Arc<StoredTask>,
        name: &LayerRef,
        fetcher: &Fetcher,
        Reread { wanted, needed }: Reread,
    ) -> Result<(), OpenFailure> {
        // The wanted part comes first, and then what is missing before it.
        let is_missing = |number: &u32| needed.contains(number) && !self.store.has_piece(layer, *number);
        let mut end = wanted.end.min(needed.end);
        let mut first = wanted.clone().chain(0..wanted.start).find(is_missing);
        while let Some(chunk) = first
            && let Some(checkpoint) = checkpoint_before(layer, chunk).await?
        {
            let (from, chunk) = (checkpoint.blob_offset(), checkpoint.chunk());
            let sink = self.missing_sink(layer, fetcher, chunk..end)?;
            if let Err(failure) = self.read_end_again(sink, name, checkpoint).await {
                let error = failure.message;
                tracing::warn!(layer = %layer.digest(), from, error, "failed to download a range of a layer; downloading the whole layer");
                break;
            }
            (end, first) = (chunk, (0..chunk).find(is_missing));
        }
        for reply in 1.. {
            let Some(sink) = self.missing_sink(layer, fetcher, needed.start..end)? else { break };
            // After a bad reply the registry itself is asked, past its mirrors.
            let blob = match reply {
                1 => self.origin.open_blob(name, 0).await,
                _ => self.origin.open_blob_at_registry(name).await,
            };
            let blob = blob.map_err(|error| failure::of_origin(&error))?.into();
            let (built, MissingSink { other_chunks, is_done, .. }) =
                self.read_reply_again(sink, name, blob).await?;
            let failure = match built {
                _ if is_done || self.store.present(layer).is_full() => break,
                // The digest was right: whoever made the index cut the same layer up differently.
                Ok(_) if other_chunks => return Err(changed()),
                Ok(_) => break,
                Err(error) => failure::of_build(&error),
            };
            // One byte that is wrong in one reply is no other layer.
            if reply >= REPLIES {
                return Err(if other_chunks { changed() } else { failure });
            }
            if failure.code != FailureCode::BadReply && !other_chunks {
                return Err(failure);
            }
            self.metrics.bad_replies.inc();
            let error = failure.message;
            tracing::warn!(layer = %layer.digest(), error, reply, "the registry sent a bad response; downloading the layer again");
        }
        Ok(())
    }

    /// Reads the end of a layer, for who would wait long for all that comes before.
    async fn read_end_again(
        &self,
        sink: Option<MissingSink>,
        name: &LayerRef,
        checkpoint: Checkpoint,
    ) -> Result<(), OpenFailure> {
        let Some(sink) = sink else { return Ok(()) };
        let mut sink = MissingSink { is_part: true, ..sink };
        let blob = self.origin.open_blob(name, checkpoint.blob_offset()).await;
        let blob = blob.map_err(|error| failure::of_origin(&error))?;
        let (options, _memory) = self.options_for(name, sink.is_uncompressed());
        let work = move |mut body: Body| {
            let chunks = sink.chunks.clone();
            let built = rebuild_layer(&checkpoint, &chunks, &mut body, &mut sink, &options);
            match (body.failure.take(), built) {
                (_, Err(_)) if sink.is_done => Ok(()),
                (Some(origin), Err(_)) => Err(failure::of_origin(&origin)),
                (_, built) => built.map_err(|error| failure::of_build(&error)),
            }
        };
        self.pump(name.task(), blob.into(), &Meter::default(), work).await
    }

    /// A sink for the missing ones of these chunks, if there are any.
    fn missing_sink(
        &self,
        task: &Arc<StoredTask>,
        fetcher: &Fetcher,
        mut chunks: Range<u32>,
    ) -> Result<Option<MissingSink>, OpenFailure> {
        let Some(last) = chunks.rfind(|number| !self.store.has_piece(task, *number)) else {
            return Ok(None);
        };
        Ok(Some(MissingSink {
            last,
            task: task.clone(),
            chunks: task.chunks().map_err(internal)?,
            store: self.store.clone(),
            fetcher: fetcher.clone(),
            is_part: false,
            other_chunks: false,
            is_done: false,
        }))
    }

    async fn read_reply_again(
        &self,
        mut sink: MissingSink,
        name: &LayerRef,
        blob: Stream,
    ) -> Result<(Result<LayerIndex, BuildError>, MissingSink), OpenFailure> {
        let (this, reference) = (self.clone(), name.clone());
        let (options, _memory) = self.options_for(name, sink.is_uncompressed());
        let work = move |body| Ok((this.build(&reference, body, &mut sink, &options)?, sink));
        self.pump(name.task(), blob, &Meter::default(), work).await
    }

    /// Opens the blob of a layer without an index, whose first reply may come over several connections, and which a node may supply.
    async fn open_first(&self, layer: &LayerRef, reply: u32, meter: &Meter) -> Result<Stream, OpenFailure> {
        let own = async |origin: Origin| match reply {
            1 => {
                let blob = RangedBlob::open(&origin, layer, 0, self.config.layer_connections).await?;
                meter.lacks_ranges.store(blob.lacks_ranges(), Ordering::Relaxed);
                Ok(self.own_until_refused(layer, blob))
            }
            _ => origin.open_blob_at_registry(layer).await.map(Stream::from),
        };
        let stream = self.or_supplied(layer, ByteRange::new(0, layer.size), own).await;
        let stream = stream.map_err(|error| failure::of_origin(&error))?;
        Ok(match &self.blob_copy {
            Some(copy) if reply == 1 => stream.copied_to(copy.parts.clone()),
            _ => stream,
        })
    }

    fn options_for(&self, layer: &LayerRef, is_uncompressed: bool) -> (BuildOptions, Arc<Reserved>) {
        let (mut options, memory) = (BuildOptions::default(), self.origin.memory());
        let more =
            (layer.size / BYTES_PER_WORKER).min((memory.free_bytes() / WORKER_BYTES).saturating_sub(2));
        let (workers, zstd_level) =
            (options.workers.min(2 + more as usize), (!is_uncompressed).then_some(self.config.zstd_level));
        let checkpoint_every =
            (layer.size / CHECKPOINTS).clamp(LEAST_CHECKPOINT_BYTES, options.checkpoint_every);
        let reserved = Arc::new(memory.reserve(workers as u64 * WORKER_BYTES));
        options.limits.memory = Some(Arc::new(LayerMemory(reserved.clone())));
        (BuildOptions { workers, zstd_level, checkpoint_every, ..options }, reserved)
    }

    fn build(
        &self,
        layer: &LayerRef,
        mut body: Body,
        sink: &mut impl ChunkSink,
        options: &BuildOptions,
    ) -> Built<LayerIndex> {
        let built = match layer.format {
            Format::Erofs => Scratch::new(self.store.clone(), layer.task())
                .map_err(BuildError::Sink)
                .and_then(|scratch| build_erofs_layer(layer, &mut body, &scratch, sink, options)),
            _ => build_layer(layer, &mut body, sink, options),
        };
        // A waiting build allocates on another thread's heap, so it would not reuse the freed tree.
        if !built.as_ref().is_ok_and(|index| index.bootstrap.len() < TRIM_FROM_BYTES) {
            d7y_chassis::heap::trim();
        }
        match (body.failure.take(), built) {
            (Some(origin), Err(_)) => Err(failure::of_origin(&origin)),
            (_, built) => Ok(built),
        }
    }
}

#[derive(Debug)]
struct LayerMemory(Arc<Reserved>);

impl BuildMemory for LayerMemory {
    fn reserve(&self, bytes: u64) -> std::io::Result<()> {
        self.0.grow(bytes)
    }
}

/// From where the layer is read for this chunk, if that is not its beginning.
async fn checkpoint_before(task: &Arc<StoredTask>, chunk: u32) -> Result<Option<Checkpoint>, OpenFailure> {
    let task = task.clone();
    on_disk(move || task.signed_index().map(|it| LayerIndex::checkpoints_in(&it).before(chunk).cloned()))
        .await
}

fn changed() -> OpenFailure {
    let problem = "the layer no longer matches its index: the registry has changed it, or the index was built by \
     another version; push the image again, or restart this peer once the registry has the correct layer";
    OpenFailure::new(FailureCode::Changed, problem)
}
