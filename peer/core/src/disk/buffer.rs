//! [`BufferRules`]: whether a verified piece goes to the page cache or waits in memory, and what the disk gets next.
//!
//! The store carries the decisions out, and so does the simulator.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use d7y_types::Moment;

use super::buffered::{BufferedPieces, Key, Piece, StoredBytes};
use super::copies::StoredCopies;
use super::writeback::{DirtyPages, FlushStep, Writeback};
use crate::policy::{BEHIND_BYTES, SAVING_LASTS, START_DIRTY_BYTES, STARTS_LAST};

#[derive(Debug, Default)]
pub struct BufferRules<P> {
    pub pieces: BufferedPieces,
    pub copies: StoredCopies,
    limit_bytes: u64,
    overflow_limit_bytes: u64,
    /// The first and the last read of the commands that are saving files.
    saving: Option<Range<Moment>>,
    /// The beginning and the end of the starts that have followed each other without a pause.
    starting: Option<Range<Moment>>,
    writeback: Writeback<P>,
    /// Set by tests, in which the disk then takes nothing.
    is_frozen: bool,
    behind_since: Option<Moment>,
    behind_for: Duration,
}

#[derive(Debug)]
pub struct OfferedPiece {
    pub key: Key,
    pub number: u32,
    pub piece: Piece,
    /// It can be fetched again.
    pub may_discard: bool,
    /// `None` while the task is being staged.
    pub layer: Option<Arc<dyn StoredBytes>>,
}

/// How far the disk is behind the downloads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DiskLag {
    #[default]
    None,
    /// Downloads that no reader waits for should pause.
    Behind,
    /// Half of the buffer is held, so prefetches should pause too.
    Full,
}

/// The figures of a store's disk since the start of the process.
#[derive(Debug, Clone, Copy, Default)]
pub struct DiskState {
    pub write_bytes_per_second: Option<u64>,
    pub buffered_bytes: u64,
    /// See [`BufferRules::memory_bytes`].
    pub memory_bytes: u64,
    pub limit_bytes: u64,
    /// Readers may have half of the buffer fetched ahead of them. The rest keeps pieces for the nodes that read them a little later.
    pub ahead_bytes: u64,
    pub room_for_copies: u64,
    /// See [`BufferRules::is_in_use`] and [`BufferRules::is_far_behind`].
    pub is_behind: bool,
    pub is_far_behind: bool,
    pub discarded_bytes: u64,
    /// The time for which downloads were faster than the disk.
    pub behind_for: Duration,
}

impl<P> BufferRules<P> {
    /// Sets the most bytes that may wait in memory. With 0, as at first, every piece goes to the page cache at once.
    pub fn set_limit(&mut self, bytes: u64, now: Moment) {
        if !self.is_frozen {
            self.limit_bytes = bytes;
            self.pieces.make_room(0, bytes, now);
            self.copies.expire(now);
        }
    }

    /// Notes the memory that is free now. The overflow may take half of what it would leave without any. Returns true if other programs
    /// have since taken half of the rest, so that some was discarded.
    pub fn set_spare(&mut self, free_bytes: u64, now: Moment) -> bool {
        let before = self.pieces.overflow_bytes;
        if !self.is_frozen {
            self.overflow_limit_bytes = (free_bytes + before) / 2;
        }
        self.pieces.shrink_overflow(self.overflow_limit_bytes * 4 / 3, now);
        self.pieces.overflow_bytes < before
    }

    /// For tests: while `limit_bytes` is set, the disk seems to take nothing, and the buffer has this size. The overflow has
    /// four times as much.
    #[cfg(feature = "testing")]
    pub fn freeze(&mut self, limit_bytes: Option<u64>) {
        self.is_frozen = limit_bytes.is_some();
        self.limit_bytes = limit_bytes.unwrap_or(self.limit_bytes);
        self.overflow_limit_bytes = 4 * self.limit_bytes;
    }

    /// True when a new piece should be offered.
    pub fn wants_pieces(&self, now: Moment) -> bool {
        // After a short stall, one thread could not write both the backlog and the new pieces.
        let is_queued =
            self.pieces.stored_bytes > 0 && (self.is_far_behind() || self.saving_since(now).is_some());
        self.limit_bytes > 0 && (self.is_frozen || !self.disk_has_room(now) || is_queued)
    }

    /// Takes a piece if there is room for it. False if the caller is to write it.
    pub fn offer(&mut self, offered: OfferedPiece, now: Moment) -> bool {
        let OfferedPiece { key, number, piece, may_discard, layer } = offered;
        let task = self.pieces.add_task(key);
        task.offered_at = Some(now);
        match layer {
            // A piece that is staged after the commit was not compared with the index.
            None if task.is_committed() => return false,
            None => {}
            Some(layer) => self.pieces.commit(key, layer),
        }
        let fits = match piece.is_overflow {
            true => self.pieces.overflow_bytes + piece.bytes() <= self.overflow_limit_bytes,
            false => self.pieces.make_room(piece.bytes(), self.limit_bytes, now),
        };
        fits && self.pieces.insert(key, number, piece, may_discard)
    }

