//! [`Writeback`]: the pages that the store has written and the disk has not taken yet, and the disk's rate.
//!
//! The kernel would let a fifth of the memory become dirty, and write it all at once. Every `fsync` on that disk then waits behind it.
//! So does the end of any container, because unmounting an overlay syncs the whole file system.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use nix::libc;
use rustix::fs::{Advice, fadvise};

/// The dirty pages may keep the disk busy for this long, which is what they add to a container's exit.
const DIRTY_TIME: Duration = Duration::from_millis(500);
const DIRTY_BYTES: Range<u64> = 4 << 20..256 << 20;
/// One step keeps the disk busy for this long, which is what it adds to another program's `fsync`. Other writers make a step take longer.
/// The next one is then smaller, so the store yields to them.
const STEP_TIME: Duration = Duration::from_millis(50);
const STEP_BYTES: Range<u64> = 2 << 20..32 << 20;
/// The size of a step on a disk that other writers keep so busy that a usual one would be overdue.
const LEAST_STEP_BYTES: u64 = 256 << 10;
/// A step that takes this long shows that the disk has become slower, before its end corrects the rate.
const OVERDUE: Duration = Duration::from_millis(400);
/// The rate is an average over about this much of the disk's busy time.
const RATE_SECONDS: f64 = 1.0;
/// The steps that show whether the disk is slow or has only stalled, and the time after which a stall counts as slow.
const RECENT_STEPS: usize = 5;
const LONGEST_STALL: Duration = Duration::from_secs(5);
/// The default disks of the large clouds are slower than this.
const SLOW_BYTES_PER_SECOND: f64 = 200e6;
/// Until the first steps, the rate is taken for 32 MiB/s, with the weight of one step.
const FIRST_GUESS: (f64, f64) = (1.6 * (1 << 20) as f64, 0.05);
/// A fast disk that has been idle for this long is measured again. Its burst credit may have ended, or other writers may have begun.
const IDLE: Duration = Duration::from_secs(5);
/// By default, the kernel has written a page after this time.
const EXPIRY: Duration = Duration::from_secs(35);

#[derive(Debug)]
pub(super) struct Writeback {
    /// The oldest first.
    ranges: VecDeque<DirtyRange>,
    /// Includes the step that is running.
    dirty_bytes: u64,
    step_began: Option<Instant>,
    /// The bytes and the seconds of recent steps.
    measured: (f64, f64),
    /// The same for each of the last steps, the latest first.
    recent: VecDeque<(f64, f64)>,
    last_write: Option<Instant>,
    /// The end of an idle time, until a step has measured later writes. The first guess applies meanwhile.
    stale_since: Option<Instant>,
}

#[derive(Debug)]
pub(crate) struct DirtyRange {
    /// Weak, because an open file keeps its space after an eviction.
    pub file: Weak<File>,
    pub range: Range<u64>,
    /// The pages are freed once they are written.
    pub uncaches: bool,
    pub since: Instant,
}

/// The ranges that go to the disk together.
pub(super) struct FlushStep {
    ranges: Vec<DirtyRange>,
    bytes: u64,
}

impl Default for Writeback {
    fn default() -> Self {
        let (ranges, recent, last_write, stale_since) = Default::default();
        Self {
            ranges,
            dirty_bytes: 0,
            step_began: None,
            measured: FIRST_GUESS,
            recent,
            last_write,
            stale_since,
        }
    }
}

impl Writeback {
    pub fn note(&mut self, written: DirtyRange) {
        while let Some(old) = self.ranges.pop_front_if(|old| written.since - old.since >= EXPIRY) {
            self.dirty_bytes -= old.bytes();
        }
        let was_idle = self.last_write.replace(written.since).is_some_and(|at| written.since - at >= IDLE);
        if was_idle && self.step_began.is_none() && !self.is_slow_for(0, written.since) {
            self.stale_since = Some(written.since);
        }
        self.dirty_bytes += written.bytes();
        self.ranges.push_back(written);
    }

    /// True while the page cache may take another piece. `most` limits the dirty bytes further.
    pub fn has_room(&self, most: u64, now: Instant) -> bool {
        self.dirty_bytes < self.allowance(most) && self.step_began.is_none_or(|began| now - began < OVERDUE)
    }

    /// A few pages are left to the kernel, which merges them better.
    pub fn is_due(&self, most: u64) -> bool {
        self.dirty_bytes >= self.allowance(most) / 2
    }

    pub fn begin_step(&mut self, now: Instant) -> FlushStep {
        let (mut step, wanted) = (FlushStep { ranges: Vec::new(), bytes: 0 }, self.step_bytes());
        while step.bytes < wanted
            && let Some(next) = self.ranges.pop_front()
        {
            step.bytes += next.bytes();
            step.ranges.push(next);
        }
        self.step_began = Some(now);
        step
    }

