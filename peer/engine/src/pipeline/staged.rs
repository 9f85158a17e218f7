//! Pieces of a file that come before its index.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use d7y_image::{Chunk, Codec, Limits, MAX_CHUNK_BYTES, Signature};
use d7y_peer_core::{Refusal, Sign};
use d7y_store::{Staging, Store, StoreError};
use d7y_types::{BLOCK_BYTES, Content, FailureCode};

use crate::failure::{OpenFailure, internal, unavailable};
use crate::metrics::{Metrics, Source};
use crate::origin::{OriginReads, stage};
use crate::pipeline::ordered::Ordered;
use crate::progress::reporter::Reporter;
use crate::trust::Trust;

/// Chunks taken in advance, in order. A full disk ends the taking; what is missing is fetched later.
pub struct Staged {
    pub staging: Arc<Staging>,
    /// The sender has said that it is in another zone.
    pub is_from_other_zone: bool,
    writer: Arc<Writer>,
    /// A piece results in the progress that it shows, and a signature in `None`.
    steps: Ordered<Option<Sign>, Refusal>,
    previous: Option<Chunk>,
    next: u32,
}

/// The last stage: appends verified pieces to the staging files and reports them.
struct Writer {
    store: Arc<Store>,
    staging: Arc<Staging>,
    reporter: Reporter,
    metrics: Arc<Metrics>,
    source: Source,
    is_full: AtomicBool,
}

impl Staged {
    pub async fn begin(
        reads: &OriginReads,
        content: &Content,
        reporter: &Reporter,
        source: Source,
    ) -> Result<Self, OpenFailure> {
        let staging = stage(&reads.store, content).await?;
        staging.keep_proven().map_err(internal)?;
        let previous = staging.last();
        // A seed's children count on its copy.
        staging.allow_discards(reads.store.keeps_devices());
        reporter.staging(&staging);
        let writer = Arc::new(Writer {
            store: reads.store.clone(),
            staging: staging.clone(),
            reporter: reporter.clone(),
            metrics: reads.metrics.clone(),
            source,
            is_full: AtomicBool::new(false),
        });
        let panicked = || {
            Refusal::Broken(OpenFailure::new(
                FailureCode::Internal,
                "failed to process a downloaded chunk of a layer or file",
            ))
        };
        let (steps, next) = (Ordered::new(&reads.workers, panicked), staging.len());
        Ok(Self { staging, is_from_other_zone: false, writer, steps, previous, next })
    }

    /// Waits for `receive`, or for an earlier piece to be written. `receive` is not polled while the byte budget is used up, or
    /// the write buffer has no room.
    pub async fn beside<T>(&mut self, receive: impl Future<Output = T>) -> Result<Step<T>, Refusal> {
        let (staging, received_bytes) =
            (&self.staging, self.previous.map_or(0, |last| last.device_range().end()));
        let has_room =
            self.steps.has_room() && (self.steps.is_empty() || staging.may_run_ahead(received_bytes));
        let receive = async {
            staging.room().await;
            receive.await
        };
        tokio::select! {
            biased;
            Some(written) = self.steps.next() => written.map(Step::Written),
            received = receive, if has_room => Ok(Step::Received(received)),
        }
    }

    /// Waits until all pieces so far are written, and returns the most progress that they show.
    pub async fn flush(&mut self) -> Result<Option<Sign>, Refusal> {
        let mut best = None;
        while let Some(written) = self.steps.next().await {
            best = best.filter(|best| *best == Sign::Piece).or(written?).or(best);
        }
        Ok(best)
    }

    /// Checks the origin reader's signature of the first `pieces`, once they are written. They are then kept if that peer fails.
    pub fn prove(&mut self, trust: &Arc<Trust>, pieces: u32, signature: Signature) {
        let (trust, writer) = (trust.clone(), self.writer.clone());
        self.steps.submit(0, move || {
            move || {
                let Writer { staging, reporter, .. } = &*writer;
                if pieces <= staging.len()
                    && trust.proves(staging.reference().task(), &staging.hash_of_records(pieces), &signature)
                    && staging.prove(pieces).is_ok()
                {
                    reporter.signed(pieces, signature);
                }
                Ok(None)
            }
        });
    }

