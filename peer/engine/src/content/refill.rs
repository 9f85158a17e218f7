//! Reads the missing pieces of a file whose index is known from its origin.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use d7y_chassis::buffers::Buffer;
use d7y_origin::{FileAccess, FileParts, RangeUse, is_resumable};
use d7y_peer_core::policy::COLD_RANGE_BYTES;
use d7y_store::{Layer, Place};
use d7y_types::{ByteRange, Content, FailureCode, FileRef};
use futures_util::{StreamExt, stream};
use tokio_util::task::AbortOnDropHandle;

use crate::content::body::{Body, Stream};
use crate::content::file::fill;
use crate::content::{Missing, OriginReads};
use crate::failure::{self, OpenFailure};
use crate::fetch::Fetcher;
use crate::pipeline::{keep_verified, wait_for_room};
use crate::progress::meter::Meter;

/// A run of at most this many stored pieces between missing ones is read too. A new response would waste more, because the last one is
/// read ahead. A slow disk leaves many such runs.
const BRIDGED_PIECES: usize = 32;
/// A file with at most this many gaps gets a request for each.
const FEW_GAPS: usize = 8;
/// The ranges of discarded pieces that are requested at once. Together they deliver more than a slow disk takes.
const RANGES_AT_ONCE: usize = 4;
/// Each of them is held in memory, and has up to this part of the write buffer's limit, or this many bytes if that is more.
const PART_OF_BUFFER: u64 = 32;
const LEAST_RANGE_BYTES: u64 = 2 << 20;

impl OriginReads {
    /// True for a file whose origin may be read a second time to spare a reader a slow disk. Budgets and rate limits forbid that, and
    /// without a digest or a version the second response could be another file.
    pub fn may_read_twice(&self, content: &Content) -> bool {
        let Content::File(file) = content else { return false };
        file.has_origin()
            && file.blob().is_none()
            && is_resumable(&file.version, file.digest)
            && !self.origin.budgets().covers(file.host())
            && self.rates.back_to_source.portion() == usize::MAX
            && self.rates.portion(file.task()).is_none()
    }

    /// True for a discarded piece of a file that was not requested from the origin again yet.
    pub(crate) fn awaits_refill(&self, file: &Layer, number: u32) -> bool {
        file.reference().is_verbatim()
            && file.backlog().place(number) == Place::Nowhere
            && self.second_reads.next_unread(file, number..number + 1, 1).is_some()
    }

    /// Reads what is missing here: first what is wanted, then what comes before it.
    pub(super) async fn read_file_again(
        &self,
        task: &Arc<Layer>,
        file: &FileRef,
        access: &FileAccess,
        missing: Missing<'_>,
    ) -> Result<(), OpenFailure> {
        let Missing { fetcher, first: wanted } = missing;
        for Range { start: mut next, end } in [wanted.clone(), 0..wanted.start] {
            if let Some(parts) =
                self.origin.file_parts(file, access).filter(|_| task.backlog().has_discarded())
            {
                next = Box::pin(self.read_ranges(task, parts, next..end, fetcher)).await?;
            }
            while let Some(first) = (next..end).find(|number| !task.has_data(*number)) {
                let chunks = task.chunks().map_err(|error| OpenFailure::internal(&error))?;
                let from = chunks[first as usize].device_range().offset;
                let stream = self.open_file(file, access, from, RangeUse::default()).await?;
                next = self.fill_from(stream, task, first..end, fetcher).await?;
            }
        }
        Ok(())
    }