    /// The bytes that count towards the limit: the pieces except for the overflow, and the copies.
    pub fn memory_bytes(&self) -> u64 {
        self.pieces.bytes() + self.copies.bytes()
    }

    /// Whether a download in order may take another piece, while `coming_bytes` of it are still being verified.
    pub fn has_room(&self, key: Key, coming_bytes: u64, now: Moment) -> bool {
        self.pieces.has_room(key, coming_bytes, self.limit_bytes, now)
    }

    /// True when a seed's new layer goes to the overflow. That lasts until the disk has taken all of it, so the builder compresses steadily.
    pub fn overflows(&self, key: Key, now: Moment) -> bool {
        self.pieces.overflow_bytes > 0 || !self.has_room(key, 0, now)
    }

    /// Notes that a command writes its own copy of a task now. The store's copy would take half of a shared disk from it.
    pub fn note_saved(&mut self, key: Key, now: Moment) {
        self.saving = Some(self.saving_since(now).unwrap_or(now)..now);
        self.pieces.add_task(key).saved_at = Some(now);
    }

    /// Notes that containers are starting until `end`.
    pub fn note_starts(&mut self, end: Moment, now: Moment) {
        let series = self.starting.take().filter(|starting| now < starting.end);
        self.starting = Some(series.map_or(now, |starting| starting.start)..end);
    }

    /// True when a layer's chunk is to go to the page cache however far the disk is behind. A container reads it there directly.
    pub fn passes_start_through(&self, now: Moment) -> bool {
        let most_bytes = self.most_dirty_bytes().min(START_DIRTY_BYTES);
        self.is_starting(now) && !self.is_frozen && self.writeback.dirty_bytes() < most_bytes
    }

    /// Notes a write to the page cache.
    pub fn note_dirty(&mut self, place: P, bytes: u64, now: Moment) {
        self.writeback.note(DirtyPages { place, bytes, since: now });
    }

    /// The pages that are to go to the disk now. The caller reports the end of their write with [`Self::end_flush`].
    pub fn begin_flush(&mut self, now: Moment) -> Option<FlushStep<P>> {
        self.is_flush_due(now).then(|| self.writeback.begin_step(now))
    }

    pub fn end_flush(&mut self, step: &FlushStep<P>, now: Moment) {
        self.writeback.end_step(step, now);
    }

    /// The piece that is to move to the page cache now. The first one after a flush needs no room there, so that writes past the buffer
    /// cannot starve it.
    pub fn next_to_write(&mut self, is_first: bool, now: Moment) -> Option<(Key, u32)> {
        // When memory has become short, the page cache is the better place: the kernel can free it.
        if self.pieces.bytes() > self.limit_bytes {
            return self.pieces.next_to_write(None, 0, now);
        }
        let may_write = self.disk_has_room(now) || (is_first && !self.yields_to_start(now));
        let (saving_since, ahead_bytes) = (self.saving_since(now), self.limit_bytes / 2);
        (!self.is_frozen && may_write).then(|| self.pieces.next_to_write(saving_since, ahead_bytes, now))?
    }

    /// To be called after each change, because it also frees the copies that no longer fit, and counts the time for which the disk is behind.
    pub fn update_lag(&mut self, now: Moment) -> DiskLag {
        self.copies.shrink_to(self.limit_bytes.saturating_sub(self.pieces.bytes()));
        self.behind_for += self.behind_since.map_or(Duration::ZERO, |since| now.since(since));
        self.behind_since = self.is_in_use().then_some(now);
        match self.pieces.held_bytes() {
            held if held > self.limit_bytes / 2 => DiskLag::Full,
            held if held > self.behind_bytes() || self.pieces.is_discarding(now) => DiskLag::Behind,
            _ => DiskLag::None,
        }
    }

    pub fn state(&self, now: Moment) -> DiskState {
        DiskState {
            write_bytes_per_second: self.writeback.bytes_per_second(),
            buffered_bytes: self.pieces.bytes() + self.pieces.overflow_bytes,
            memory_bytes: self.memory_bytes(),
            limit_bytes: self.limit_bytes,
            ahead_bytes: self.limit_bytes / 2,
            room_for_copies: self.copies.room_bytes(),
            is_behind: self.is_in_use(),
            is_far_behind: self.is_far_behind(),
            discarded_bytes: self.pieces.discarded_bytes(),
            behind_for: self.behind_for + self.behind_since.map_or(Duration::ZERO, |since| now.since(since)),
        }
    }

    /// True while more than a short burst waits in memory, whether or not it was read.
    pub fn is_in_use(&self) -> bool {
        self.pieces.stored_bytes > self.behind_bytes() / 2
    }