    pub fn end_step(&mut self, step: &FlushStep, now: Instant) {
        self.dirty_bytes -= step.bytes;
        let Some(began) = self.step_began.take() else { return };
        // A short step shows the disk's latency, and not its rate. A quick one may have had old pages that the kernel has written.
        let is_new = step.ranges.iter().all(|dirty| Some(dirty.since) >= self.stale_since);
        if (is_new || now - began >= STEP_TIME) && step.bytes >= self.step_bytes() / 2 {
            if self.stale_since.take().is_some() {
                self.measured = (0.0, 0.0);
            }
            let ((bytes, seconds), took) = (self.measured, (now - began).as_secs_f64().max(1e-5));
            self.recent.truncate(RECENT_STEPS - 1);
            self.recent.push_front((step.bytes as f64, took));
            // Quick steps count as whole ones, so that the rate recovers after as many steps as it needs to fall.
            let weight = (-took.max(STEP_TIME.as_secs_f64()) / RATE_SECONDS).exp();
            self.measured = (bytes * weight + step.bytes as f64, seconds * weight + took);
        }
    }

    pub fn bytes_per_second(&self) -> Option<u64> {
        (!self.recent.is_empty()).then(|| (self.measured.0 / self.measured.1) as u64)
    }

    /// True for a slow disk, and for one that needs over a second for these bytes. Fast disks stall now and then, so the slowest of the last steps does not count.
    pub fn is_slow_for(&self, bytes: u64, now: Instant) -> bool {
        let slowest = self.recent.iter().min_by(|one, other| (one.0 / one.1).total_cmp(&(other.0 / other.1)));
        let left_out = slowest.map_or((0.0, 0.0), |(bytes, seconds)| (-bytes, -seconds));
        let others = self.recent.iter().fold(left_out, |sum, step| (sum.0 + step.0, sum.1 + step.1));
        let has_hung = self.step_began.is_some_and(|began| now - began >= LONGEST_STALL);
        has_hung || (self.recent.len() > 1 && others.0 / others.1 < SLOW_BYTES_PER_SECOND.max(bytes as f64))
    }

    fn allowance(&self, most: u64) -> u64 {
        self.bytes_in(DIRTY_TIME).min(most).clamp(DIRTY_BYTES.start, DIRTY_BYTES.end)
    }

    fn step_bytes(&self) -> u64 {
        let usual = self.bytes_in(STEP_TIME).clamp(STEP_BYTES.start, STEP_BYTES.end);
        usual.min(self.bytes_in(OVERDUE / 2).max(LEAST_STEP_BYTES))
    }

    fn bytes_in(&self, time: Duration) -> u64 {
        let (bytes, seconds) = if self.stale_since.is_some() { FIRST_GUESS } else { self.measured };
        (bytes / seconds * time.as_secs_f64()) as u64
    }
}

impl DirtyRange {
    fn bytes(&self) -> u64 {
        self.range.end - self.range.start
    }
}

impl FlushStep {
    /// Blocks until the disk has taken the ranges. Errors need no handling here: `Layer::write_out` reports a failed write.
    pub fn write(&mut self) {
        self.ranges.sort_unstable_by_key(|dirty| (dirty.file.as_ptr(), dirty.range.start));
        self.ranges.dedup_by(|next, last| {
            let joins = last.file.ptr_eq(&next.file) && next.range.start <= last.range.end;
            last.range.end = if joins { last.range.end.max(next.range.end) } else { last.range.end };
            joins
        });
        let by_file = || self.ranges.chunk_by(|one, next| one.file.ptr_eq(&next.file));
        let open = || by_file().filter_map(|ranges| Some((ranges[0].file.upgrade()?, ranges)));
        for (file, ranges) in open() {
            ranges.iter().for_each(|dirty| drop(sync_range(&file, dirty, libc::SYNC_FILE_RANGE_WRITE)));
        }
        for (file, ranges) in open() {
            let Ok(file) = reopen(file) else { continue };
            for dirty in ranges {
                let _ = sync_range(&file, dirty, libc::SYNC_FILE_RANGE_WAIT_AFTER);
                if dirty.uncaches {
                    let _ =
                        fadvise(&file, dirty.range.start, NonZeroU64::new(dirty.bytes()), Advice::DontNeed);
                }
            }
        }
    }
}