    /// Checks a chunk's record and queues the chunk. [`Self::beside`] or [`Self::flush`] returns the result.
    pub fn push(&mut self, number: u32, record: &[u8; 40], frame: Bytes) -> Result<(), Refusal> {
        if self.is_from_other_zone {
            self.writer.metrics.cross_zone_bytes.inc_by(frame.len() as u64);
        }
        if number > self.next {
            // Its disk has lost one, or another peer left it in the middle of the file.
            return Err(Refusal::Broken(unavailable("a parent peer is missing a chunk")));
        }
        if number < self.next {
            return Err(lie("another peer sent a layer's chunks out of order"));
        }
        if number >= Limits::default().chunks {
            return Err(lie("another peer sent more chunks than a layer may have"));
        }
        let chunk = Chunk::decode(record, self.previous.as_ref())
            .ok_or_else(|| lie("another peer sent a malformed chunk record"))?;
        if !matches!(chunk.codec, Codec::Raw | Codec::Zero) {
            return Err(lie("another peer sent a compressed piece of a file"));
        }
        if chunk.bytes() > MAX_CHUNK_BYTES {
            return Err(lie("another peer sent a piece that exceeds the maximum size"));
        }
        if !may_be_staged(self.staging.reference(), &chunk) {
            let problem = "a parent peer sent more data than the size of the layer or file allows";
            return Err(Refusal::Unfit(OpenFailure::new(FailureCode::Internal, problem)));
        }
        (self.next, self.previous) = (number + 1, Some(chunk));
        let writer = self.writer.clone();
        let bytes = frame.len() + chunk.bytes() as usize;
        self.steps.submit(bytes, move || {
            let is_verified = d7y_store::verified(&chunk, &frame).is_ok();
            move || writer.write(chunk, is_verified.then_some(&frame[..])).map(Some)
        });
        Ok(())
    }
}

/// True when a follower accepts a chunk this far into the content before the index. Without a bound, a parent could make up chunks that
/// fit their own records for ever.
pub fn may_be_staged(content: &Content, chunk: &Chunk) -> bool {
    let blocks = chunk.device_range().end().div_ceil(BLOCK_BYTES);
    content.bytes().is_none_or(|bytes| blocks <= bytes.div_ceil(BLOCK_BYTES))
}

/// The result of [`Staged::beside`].
pub enum Step<T> {
    Received(T),
    Written(Option<Sign>),
}

impl Writer {
    /// Appends a chunk whose `data` is `None` if it failed verification. A chunk of zeros shows no progress: any peer can make one up.
    fn write(&self, chunk: Chunk, data: Option<&[u8]>) -> Result<Sign, Refusal> {
        let Some(data) = data else {
            self.metrics.rejected(self.source);
            return Err(lie("a parent peer sent a chunk that does not match its digest"));
        };
        if !self.is_full.load(Ordering::Relaxed) {
            match self.store.push(&self.staging, chunk, data) {
                Ok(last) => self.reporter.staged(last + 1),
                Err(StoreError::Full(_)) => {
                    self.is_full.store(true, Ordering::Relaxed);
                    self.reporter.update(|progress| progress.is_full = true);
                }
                Err(error @ StoreError::Io { .. }) => return Err(Refusal::Unkept(internal(error))),
                Err(error) => return Err(Refusal::Broken(internal(error))),
            }
        }
        self.metrics.received_chunk(self.staging.reference().task(), self.source, data.len() as u64);
        Ok(if data.is_empty() { Sign::Working } else { Sign::Piece })
    }
}

pub fn lie(problem: &str) -> Refusal {
    Refusal::Lied(OpenFailure::new(FailureCode::Internal, problem))
}
