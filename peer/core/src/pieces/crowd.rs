//! Reads in a crowd. When many nodes start the same image at once, all need the same piece at the same moment, and only seeds have
//! it. If each asked a seed, the start would take as long as one seed needs to serve them all. So a node that is no relay waits
//! briefly for one of its parents to get the piece.
//!
//! A node whose parents read something else waits in vain. It then stops waiting for a time that doubles.

use std::time::Duration;

use d7y_types::{Lane, Moment};

/// One task's waits for relays.
#[derive(Debug, Default)]
pub(crate) struct Crowd {
    /// By lane, the piece that has waited longest. Those behind it wait as long as it does.
    pub first: [Option<RelayWait>; Lane::Preheat as usize],
    pub rests_until: Moment,
    /// Waits in vain since the last one that succeeded.
    pub vain_waits: u32,
    /// The last piece that came from a seed or from another zone, and the time it took.
    pub direct_read: Option<(u32, Duration)>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct RelayWait {
    pub piece: u32,
    pub since: Moment,
    pub length: Duration,
}
