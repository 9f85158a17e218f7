//! [`Writeback`]: the pages that the store has written and the disk has not taken yet, and the disk's rate.
//!
//! The kernel would let a fifth of the memory become dirty, and write it all at once. Every `fsync` on that disk then waits behind it.
//! So does the end of any container, because unmounting an overlay syncs the whole file system.

use std::collections::VecDeque;
use std::time::Duration;

use d7y_types::Moment;

use super::rate::DiskRate;
use crate::policy::{DIRTY_BYTES, DIRTY_TIME, DISK_IDLE, STEP_BYTES, STEP_OVERDUE, STEP_TIME};

/// `P` says where pages are. Only the caller needs that.
#[derive(Debug, Default)]
pub(super) struct Writeback<P> {
    /// The oldest first.
    ranges: VecDeque<DirtyPages<P>>,
    /// Includes the step that is running.
    dirty_bytes: u64,
    step_began: Option<Moment>,
    rate: DiskRate,
    last_write: Option<Moment>,
}

#[derive(Debug)]
pub struct DirtyPages<P> {
    pub place: P,
    pub bytes: u64,
    pub since: Moment,
}

/// The pages that go to the disk together.
#[derive(Debug)]
pub struct FlushStep<P> {
    pub ranges: Vec<DirtyPages<P>>,
    pub bytes: u64,
}

impl<P> Writeback<P> {
    pub fn note(&mut self, written: DirtyPages<P>) {
        let was_idle =
            self.last_write.replace(written.since).is_some_and(|at| written.since.since(at) >= DISK_IDLE);
        if was_idle && self.step_began.is_none() && !self.is_slow_for(0) {
            self.rate = DiskRate::default();
        }
        self.dirty_bytes += written.bytes;
        self.ranges.push_back(written);
    }

    /// True while the page cache may take another piece. `most` limits the dirty bytes further.
    pub fn has_room(&self, most: u64, now: Moment) -> bool {
        self.dirty_bytes < self.allowance(most)
            && self.step_began.is_none_or(|began| now.since(began) < STEP_OVERDUE)
    }

    /// A few pages are left to the kernel, which merges them better.
    pub fn is_due(&self, most: u64) -> bool {
        self.dirty_bytes >= self.allowance(most) / 2
    }

    pub fn begin_step(&mut self, now: Moment) -> FlushStep<P> {
        let (mut step, wanted) = (FlushStep { ranges: Vec::new(), bytes: 0 }, self.step_bytes());
        while step.bytes < wanted
            && let Some(next) = self.ranges.pop_front()
        {
            step.bytes += next.bytes;
            step.ranges.push(next);
        }
        self.step_began = Some(now);
        step
    }

    pub fn end_step(&mut self, step: &FlushStep<P>, now: Moment) {
        self.dirty_bytes -= step.bytes;
        let Some(began) = self.step_began.take() else { return };
        // A short step shows the disk's latency, and not its rate. A quick one with old pages shows nothing: another program's sync may
        // have written them, or their file may be closed.
        let is_new = step.ranges.iter().all(|dirty| began.since(dirty.since) <= DIRTY_TIME * 2);
        if (is_new || now.since(began) >= STEP_TIME) && step.bytes >= self.step_bytes() / 2 {
            self.rate.note(step.bytes, now.since(began));
        }
    }

    pub fn dirty_bytes(&self) -> u64 {
        self.dirty_bytes
    }

    pub fn bytes_per_second(&self) -> Option<u64> {
        self.rate.is_measured().then(|| self.rate.bytes_per_second() as u64)
    }

    pub fn is_slow_for(&self, bytes: u64) -> bool {
        self.rate.is_slow_for(bytes)
    }

    fn allowance(&self, most: u64) -> u64 {
        self.bytes_in(DIRTY_TIME).min(most).clamp(DIRTY_BYTES.start, DIRTY_BYTES.end)
    }

