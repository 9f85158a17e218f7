//! [`WriteBuffer`]: the state that all tasks of a store share, and the thread that drains it.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tokio::sync::{Notify, watch};

use super::pieces::{BufferedPieces, Key, WriteTarget};
use super::writeback::{DirtyRange, Writeback};

/// Downloads that no reader waits for pause while this many bytes are held, or a quarter of the buffer. That keeps the disk busy.
const BEHIND_BYTES: u64 = 32 << 20;
/// The store's copies of saved files are not written until no command has read one for this long.
const SAVING_LASTS: Duration = Duration::from_secs(2);
/// A slow disk is left to a container's start for this long after each pulled layer. containerd and runc sync about 25 times in it.
const START_LASTS: Duration = Duration::from_secs(5);
/// Pulls that follow each other without a pause stop the store's writes for at most this long.
const STARTS_LAST: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub struct WriteBuffer {
    state: Mutex<BufferState>,
    last_key: AtomicU64,
    /// Wakes the thread while it waits for the end of a command or a start.
    work: Condvar,
    /// Notified after every change of the pieces.
    changed: Notify,
    lag: watch::Sender<DiskLag>,
}

#[derive(Debug, Default)]
pub(super) struct BufferState {
    pub pieces: BufferedPieces,
    pub limit_bytes: u64,
    /// The first and the last read of the commands that are saving files.
    saving: Option<Range<Instant>>,
    /// The first and the last layer of the pulls that are starting containers.
    starting: Option<Range<Instant>>,
    writeback: Writeback,
    has_thread: bool,
    /// Set by tests, in which the disk then takes nothing.
    is_frozen: bool,
    behind_since: Option<Instant>,
    behind_for: Duration,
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
    pub limit_bytes: u64,
    pub discarded_bytes: u64,
    /// The time for which downloads were faster than the disk.
    pub behind_for: Duration,
}

impl WriteBuffer {
    /// Sets the most bytes that may wait in memory. With 0, as at first, every piece goes to the page cache at once.
    pub fn set_limit(self: &Arc<Self>, bytes: u64) {
        self.change(|state| {
            if !state.is_frozen {
                state.limit_bytes = bytes;
                state.pieces.make_room(0, bytes);
            }
        });
    }

    /// For tests: while `limit_bytes` is set, the disk seems to take nothing, and the buffer has this size.
    pub fn freeze(self: &Arc<Self>, limit_bytes: Option<u64>) {
        self.change(|state| {
            state.is_frozen = limit_bytes.is_some();
            state.limit_bytes = limit_bytes.unwrap_or(state.limit_bytes);
        });
    }

    /// Notes that a pull has got a layer, so that a container is probably about to be created.
    pub fn note_start(&self) {
        self.state.lock().note_start(Instant::now());
    }

    pub fn disk_state(&self) -> DiskState {
        let state = self.state.lock();
        DiskState {
            write_bytes_per_second: state.writeback.bytes_per_second(),
            buffered_bytes: state.pieces.bytes(),
            limit_bytes: state.limit_bytes,
            discarded_bytes: state.pieces.discarded_bytes(),
            behind_for: state.behind_for + state.behind_since.map_or(Duration::ZERO, |since| since.elapsed()),
        }
    }

    pub fn watch_lag(&self) -> watch::Receiver<DiskLag> {
        self.lag.subscribe()
    }

    /// True while more than a short burst waits in memory, whether or not it was read.
    pub fn is_in_use(&self) -> bool {
        self.state.lock().is_in_use()
    }

    /// True while pieces wait for a disk that is slower than the downloads. False after a stall of a fast disk.
    pub fn is_far_behind(&self) -> bool {
        self.state.lock().is_far_behind()
    }

    /// Waits until [`Self::is_in_use`] is false.
    pub async fn drained(&self) {
        self.wait_until(|state| !state.is_in_use()).await;
    }

    /// Waits until the disk has taken enough of what was written. For work that writes past the buffer.
    pub async fn disk_room(&self) {
        self.wait_until(|state| state.writeback.has_room(state.most_dirty_bytes(), Instant::now())).await;
    }

    pub(crate) fn buffered_bytes(&self) -> u64 {
        self.state.lock().pieces.bytes()
    }

