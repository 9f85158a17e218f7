//! The reads of a mounted file that go past the swarm, and the urgency of its rest.
//!
//! A file that is new to the cluster comes from its beginning on. A reader who wants a footer, or one tensor, gets that from the origin at
//! once. One who goes on so wants most of the file, on every node, and waits as he would for a download.

use std::time::Duration;

use crate::policy::{DETOUR_AFTER, DETOUR_BYTES, MOUNTED_READ_DEADLINE, MOUNTED_READ_LIMIT, WANTS_ALL_BYTES};

/// Of one file on one node.
#[derive(Debug, Default)]
pub struct Detours {
    /// From the origin, while the swarm was at work.
    bytes: u64,
    read: u64,
}

/// The reasons for which the peer has not given a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Miss {
    /// The file is on its way.
    Later,
    /// No sign of life, no room, or no word of the origin.
    Silent,
    /// Its origin has refused it to the peer.
    Refused,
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

    pub fn after(&mut self, miss: Miss, bytes: u64, waited: Duration) -> Detour {
        if miss == Miss::Later && waited < DETOUR_AFTER {
            if self.bytes + bytes > DETOUR_BYTES {
                return Detour::Wait;
            }
            self.bytes += bytes;
        }
        Detour::Origin
    }

    /// The origin has failed too; false when the read is to fail.
    pub fn goes_on(&mut self, miss: Miss, waited: Duration) -> bool {
        // It may give no ranges.
        self.bytes = DETOUR_BYTES;
        match miss {
            Miss::Later => waited < MOUNTED_READ_LIMIT,
            Miss::Silent => waited < MOUNTED_READ_DEADLINE,
            Miss::Refused => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_who_jumps_about_costs_the_origin_little_and_no_read_waits_for_ever() {
        let (mut detours, now) = (Detours::default(), Duration::ZERO);
        assert_eq!(
            (0..1000).filter(|_| detours.after(Miss::Later, 1 << 20, now) == Detour::Origin).count(),
            16
        );
        assert_eq!(detours.after(Miss::Later, 1, DETOUR_AFTER), Detour::Origin);
        assert_eq!(detours.after(Miss::Silent, 1, now), Detour::Origin);
        for (waited, expected) in [
            (now, [true, true, false]),
            (MOUNTED_READ_DEADLINE, [true, false, false]),
            (MOUNTED_READ_LIMIT, [false; 3]),
        ] {
            assert_eq!(
                [Miss::Later, Miss::Silent, Miss::Refused].map(|miss| detours.goes_on(miss, waited)),
                expected
            );
        }
    }
}