    /// True while pieces wait for a disk that is slower than the downloads. False after a stall of a fast disk.
    pub fn is_far_behind(&self) -> bool {
        let bytes = self.pieces.stored_bytes;
        self.is_in_use()
            && (self.is_frozen || bytes > self.limit_bytes / 4 || self.writeback.is_slow_for(bytes))
    }

    /// True when the disk has taken enough of what was written.
    pub fn disk_has_room(&self, now: Moment) -> bool {
        self.writeback.has_room(self.most_dirty_bytes(), now)
    }

    pub fn is_flush_due(&self, now: Moment) -> bool {
        self.writeback.is_due(self.most_dirty_bytes()) && !self.yields_to_start(now)
    }

    /// True while something is left to flush or to write, now or later.
    pub fn has_work(&self) -> bool {
        self.writeback.is_due(self.most_dirty_bytes()) || (self.pieces.stored_bytes > 0 && !self.is_frozen)
    }

    /// True while the store leaves the disk alone, because each of a start's syncs would wait behind a step. That is so unless the
    /// disk is known to be fast.
    fn yields_to_start(&self, now: Moment) -> bool {
        self.is_starting(now)
            && (self.writeback.bytes_per_second().is_none() || self.writeback.is_slow_for(0))
    }

    fn is_starting(&self, now: Moment) -> bool {
        self.starting.as_ref().is_some_and(|starting| now < starting.end.min(starting.start + STARTS_LAST))
    }

    fn saving_since(&self, now: Moment) -> Option<Moment> {
        self.saving.as_ref().filter(|saving| now.since(saving.end) < SAVING_LASTS).map(|saving| saving.start)
    }

    fn behind_bytes(&self) -> u64 {
        BEHIND_BYTES.min(self.limit_bytes / 4)
    }

    /// The kernel throttles a writer whose cgroup has about a seventh of its memory dirty.
    fn most_dirty_bytes(&self) -> u64 {
        if self.limit_bytes == 0 { u64::MAX } else { self.limit_bytes / 2 }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const NOW: Moment = Moment::after_start(Duration::from_secs(100));

    /// A buffer of 4 GiB that holds 64 MiB, after 100 steps at the disk's rate.
    fn after_a_stall(disk_bytes_per_second: f64) -> BufferRules<()> {
        let (mut rules, mut now) =
            (BufferRules { limit_bytes: 4 << 30, ..Default::default() }, Moment::START);
        for _ in 0..100 {
            rules.note_dirty((), 32 << 20, now);
            let step = rules.writeback.begin_step(now);
            now += Duration::from_secs_f64(f64::from(32 << 20) / disk_bytes_per_second);
            rules.end_flush(&step, now);
        }
        let piece = Piece { data: Some(Bytes::from(vec![1; 1 << 20])), ..Piece::default() };
        rules.pieces.add_task(0);
        (0..64).for_each(|number| assert!(rules.pieces.insert(0, number, piece.clone(), false)));
        rules
    }

    #[test]
    fn only_a_slow_disk_is_left_to_a_start_and_not_for_long() {
        for (rate, seconds_ago, writes) in [
            (125e6, &[0][..], false),
            (125e6, &[8, 4, 0], false),
            (125e6, &[30, 0], false),
            (125e6, &[5], true),
            (125e6, &[16, 12, 8, 4, 0], true),
            (900e6, &[0], true),
        ] {
            let mut rules = after_a_stall(rate);
            rules.note_dirty((), 256 << 20, Moment::START);
            for at in seconds_ago.iter().map(|seconds| NOW - Duration::from_secs(*seconds)) {
                rules.note_starts(at + Duration::from_secs(5), at);
            }
            let work = [rules.is_flush_due(NOW), rules.next_to_write(true, NOW).is_some()];
            assert_eq!(work, [writes; 2], "{rate} {seconds_ago:?}");
            assert!(rules.has_work(), "the thread must stay to resume");
        }
    }

    #[test]
    fn a_start_passes_the_buffer_until_too_much_is_dirty() {
        let (mut rules, second) = (after_a_stall(125e6), Duration::from_secs(1));
        assert!(rules.wants_pieces(NOW) && !rules.passes_start_through(NOW));
        rules.note_starts(NOW + second, NOW);
        assert!(rules.passes_start_through(NOW) && !rules.passes_start_through(NOW + second));
        rules.note_dirty((), START_DIRTY_BYTES, NOW);
        assert!(!rules.passes_start_through(NOW));
    }

    #[test]
    fn new_pieces_pass_the_backlog_only_of_a_fast_disk() {
        for (rate, is_slow) in [(900e6, false), (125e6, true), (12.5e6, true)] {
            let mut rules = after_a_stall(rate);
            assert_eq!([rules.is_far_behind(), rules.wants_pieces(NOW)], [is_slow; 2], "{rate}");
            rules.note_saved(0, NOW);
            assert!(rules.wants_pieces(NOW), "a saved file's copy waits");
        }
    }
}