    pub(super) fn new_key(&self) -> Key {
        self.last_key.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn note_dirty(self: &Arc<Self>, written: DirtyRange) {
        let mut state = self.state.lock();
        state.writeback.note(written);
        self.start_thread(&mut state);
    }

    pub(super) fn read<T>(&self, look: impl FnOnce(&BufferState) -> T) -> T {
        look(&self.state.lock())
    }

    pub(super) fn change<T>(self: &Arc<Self>, change: impl FnOnce(&mut BufferState) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        match (state.is_in_use(), state.behind_since) {
            (true, None) => state.behind_since = Some(Instant::now()),
            (false, Some(since)) => {
                (state.behind_since, state.behind_for) = (None, state.behind_for + since.elapsed())
            }
            _ => {}
        }
        let lag = match state.pieces.held_bytes() {
            held if held > state.limit_bytes / 2 => DiskLag::Full,
            held if held > state.behind_bytes() || state.pieces.is_overflowing() => DiskLag::Behind,
            _ => DiskLag::None,
        };
        self.lag.send_if_modified(|before| std::mem::replace(before, lag) != lag);
        self.start_thread(&mut state);
        drop(state);
        self.changed.notify_waiters();
        result
    }

    pub(super) async fn wait_until(&self, is_over: impl Fn(&BufferState) -> bool) {
        loop {
            let changed = self.changed.notified();
            if self.read(&is_over) {
                return;
            }
            changed.await;
        }
    }

    fn start_thread(self: &Arc<Self>, state: &mut BufferState) {
        if state.has_thread {
            self.work.notify_one();
        } else if state.has_work() {
            let this = self.clone();
            // If that fails, the next change tries again.
            let thread = std::thread::Builder::new().name("write buffer".into()).spawn(move || this.drain());
            state.has_thread = thread.is_ok();
        }
    }

    fn drain(self: Arc<Self>) {
        loop {
            let has_flushed = self.flush_step();
            // One piece in each round, so that writes past the buffer cannot starve it.
            let has_written = self.write_next(true);
            while self.write_next(false) {}
            let mut state = self.state.lock();
            if !state.has_work() {
                state.has_thread = false;
                return;
            }
            if !has_flushed && !has_written && !state.is_flush_due(Instant::now()) {
                self.work.wait_for(&mut state, SAVING_LASTS / 4);
            }
        }
    }

    fn flush_step(&self) -> bool {
        let mut state = self.state.lock();
        if !state.is_flush_due(Instant::now()) {
            return false;
        }
        let mut step = state.writeback.begin_step(Instant::now());
        drop(state);
        step.write();
        self.state.lock().writeback.end_step(&step, Instant::now());
        self.changed.notify_waiters();
        true
    }

    /// Moves one piece to the page cache. False if there is none, or no room for it.
    fn write_next(self: &Arc<Self>, is_first: bool) -> bool {
        let Some((key, number, target)) = self.state.lock().next_to_write(is_first, Instant::now()) else {
            return false;
        };
        let _writing = target.writing.lock();
        // It may have been cut off or discarded meanwhile.
        let Some(piece) = self.read(|state| state.pieces.task(key)?.piece(number).cloned()) else {
            return true;
        };
        let destination = target.destination.lock().as_ref().and_then(|destination| destination.upgrade());
        let written = destination.map(|destination| destination.write_buffered(number, &piece));
        // Later pieces are written at once, so that their callers see the error and the store reports it.
        if let Some(Err(error)) = &written
            && !target.bypasses.swap(true, Ordering::Relaxed)
        {
            let error = error as &dyn std::error::Error;
            tracing::warn!(error, "failed to write a buffered chunk to disk; it will be downloaded again");
        }
        self.change(|state| match written {
            Some(Ok(())) => state.pieces.note_written(key, number, &piece),
            _ => state.pieces.discard(key, number),
        });
        true
    }
}

impl BufferState {
    /// True when a new piece should wait in memory.
    pub fn wants_pieces(&self) -> bool {
        let is_busy = !self.writeback.has_room(self.most_dirty_bytes(), Instant::now());
        // After a short stall, one thread could not write both the backlog and the new pieces.
        let is_queued = self.pieces.bytes() > 0 && (self.is_far_behind() || self.saving_since().is_some());
        self.limit_bytes > 0 && (self.is_frozen || is_busy || is_queued)
    }

    pub fn note_saving(&mut self, now: Instant) {
        self.saving = Some(self.saving_since().unwrap_or(now)..now);
    }

    fn note_start(&mut self, now: Instant) {
        let series = self.starting.take().filter(|starting| now < starting.end + START_LASTS);
        self.starting = Some(series.map_or(now, |starting| starting.start)..now);
    }