/// The kernel reports a failed write once to each open file. A wait on the store's own would take the error from `Layer::write_out`.
fn reopen(file: Arc<File>) -> io::Result<File> {
    File::open(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Unlike `fdatasync`, this neither commits the journal nor flushes the disk's cache.
#[allow(unsafe_code, reason = "no crate wraps sync_file_range")]
fn sync_range(file: &File, dirty: &DirtyRange, flags: libc::c_uint) -> io::Result<()> {
    // SAFETY: the call takes no pointer, and the descriptor is open while `file` is borrowed.
    let result = unsafe {
        libc::sync_file_range(file.as_raw_fd(), dirty.range.start as i64, dirty.bytes() as i64, flags)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECE: u64 = 256 << 10;

    /// Writes as fast as it is allowed to, on a disk of this rate. Returns the dirty bytes and the bytes of the last step.
    fn saturate(writeback: &mut Writeback, now: &mut Instant, bytes_per_second: f64) -> (u64, u64) {
        let (end, mut last) = (*now + Duration::from_secs(20), (0, 0));
        while *now < end {
            while writeback.has_room(u64::MAX, *now) {
                writeback.note(DirtyRange {
                    file: Weak::new(),
                    range: 0..PIECE,
                    uncaches: false,
                    since: *now,
                });
            }
            let step = writeback.begin_step(*now);
            last = (writeback.dirty_bytes, step.bytes);
            *now += Duration::from_secs_f64(0.001 + step.bytes as f64 / bytes_per_second);
            writeback.end_step(&step, *now);
        }
        last
    }

    #[test]
    fn dirty_bytes_and_steps_follow_the_rate_up_and_down() {
        let (mut writeback, mut now) = (Writeback::default(), Instant::now());
        assert_eq!(writeback.bytes_per_second(), None);
        for rate in [125e6, 12.5e6, 400e6, 12.5e6] {
            let (dirty, step) = saturate(&mut writeback, &mut now, rate);
            assert!((0.45..0.55).contains(&(dirty as f64 / rate)), "{dirty} dirty bytes at {rate}");
            assert!(
                step == STEP_BYTES.start || (0.04..0.07).contains(&(step as f64 / rate)),
                "a step of {step} bytes at {rate}"
            );
        }
    }

    #[test]
    fn steps_shrink_on_a_busy_disk_and_grow_again() {
        let (mut writeback, mut now) = (Writeback::default(), Instant::now());
        let steps = [1e6, 12.5e6].map(|rate| saturate(&mut writeback, &mut now, rate).1);
        assert_eq!(steps, [LEAST_STEP_BYTES, STEP_BYTES.start]);
    }

    #[test]
    fn a_disk_that_became_slow_while_idle_gets_no_long_step() {
        for (rate, has_old_pages) in [(12.5e6, false), (12.5e6, true), (900e6, false), (900e6, true)] {
            let (mut writeback, mut now) = (Writeback::default(), Instant::now());
            saturate(&mut writeback, &mut now, 900e6);
            let resumed = now + IDLE * 2;
            now = resumed;
            for _ in 0..200 {
                let piece = || DirtyRange { file: Weak::new(), range: 0..PIECE, uncaches: false, since: now };
                writeback.note(piece());
                while writeback.has_room(u64::MAX, now) {
                    writeback.note(piece());
                }
                let step = writeback.begin_step(now);
                let new = step
                    .ranges
                    .iter()
                    .filter(|dirty| has_old_pages || dirty.since >= resumed)
                    .map(DirtyRange::bytes);
                let took = Duration::from_secs_f64(0.001 + new.sum::<u64>() as f64 / rate);
                assert!(took < OVERDUE, "a step of {took:?} at {rate}");
                now += took;
                writeback.end_step(&step, now);
                assert!(now - resumed < OVERDUE * 2 || writeback.is_slow_for(0, now) == (rate < 100e6));
            }
            let measured = writeback.bytes_per_second().unwrap() as f64;
            assert!((0.9..=1.0).contains(&(measured / rate)), "{measured} at {rate}");
        }
    }

    #[test]
    fn one_stall_does_not_make_a_disk_slow() {
        for (milliseconds, is_slow) in [
            (&[3000][..], false),
            (&[3000, 3], false),
            (&[3, 3, 3, 3000], false),
            (&[3000, 3, 3000], true),
            (&[160, 160], true),
            (&[160, 160, 3, 3, 3, 3], false),
        ] {
            let (mut writeback, mut now) = (Writeback::default(), Instant::now());
            for took in milliseconds {
                writeback.note(DirtyRange {
                    file: Weak::new(),
                    range: 0..32 << 20,
                    uncaches: false,
                    since: now,
                });
                let step = writeback.begin_step(now);
                now += Duration::from_millis(*took);
                writeback.end_step(&step, now);
            }
            assert_eq!(writeback.is_slow_for(400 << 20, now), is_slow, "{milliseconds:?}");
            let _step = writeback.begin_step(now);
            assert!(writeback.is_slow_for(0, now + LONGEST_STALL));
        }
    }

    #[test]
    fn a_step_that_does_not_end_stops_further_writes() {
        let (mut writeback, now) = (Writeback::default(), Instant::now());
        let _step = writeback.begin_step(now);
        assert!(writeback.has_room(u64::MAX, now) && !writeback.has_room(u64::MAX, now + OVERDUE));
    }

    #[test]
    fn pages_that_the_kernel_has_written_are_forgotten() {
        let (mut writeback, now) = (Writeback::default(), Instant::now());
        for since in [now, now + EXPIRY] {
            writeback.note(DirtyRange { file: Weak::new(), range: 0..PIECE, uncaches: false, since });
        }
        assert_eq!(writeback.dirty_bytes, PIECE);
    }
}