    /// Reads the missing ones of these pieces in closed ranges. A response that runs to the end of the file is read ahead, so with many gaps
    /// the origin would send some bytes a third time. Returns the beginning of the first range that has failed, or the end.
    async fn read_ranges(
        &self,
        task: &Arc<Layer>,
        parts: FileParts,
        mut pieces: Range<u32>,
        fetcher: &Fetcher,
    ) -> Result<u32, OpenFailure> {
        let end = pieces.end;
        let chunks = task.chunks().map_err(|error| OpenFailure::internal(&error))?;
        let range_bytes = (self.store.buffer().disk_state().limit_bytes / PART_OF_BUFFER)
            .clamp(LEAST_RANGE_BYTES, COLD_RANGE_BYTES);
        let next_range = || {
            let first = pieces.find(|number| !task.has_data(*number))?;
            let length = ((range_bytes / chunks[0].bytes()) as u32).clamp(1, pieces.end - first);
            let missing = (first + 1..first + length).take_while(|number| !task.has_data(*number));
            let last = missing.last().unwrap_or(first);
            pieces.start = last + 1;
            let start = chunks[first as usize].device_range().offset;
            let end = chunks[last as usize].device_range().end().min(task.content_bytes());
            let parts = parts.clone();
            let read = async move { (first..last + 1, parts.read(ByteRange::new(start, end - start)).await) };
            Some(AbortOnDropHandle::new(tokio::spawn(read)))
        };
        let mut ranges = stream::iter(std::iter::from_fn(next_range)).buffered(RANGES_AT_ONCE);
        while let Some(read) = ranges.next().await {
            let (mut run, data) = read.map_err(|panic| OpenFailure::internal(&panic))?;
            let Ok(data) = data else { return Ok(run.start) };
            self.count_origin_bytes(task.digest(), &data).await;
            let (data, start) = (Bytes::from(data), chunks[run.start as usize].device_range().offset);
            while let Some(first) = run.find(|number| !task.has_data(*number)) {
                let rest = data.slice((chunks[first as usize].device_range().offset - start) as usize..);
                let length = rest.len() as u64;
                let stream = Stream::local(stream::iter([Ok(rest)]).boxed(), length);
                run.start = self.fill_from(stream, task, first..run.end, fetcher).await?;
            }
        }
        Ok(end)
    }

    async fn fill_from(
        &self,
        stream: Stream,
        task: &Arc<Layer>,
        pieces: Range<u32>,
        fetcher: &Fetcher,
    ) -> Result<u32, OpenFailure> {
        let (this, to, fetcher) = (self.clone(), task.clone(), fetcher.clone());
        let fill = move |body| this.fill_pieces(&to, pieces, body, &fetcher);
        self.pump(task.digest(), stream, &Meter::default(), fill).await
    }

    /// Keeps the missing ones of these pieces. Returns the beginning of the first long run that is here already.
    fn fill_pieces(
        &self,
        task: &Arc<Layer>,
        pieces: Range<u32>,
        mut body: Body,
        fetcher: &Fetcher,
    ) -> Result<u32, OpenFailure> {
        let chunks = task.chunks().map_err(|error| OpenFailure::internal(&error))?;
        let begins_gap = |number: &u32| !task.has_data(*number) && task.has_data(number - 1);
        let has_many_gaps = (1..task.chunk_count()).filter(begins_gap).nth(FEW_GAPS).is_some();
        let bridged = if has_many_gaps { BRIDGED_PIECES } else { 0 };
        for (number, chunk) in pieces.clone().zip(&chunks[pieces.start as usize..]) {
            if (number..pieces.end).take(bridged + 1).all(|next| task.has_data(next)) {
                return Ok(number);
            }
            wait_for_room(task.backlog());
            let mut data = Buffer::new(chunk.bytes() as usize);
            let filled = fill(&mut body, &mut data).map_err(|error| match body.failure.take() {
                Some(origin) => failure::of_origin(&origin),
                None => OpenFailure::internal(&error),
            })?;
            data[filled..].fill(0);
            self.second_reads.note(task, number..number + 1);
            if task.has_data(number) {
                continue;
            }
            if blake3::hash(&data).as_bytes() != &chunk.hash.0 {
                let problem = "the origin sent data that does not match the file's index";
                return Err(OpenFailure::new(FailureCode::Changed, problem));
            }
            let uncached = keep_verified(&self.store, task, number, Some(&data), &data);
            let uncached = uncached.map_err(|error| OpenFailure::internal(&error))?;
            fetcher.settled_from_origin(task, number, uncached);
        }
        Ok(pieces.end)
    }
}
