//! The last stage of the layer builder: writes its chunks to the store, in order.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_image::{Chunk, ChunkSink, Codec};
use d7y_store::{Staging, Store, StoredTask};

use super::keep_verified;
use crate::fetch::Fetcher;
use crate::progress::reporter::Reporter;

/// Followers are sent no chunks of a layer. They learn of its progress at this interval.
const REPORT_EVERY: Duration = Duration::from_millis(100);

/// Appends the chunks of a layer that has no index yet.
pub struct StagingSink {
    store: Arc<Store>,
    staging: Arc<Staging>,
    reporter: Reporter,
    reported: Option<Instant>,
}

impl StagingSink {
    pub fn new(store: Arc<Store>, staging: Arc<Staging>, reporter: Reporter) -> Self {
        Self { store, staging, reporter, reported: None }
    }
}

impl ChunkSink for StagingSink {
    fn wants_copies(&self) -> bool {
        self.staging.overflows()
    }

    fn chunk(&mut self, number: u32, chunk: &Chunk, frame: &[u8], data: &[u8]) -> io::Result<()> {
        self.store.push_needed(&self.staging, *chunk, frame, data).map_err(io::Error::other)?;
        if self.reported.is_none_or(|at| at.elapsed() >= REPORT_EVERY) {
            self.reported = Some(Instant::now());
            self.reporter.staged(number + 1);
        }
        Ok(())
    }
}

/// Keeps what is missing, up to the last of it, and reads on past what is something else: only the whole reply shows whose
/// fault that is.
pub struct MissingSink {
    pub task: Arc<StoredTask>,
    pub chunks: Arc<[Chunk]>,
    pub store: Arc<Store>,
    pub fetcher: Fetcher,
    /// The last chunk that was missing at first.
    pub last: u32,
    /// Ends at the first chunk that is something else.
    pub is_part: bool,
    pub other_chunks: bool,
    pub is_done: bool,
}

impl MissingSink {
    /// True when the known table has no compressed chunk. The frames must be made as they were, whatever the settings are now.
    pub fn is_uncompressed(&self) -> bool {
        self.chunks.iter().all(|chunk| chunk.codec != Codec::Zstd)
    }
}

impl ChunkSink for MissingSink {
    fn chunk(&mut self, number: u32, chunk: &Chunk, frame: &[u8], data: &[u8]) -> io::Result<()> {
        let known = self.chunks.get(number as usize);
        let Some(known) = known.filter(|known| known.hash == chunk.hash && known.blocks == chunk.blocks)
        else {
            self.other_chunks = true;
            return if self.is_part {
                Err(io::Error::other("the data from the origin does not match its hash in the layer's index"))
            } else {
                Ok(())
            };
        };
        if number > self.last && !self.other_chunks {
            self.is_done = true;
            return Err(io::Error::other("stopped reading the origin, because all missing data has arrived"));
        }
        if self.store.has_piece(&self.task, number) {
            return Ok(());
        }
        // The frame may differ in its compression; then only the uncompressed form is of use.
        let frame = (known == chunk).then_some(frame);
        let kept = keep_verified(&self.store, &self.task, number, frame, data).map_err(io::Error::other)?;
        self.fetcher.settled(None, self.task.clone(), number, kept);
        Ok(())
    }
}
