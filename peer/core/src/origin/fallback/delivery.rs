//! The sources of a download that a program of this node waits for.
//!
//! The swarm is asked first. When it is silent for a while, or fails, the origin is asked for the rest, as the program would have
//! done itself, until the swarm brings something again. A swarm that is at work is waited for: the origin then gives just enough that the
//! program does not give up, for all nodes wait for the same.

use std::ops::Range;
use std::time::Duration;

use d7y_types::{ByteRange, Moment};

use super::Stall;
use crate::policy::{MEANWHILE_BYTES, ORIGIN_FAILURES, ORIGIN_FAILURES_ALONE};

#[derive(Debug, Default)]
pub struct Delivery {
    /// The bytes that the program still lacks.
    rest: Range<u64>,
    timeout: Duration,
    /// The beginning of the present wait for the swarm.
    since: Moment,
    has_swarm: bool,
    /// The origin is asked for the bytes before this one.
    origin_until: u64,
    /// Of the origin, since the last new byte.
    failures: u32,
}

/// The next thing to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Await {
    /// The swarm; after this long it has [stalled](Delivery::stalled).
    Swarm(Duration),
    /// The origin, for this range, and the swarm unless it has failed.
    Origin(ByteRange),
    Done,
    Failed,
}

impl Delivery {
    pub fn new(range: ByteRange, timeout: Duration, now: Moment) -> Self {
        Self { rest: range.offset..range.end(), timeout, since: now, has_swarm: true, ..Self::default() }
    }

    pub fn rest(&self) -> ByteRange {
        ByteRange::new(self.rest.start, self.rest.end - self.rest.start)
    }

    /// The program asks for more. The time that it took is nobody's fault.
    pub fn asked(&mut self, now: Moment) {
        self.since = now;
    }

    pub fn awaits(&self, now: Moment) -> Await {
        let most = if self.has_swarm { ORIGIN_FAILURES } else { ORIGIN_FAILURES_ALONE };
        match self.origin_until.saturating_sub(self.rest.start) {
            _ if self.rest.is_empty() => Await::Done,
            _ if self.failures >= most => Await::Failed,
            _ if !self.has_swarm => Await::Origin(self.rest()),
            0 => Await::Swarm(self.timeout.saturating_sub(now.since(self.since))),
            bytes => Await::Origin(ByteRange::new(self.rest.start, bytes)),
        }
    }

    pub fn stalled(&mut self, stall: Stall, now: Moment) {
        self.since = now;
        self.origin_until = match stall {
            // All nodes wait for the same bytes, so more than the program needs to go on would multiply the origin's load.
            Stall::AtWork => self.rest.end.min(self.rest.start.saturating_add(MEANWHILE_BYTES)),
            Stall::Silent | Stall::Refused => self.rest.end,
            Stall::Limited => 0,
        };
    }

    pub fn swarm_failed(&mut self) {
        (self.has_swarm, self.failures) = (false, 0);
    }

    pub fn origin_failed(&mut self, now: Moment) {
        (self.origin_until, self.since) = (0, now);
        self.failures += 1;
    }

    /// The swarm brings bytes from this one on; returns those of them that are new.
    pub fn swarm_brought(&mut self, at: u64, bytes: usize) -> Range<usize> {
        self.origin_until = 0;
        self.take(at, bytes)
    }

    /// The same of the origin, which may begin before what it was asked for and end after it.
    pub fn origin_brought(&mut self, at: u64, bytes: usize) -> Range<usize> {
        // It gives no ranges: asked again and again, it would send the beginning each time.
        if at < self.rest.start {
            self.origin_until = self.rest.end;
        }
        self.take(at, bytes)
    }

    fn take(&mut self, at: u64, bytes: usize) -> Range<usize> {
        let end = at.saturating_add(bytes as u64).min(self.rest.end);
        if !(at..end).contains(&self.rest.start) {
            return 0..0;
        }
        self.failures = 0;
        (std::mem::replace(&mut self.rest.start, end) - at) as usize..(end - at) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const END: u64 = 1 << 30;

    fn at(seconds: u64) -> Moment {
        Moment::default() + Duration::from_secs(seconds)
    }

    fn swarm(seconds: u64) -> Await {
        Await::Swarm(Duration::from_secs(seconds))
    }

    fn origin(bytes: Range<u64>) -> Await {
        Await::Origin(ByteRange::new(bytes.start, bytes.end - bytes.start))
    }

    fn from_byte_100() -> Delivery {
        Delivery::new(ByteRange::new(100, END - 100), Duration::from_secs(5), at(0))
    }

    #[test]
    fn the_origin_stands_in_until_the_swarm_is_back() {
        let mut delivery = from_byte_100();
        assert_eq!((delivery.swarm_brought(100, 10), delivery.awaits(at(1))), (0..10, swarm(4)));
        delivery.stalled(Stall::Silent, at(5));
        assert_eq!((delivery.origin_brought(110, 30), delivery.awaits(at(6))), (0..30, origin(140..END)));
        delivery.asked(at(60));
        assert_eq!((delivery.swarm_brought(110, 20), delivery.awaits(at(62))), (0..0, swarm(3)));
        assert_eq!(delivery.swarm_brought(130, 20), 10..20);
    }

    #[test]
    fn a_queue_at_the_seed_costs_the_origin_a_mebibyte_each_time() {
        let mut delivery = from_byte_100();
        for (now, from) in [(5, 100), (10, 100 + (1 << 20))] {
            delivery.stalled(Stall::AtWork, at(now));
            assert_eq!(delivery.awaits(at(now)), origin(from..from + (1 << 20)));
            delivery.origin_brought(from, 1 << 20);
            delivery.asked(at(now));
            assert_eq!(delivery.awaits(at(now)), swarm(5));
        }
    }

    #[test]
    fn a_line_at_a_limit_costs_the_origin_nothing() {
        let mut delivery = from_byte_100();
        for now in (5..600).step_by(5) {
            delivery.stalled(Stall::Limited, at(now));
            assert_eq!(delivery.awaits(at(now)), swarm(5));
        }
    }

    #[test]
    fn of_an_origin_that_gives_no_ranges_only_the_range_is_taken() {
        let mut delivery = from_byte_100();
        delivery.stalled(Stall::AtWork, at(0));
        assert_eq!((delivery.origin_brought(0, 90), delivery.awaits(at(0))), (0..0, origin(100..END)));
        assert_eq!(delivery.origin_brought(101, 9), 0..0, "a byte is missing before it");
        assert_eq!(
            (delivery.origin_brought(90, 2 << 30), delivery.awaits(at(0))),
            (10..END as usize - 90, Await::Done)
        );
    }

    #[test]
    fn beside_an_origin_that_refuses_the_swarm_has_a_minute() {
        let mut delivery = from_byte_100();
        for now in (5..=60).step_by(5) {
            assert_eq!(delivery.awaits(at(now - 5)), swarm(5));
            delivery.stalled(Stall::Silent, at(now));
            delivery.origin_failed(at(now));
        }
        assert_eq!(delivery.awaits(at(60)), Await::Failed);
    }
}
