//! [`ColdRanges`]: the ranges that a seed with a slow disk requests from the origin ahead of its uploads, and the waits for them.

use std::ops::Range;
use std::time::Duration;

use d7y_types::Moment;

use crate::policy::{
    COLD_FAILURE_PAUSE, COLD_LATE_PAUSE, COLD_RANGE_LATENCY, COLD_RANGES_AHEAD, second_range_bytes,
};

/// `F` names a file.
#[derive(Debug)]
pub struct ColdRanges<F> {
    coming: Vec<ComingRange<F>>,
    /// The files that are read only from the disk, and until when.
    paused: Vec<(F, Moment)>,
}

/// A piece that is uploaded while the disk holds up a reader.
#[derive(Debug, Clone, Copy)]
pub struct ColdUpload<F> {
    pub file: F,
    pub number: u32,
    pub piece_count: u32,
    pub piece_bytes: u64,
    pub disk_bytes_per_second: f64,
    /// The write buffer's limit, and its room for copies.
    pub buffer_bytes: u64,
    pub room_bytes: u64,
}

#[derive(Debug)]
struct ComingRange<F> {
    file: F,
    pieces: Range<u32>,
    bytes: u64,
    /// When the disk would have delivered it.
    late_at: Moment,
    /// Whether uploads wait for it. `None` until one needs a piece of it.
    is_awaited: Option<bool>,
}

impl<F> Default for ColdRanges<F> {
    fn default() -> Self {
        Self { coming: Vec::new(), paused: Vec::new() }
    }
}

impl<F: Copy + Eq> ColdRanges<F> {
    /// The next range to request, of pieces for which `may_read` is true. The caller reports its end with [`Self::end`].
    pub fn begin(
        &mut self,
        upload: &ColdUpload<F>,
        may_read: impl Fn(u32) -> bool,
        now: Moment,
    ) -> Option<Range<u32>> {
        let ColdUpload { file, number, piece_count, piece_bytes, .. } = *upload;
        if self.is_paused(file, now) {
            return None;
        }
        let length = (second_range_bytes(upload.buffer_bytes) / piece_bytes).max(1) as u32;
        let within = |first: u32, count: u32| first..piece_count.min(first.saturating_add(count));
        let first = within(number + 1, length * COLD_RANGES_AHEAD).find(|piece| may_read(*piece))?;
        let pieces = first..first + within(first, length).take_while(|piece| may_read(*piece)).count() as u32;
        let bytes = pieces.len() as u64 * piece_bytes;
        let coming_bytes = bytes + self.coming.iter().map(|range| range.bytes).sum::<u64>();
        if coming_bytes > upload.room_bytes {
            return None;
        }
        let disk_time = |bytes: u64| Duration::from_secs_f64(bytes as f64 / upload.disk_bytes_per_second);
        // A series of ranges gets the latency only once. Otherwise an origin that is slower than the disk would never be late.
        let after_last = self.coming.last().map(|last| last.late_at + disk_time(bytes));
        let late_at =
            after_last.into_iter().fold(now + COLD_RANGE_LATENCY + disk_time(coming_bytes), Ord::min);
        self.coming.push(ComingRange { file, pieces: pieces.clone(), bytes, late_at, is_awaited: None });
        Some(pieces)
    }

    /// The moment until which an upload waits for its piece to come, if it does. `is_cached` probes the page cache for the piece.
    pub fn wait(
        &mut self,
        file: F,
        number: u32,
        is_cached: impl FnOnce() -> bool,
        now: Moment,
    ) -> Option<Moment> {
        let is_paused = self.is_paused(file, now);
        let range =
            self.coming.iter_mut().find(|range| range.file == file && range.pieces.contains(&number))?;
        // The disk may have been slow for only a few evicted pages. A second probe would find the page that the first has read.
        if !*range.is_awaited.get_or_insert_with(|| !is_paused && !is_cached()) {
            return None;
        }
        if now < range.late_at {
            return Some(range.late_at);
        }
        range.is_awaited = Some(false);
        self.paused.push((file, now + COLD_LATE_PAUSE));
        None
    }

    /// True if uploads still need the range, and false if they have read some of it from the disk.
    pub fn end(&mut self, file: F, pieces: &Range<u32>, has_failed: bool, now: Moment) -> bool {
        self.paused.extend(has_failed.then_some((file, now + COLD_FAILURE_PAUSE)));
        let mut ended = self.coming.extract_if(.., |range| range.file == file && range.pieces == *pieces);
        ended.next().is_some_and(|range| range.is_awaited != Some(false))
    }

    fn is_paused(&mut self, file: F, now: Moment) -> bool {
        self.paused.retain(|(_, until)| now < *until);
        self.paused.iter().any(|(paused, _)| *paused == file)
    }
}