    fn step_bytes(&self) -> u64 {
        self.bytes_in(STEP_TIME).clamp(STEP_BYTES.start, STEP_BYTES.end)
    }

    fn bytes_in(&self, time: Duration) -> u64 {
        (self.rate.bytes_per_second() * time.as_secs_f64()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECE: u64 = 256 << 10;

    /// Writes as fast as it is allowed to, on a disk of this rate. Returns the dirty bytes and the bytes of the last step.
    fn saturate(writeback: &mut Writeback<()>, now: &mut Moment, bytes_per_second: f64) -> (u64, u64) {
        let (end, mut last) = (*now + Duration::from_secs(20), (0, 0));
        while *now < end {
            while writeback.has_room(u64::MAX, *now) {
                writeback.note(DirtyPages { place: (), bytes: PIECE, since: *now });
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
        let (mut writeback, mut now) = (Writeback::<()>::default(), Moment::START);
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
        let (mut writeback, mut now) = (Writeback::<()>::default(), Moment::START);
        let steps = [1e6, 12.5e6].map(|rate| saturate(&mut writeback, &mut now, rate).1);
        assert_eq!(steps, [STEP_BYTES.start, 3 * PIECE]);
    }

    #[test]
    fn a_disk_that_became_slow_while_idle_gets_no_long_step() {
        for (rate, has_old_pages) in [(12.5e6, false), (12.5e6, true), (900e6, false), (900e6, true)] {
            let (mut writeback, mut now) = (Writeback::<()>::default(), Moment::START);
            saturate(&mut writeback, &mut now, 900e6);
            let resumed = now + DISK_IDLE * 2;
            now = resumed;
            for _ in 0..200 {
                let piece = || DirtyPages { place: (), bytes: PIECE, since: now };
                writeback.note(piece());
                while writeback.has_room(u64::MAX, now) {
                    writeback.note(piece());
                }
                let step = writeback.begin_step(now);
                let new = step
                    .ranges
                    .iter()
                    .filter(|dirty| has_old_pages || dirty.since >= resumed)
                    .map(|dirty| dirty.bytes);
                let took = Duration::from_secs_f64(0.001 + new.sum::<u64>() as f64 / rate);
                assert!(took < STEP_OVERDUE, "a step of {took:?} at {rate}");
                now += took;
                writeback.end_step(&step, now);
                assert!(now.since(resumed) < STEP_OVERDUE * 2 || writeback.is_slow_for(0) == (rate < 100e6));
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
            let (mut writeback, mut now) = (Writeback::<()>::default(), Moment::START);
            for took in milliseconds {
                writeback.note(DirtyPages { place: (), bytes: 32 << 20, since: now });
                let step = writeback.begin_step(now);
                now += Duration::from_millis(*took);
                writeback.end_step(&step, now);
            }
            assert_eq!(writeback.is_slow_for(400 << 20), is_slow, "{milliseconds:?}");
        }
    }

    #[test]
    fn a_step_that_does_not_end_stops_further_writes() {
        let (mut writeback, now) = (Writeback::<()>::default(), Moment::START);
        let _step = writeback.begin_step(now);
        assert!(writeback.has_room(u64::MAX, now) && !writeback.has_room(u64::MAX, now + STEP_OVERDUE));
    }

    #[test]
    fn pages_that_the_kernel_has_written_do_not_make_a_slow_disk_fast() {
        for pause in [DIRTY_TIME * 3, DISK_IDLE] {
            let (mut writeback, mut now) = (Writeback::<()>::default(), Moment::START);
            saturate(&mut writeback, &mut now, 12.5e6);
            let before = writeback.bytes_per_second();
            now += pause;
            writeback.note(DirtyPages { place: (), bytes: PIECE, since: now });
            let step = writeback.begin_step(now);
            writeback.end_step(&step, now);
            assert_eq!(writeback.bytes_per_second(), before, "after {pause:?}");
        }
    }
}