    /// True while the store leaves a slow disk alone, because each of a start's syncs would wait behind a step.
    fn yields_to_start(&self, now: Instant) -> bool {
        let lasts =
            |starting: &Range<Instant>| now < (starting.end + START_LASTS).min(starting.start + STARTS_LAST);
        self.starting.as_ref().is_some_and(lasts) && self.writeback.is_slow_for(0, now)
    }

    fn saving_since(&self) -> Option<Instant> {
        self.saving.as_ref().filter(|saving| saving.end.elapsed() < SAVING_LASTS).map(|saving| saving.start)
    }

    fn is_in_use(&self) -> bool {
        self.pieces.bytes() > self.behind_bytes() / 2
    }

    fn is_far_behind(&self) -> bool {
        let bytes = self.pieces.bytes();
        self.is_in_use()
            && (self.is_frozen
                || bytes > self.limit_bytes / 4
                || self.writeback.is_slow_for(bytes, Instant::now()))
    }

    fn behind_bytes(&self) -> u64 {
        BEHIND_BYTES.min(self.limit_bytes / 4)
    }

    /// The kernel throttles a writer whose cgroup has about a seventh of its memory dirty.
    fn most_dirty_bytes(&self) -> u64 {
        if self.limit_bytes == 0 { u64::MAX } else { self.limit_bytes / 2 }
    }

    fn is_flush_due(&self, now: Instant) -> bool {
        self.writeback.is_due(self.most_dirty_bytes()) && !self.yields_to_start(now)
    }

    fn has_work(&self) -> bool {
        self.writeback.is_due(self.most_dirty_bytes()) || (self.pieces.bytes() > 0 && !self.is_frozen)
    }

    fn next_to_write(&mut self, is_first: bool, now: Instant) -> Option<(Key, u32, Arc<WriteTarget>)> {
        // When memory has become short, the page cache is the better place: the kernel can free it.
        if self.pieces.bytes() > self.limit_bytes {
            return self.pieces.next_to_write(None, 0);
        }
        let has_room = self.writeback.has_room(self.most_dirty_bytes(), now);
        let (saving_since, ahead_bytes) = (self.saving_since(), self.limit_bytes / 2);
        (!self.is_frozen && (has_room || (is_first && !self.yields_to_start(now))))
            .then(|| self.pieces.next_to_write(saving_since, ahead_bytes))?
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Weak;

    use super::*;
    use crate::buffer::Piece;

    /// A buffer of 4 GiB that holds 64 MiB, after 100 steps at the disk's rate.
    fn after_a_stall(disk_bytes_per_second: f64) -> BufferState {
        let (mut state, mut now) =
            (BufferState { limit_bytes: 4 << 30, ..Default::default() }, Instant::now());
        for _ in 0..100 {
            state.writeback.note(DirtyRange {
                file: Weak::new(),
                range: 0..32 << 20,
                uncaches: false,
                since: now,
            });
            let step = state.writeback.begin_step(now);
            now += Duration::from_secs_f64(f64::from(32 << 20) / disk_bytes_per_second);
            state.writeback.end_step(&step, now);
        }
        let piece = Piece::copy_of(None, Some(&vec![1; 1 << 20]));
        state.pieces.add_task(0, &Arc::default());
        (0..64).for_each(|number| assert!(state.pieces.insert(0, number, piece.clone(), false)));
        state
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
            let (mut state, since) = (after_a_stall(rate), Instant::now());
            state.writeback.note(DirtyRange {
                file: Weak::new(),
                range: 0..256 << 20,
                uncaches: false,
                since,
            });
            for seconds in seconds_ago {
                state.note_start(since.checked_sub(Duration::from_secs(*seconds)).unwrap());
            }
            let work = [state.is_flush_due(since), state.next_to_write(true, since).is_some()];
            assert_eq!(work, [writes; 2], "{rate} {seconds_ago:?}");
            assert!(state.has_work(), "the thread must stay to resume");
        }
    }

    #[test]
    fn new_pieces_pass_the_backlog_only_of_a_fast_disk() {
        for (rate, is_slow) in [(900e6, false), (125e6, true), (12.5e6, true)] {
            let mut state = after_a_stall(rate);
            assert_eq!([state.is_far_behind(), state.wants_pieces()], [is_slow; 2], "{rate}");
            state.note_saving(Instant::now());
            assert!(state.wants_pieces(), "a saved file's copy waits");
        }
    }
}
