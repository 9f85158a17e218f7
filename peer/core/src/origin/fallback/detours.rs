//! The reads of a mounted file that go past the swarm, and the urgency of its rest.
//!
//! A file that is new to the cluster comes from its beginning on. A reader who wants a footer, or one tensor, gets that from the origin at
//! once. One who goes on so, or jumps about, wants most of the file, on every node, and waits as he would for a download.

use std::time::Duration;

use d7y_types::ByteRange;

use super::Stall;
use crate::policy::{
    DETOUR_AFTER, DETOUR_BYTES, DETOUR_GRACE, DETOUR_PLACES, DETOUR_STEP_BYTES, MOUNTED_READ_DEADLINE,
    MOUNTED_READ_LIMIT, WANTS_ALL_BYTES,
};

/// Of one file on one node.
#[derive(Debug, Default)]
pub struct Detours {
    /// From the origin, while the swarm was at work.
    bytes: u64,
    /// The last offset of each stretch that they were read in.
    places: Vec<u64>,
    read: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detour {
    Wait,
    Origin,
}

impl Detours {
    pub fn has_read(&mut self, bytes: u64) {
        self.read = self.read.saturating_add(bytes);
    }

    /// True once the rest is to be traded for as a download is. Before, it comes only while nobody reads.
    pub fn wants_all(&self) -> bool {
        self.read >= WANTS_ALL_BYTES
    }

    pub fn after(&mut self, miss: Stall, range: ByteRange, waited: Duration) -> Detour {
        // A read cannot wait without end, so it gets a little even at a limit.
        if matches!(miss, Stall::AtWork | Stall::Limited) && waited < DETOUR_AFTER {
            if self.places.len() <= DETOUR_PLACES {
                self.places.retain(|place| place.abs_diff(range.offset) > DETOUR_STEP_BYTES);
                self.places.push(range.offset);
            }
            let wants_most =
                (self.places.len() > DETOUR_PLACES && self.bytes >= DETOUR_STEP_BYTES) || self.wants_all();
            if self.bytes + range.length > DETOUR_BYTES || (wants_most && waited < DETOUR_GRACE) {
                return Detour::Wait;
            }
            self.bytes += range.length;
        }
        Detour::Origin
    }

    /// The origin has failed too; false when the read is to fail.
    pub fn goes_on(&mut self, miss: Stall, waited: Duration) -> bool {
        // It may give no ranges.
        self.bytes = DETOUR_BYTES;
        match miss {
            Stall::AtWork | Stall::Limited => waited < MOUNTED_READ_LIMIT,
            Stall::Silent => waited < MOUNTED_READ_DEADLINE,
            Stall::Refused => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_who_jumps_about_costs_the_origin_little_and_no_read_waits_for_ever() {
        let now = Duration::ZERO;
        let mib = |number: u64| ByteRange::new(number << 20, 1 << 20);
        // One tensor; tensors by their names; the same by a reader who has begun with the first ones.
        for (step, read, expected) in [(1, 0, 16), (50, 0, 2), (1, WANTS_ALL_BYTES, 0)] {
            let mut detours = Detours::default();
            detours.has_read(read);
            assert_eq!(
                (100..1000)
                    .filter(|n| detours.after(Stall::AtWork, mib(n * step), now) == Detour::Origin)
                    .count(),
                expected
            );
        }
        // An archive's members; and the rest of the allowance, where waiting has not helped.
        let mut detours = Detours::default();
        assert!(
            (1..9)
                .all(|n| detours.after(Stall::AtWork, ByteRange::new(n << 30, 128 << 10), now)
                    == Detour::Origin)
        );
        assert_eq!(
            (0..99)
                .filter(|n| detours.after(Stall::AtWork, mib(n * 50), DETOUR_GRACE) == Detour::Origin)
                .count(),
            15
        );
        assert_eq!(detours.after(Stall::AtWork, mib(0), DETOUR_AFTER), Detour::Origin);
        assert_eq!(detours.after(Stall::Silent, mib(0), now), Detour::Origin);
        for (waited, expected) in [
            (now, [true, true, false]),
            (MOUNTED_READ_DEADLINE, [true, false, false]),
            (MOUNTED_READ_LIMIT, [false; 3]),
        ] {
            assert_eq!(
                [Stall::AtWork, Stall::Silent, Stall::Refused].map(|miss| detours.goes_on(miss, waited)),
                expected
            );
        }
    }
}
