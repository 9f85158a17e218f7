//! Reads the missing pieces of a file whose index is known from its origin.
//!
//! A few gaps get a response each. Many gaps, as a slow disk leaves them, are read in closed ranges. Where that fails, one response
//! covers them all.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use d7y_chassis::buffers::Buffer;
use d7y_origin::{FileAccess, OriginError, ProtocolFault, RangeUse};
use d7y_peer_core::policy::{FEW_GAPS, LEAST_REFILL_BYTES, REFILL_RANGES, second_range_bytes};
use d7y_store::StoredTask;
use d7y_types::{ChunkHash, FileRef};
use futures_util::{StreamExt, stream};
use tokio_util::task::AbortOnDropHandle;

use super::pieces::{PieceError, PieceReader, check, layout_of};
use crate::failure::{OpenFailure, internal};
use crate::fetch::Fetcher;
use crate::origin::OriginReads;
use crate::origin::body::Body;
use crate::pipeline::{keep_verified, wait_for_room};
use crate::progress::meter::Meter;

#[derive(Clone)]
pub(super) struct Refill {
    reads: OriginReads,
    file: Arc<StoredTask>,
    fetcher: Fetcher,
}

impl OriginReads {
    pub(super) fn refill(&self, file: &Arc<StoredTask>, fetcher: &Fetcher) -> Refill {
        Refill { reads: self.clone(), file: file.clone(), fetcher: fetcher.clone() }
    }
}

impl Refill {
    /// Reads what is missing here: first what is wanted, then what comes before it.
    pub(super) async fn read(
        &self,
        file: &FileRef,
        access: &FileAccess,
        wanted: Range<u32>,
    ) -> Result<(), OpenFailure> {
        let Self { reads, file: task, .. } = self;
        let begins_gap = |number: &u32| !task.has_data(*number) && task.has_data(number - 1);
        let is_scattered =
            task.has_discarded() || (1..task.chunk_count()).filter(begins_gap).nth(FEW_GAPS).is_some();
        for mut pieces in [wanted.clone(), 0..wanted.start] {
            if let Some(reader) =
                reads.piece_reader(file, access).filter(|it| is_scattered && it.parts.has_one_content())
            {
                match Box::pin(self.by_ranges(reader, pieces.clone())).await? {
                    None => continue,
                    // Each response then begins at the file's first byte.
                    Some(OriginError::Protocol { fault: ProtocolFault::IgnoresRange, .. }) => {
                        pieces = 0..wanted.end
                    }
                    Some(_) => {}
                }
            }
            while let Some(gap) = self.next_gap(&mut pieces, u32::MAX) {
                let last = pieces.clone().rfind(|number| is_scattered && !task.has_data(*number));
                let span = gap.start..last.map_or(gap.end, |last| last + 1);
                pieces.start = span.end;
                let chunks = task.chunks().map_err(internal)?;
                let from = layout_of(task, &chunks).span(&span).offset;
                let (stream, refill) =
                    (reads.open_file(file, access, from, RangeUse::default()).await?, self.clone());
                reads
                    .pump(task.digest(), stream, &Meter::default(), move |body| refill.by_body(span, body))
                    .await?;
            }
        }
        Ok(())
    }

    /// Takes the next run of missing pieces, of at most this length, and all before it.
    fn next_gap(&self, pieces: &mut Range<u32>, most: u32) -> Option<Range<u32>> {
        let first = pieces.find(|number| !self.file.has_data(*number))?;
        let end = pieces.end.min(first.saturating_add(most));
        pieces.start = (first + 1..end).find(|number| self.file.has_data(*number)).unwrap_or(end);
        Some(first..pieces.start)
    }

    /// A response that runs to the end of the file is read ahead, so with many gaps the origin would send some bytes a third time. Returns
    /// the origin's error for the first range that has failed.
    async fn by_ranges(
        &self,
        reader: PieceReader,
        mut pieces: Range<u32>,
    ) -> Result<Option<OriginError>, OpenFailure> {
        let chunks = self.file.chunks().map_err(internal)?;
        let range_bytes =
            second_range_bytes(self.reads.store.disk_state().limit_bytes).max(LEAST_REFILL_BYTES);
        let next_range = || {
            let gap = self.next_gap(&mut pieces, (range_bytes / chunks[0].bytes()).max(1) as u32)?;
            let (reader, file) = (reader.clone(), self.file.clone());
            let read = async move { (gap.clone(), reader.read_verified(&file, gap).await) };
            Some(AbortOnDropHandle::new(tokio::spawn(read)))
        };
        let mut ranges = stream::iter(std::iter::from_fn(next_range)).buffered(REFILL_RANGES);
        while let Some(read) = ranges.next().await {
            let (gap, data) = match read.map_err(internal)? {
                (gap, Ok(data)) => (gap, data),
                (_, Err(PieceError::Origin(error))) => return Ok(Some(error)),
                (_, Err(PieceError::Final(failure))) => return Err(failure),
            };
            let this = self.clone();
            let keep =
                move || gap.zip(data).try_for_each(|(number, piece): (u32, Bytes)| this.keep(number, &piece));
            tokio::task::spawn_blocking(keep).await.map_err(internal)??;
        }
        Ok(None)
    }

    /// Blocks.
    fn by_body(&self, pieces: Range<u32>, mut body: Body) -> Result<(), OpenFailure> {
        let chunks = self.file.chunks().map_err(internal)?;
        for (number, chunk) in pieces.clone().zip(&chunks[pieces.start as usize..]) {
            let mut data = Buffer::new(chunk.bytes() as usize);
            let filled = body.fill(&mut data)?;
            data[filled..].fill(0);
            check(chunk, &data, ChunkHash(*blake3::hash(&data).as_bytes()))?;
            self.keep(number, &data)?;
        }
        Ok(())
    }

    /// Blocks while the write buffer has no room.
    fn keep(&self, number: u32, verified: &[u8]) -> Result<(), OpenFailure> {
        let Self { reads, file, fetcher } = self;
        wait_for_room(file.room());
        reads.second_reads.note(file, number..number + 1);
        if !file.has_data(number) {
            let kept =
                keep_verified(&reads.store, file, number, Some(verified), verified).map_err(internal)?;
            fetcher.settled(None, file.clone(), number, kept);
        }
        Ok(())
    }
}
