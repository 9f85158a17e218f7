//! Reads the missing pieces of a file whose index is known from its origin.

use std::ops::Range;
use std::sync::Arc;

use d7y_chassis::buffers::Buffer;
use d7y_origin::{FileAccess, RangeUse, is_resumable};
use d7y_store::Layer;
use d7y_types::{Content, FailureCode, FileRef};

use crate::content::body::Body;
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
            while let Some(first) = (next..end).find(|number| !task.has_data(*number)) {
                let chunks = task.chunks().map_err(|error| OpenFailure::internal(&error))?;
                let from = chunks[first as usize].device_range().offset;
                let stream = self.open_file(file, access, from, RangeUse::default()).await?;
                let (this, to, fetcher) = (self.clone(), task.clone(), fetcher.clone());
                let fill = move |body| this.fill_pieces(&to, first..end, body, &fetcher);
                next = self.pump(task.digest(), stream, &Meter::default(), fill).await?;
            }
        }
        Ok(())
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
