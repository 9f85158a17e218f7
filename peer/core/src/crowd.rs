//! Reads in a crowd. When many nodes start the same image at once, all need the same piece at the same moment, and only seeds have
//! it. If each asked a seed, the start would take as long as one seed needs to serve them all. So a node that is no relay waits
//! briefly for one of its parents to get the piece.
//!
//! A node whose parents read something else waits in vain. It then stops waiting for a time that doubles.

use std::ops::Range;
use std::time::Duration;

use d7y_types::{Lane, Moment};

use crate::pieces::Pieces;
use crate::turn::Turn;

/// A wait lasts twice as long as the last read from a seed took, within these limits. The least covers a few hops from a relay.
pub(crate) const WAIT: Range<Duration> = Duration::from_millis(50)..Duration::from_secs(2);
/// After a wait in vain, reads go to the seed for this many times its length, so that waiting costs a lone reader little.
pub(crate) const REST: u32 = 5;
/// The limit of the factor by which further waits in vain lengthen that time.
const MOST_DOUBLED: u32 = 32;

/// One task's waits for relays.
#[derive(Debug, Default)]
pub(crate) struct Crowd {
    /// By lane, the piece that has waited longest. Those behind it wait as long as it does.
    first: [Option<Wait>; Lane::Preheat as usize],
    rests_until: Moment,
    /// Waits in vain since the last one that succeeded.
    vain_waits: u32,
    /// The last piece that came from a seed or from another zone, and the time it took.
    direct_read: Option<(u32, Duration)>,
}

#[derive(Debug, Clone, Copy)]
struct Wait {
    piece: u32,
    since: Moment,
    length: Duration,
}

impl Pieces {
    /// A piece has come from a seed or from another zone. If a node has it or the one before it, others read the same, and waiting is worth another try.
    pub fn note_direct_read(&mut self, piece: u32, took: Duration) {
        let before = self.crowd.direct_read.replace((piece, took));
        if !self.is_new(piece) || before.is_some_and(|(piece, _)| !self.is_new(piece)) {
            (self.crowd.rests_until, self.crowd.vain_waits) = (Moment::START, 0);
        }
    }

    /// The time until which a piece that readers need is not requested from a seed or from another zone.
    pub fn waits_for_relays(&mut self, piece: u32, lane: Lane, now: Moment) -> Option<Moment> {
        let is_importer = self.zone.as_ref().is_some_and(|zone| zone.import.is_some());
        if self.turn != Turn::Last || is_importer || !self.is_new(piece) || now < self.crowd.rests_until {
            return None;
        }
        let first = *self.crowd.first.get(lane as usize)?;
        if first.is_some_and(|wait| !self.is_new(wait.piece)) {
            self.crowd.vain_waits = 0;
        }
        let length =
            self.crowd.direct_read.map_or(WAIT.start, |(_, took)| (took * 2).clamp(WAIT.start, WAIT.end));
        let goes_on = |wait: &Wait| self.waits_in(wait.piece, lane) && self.is_new(wait.piece);
        let wait = first.filter(goes_on).unwrap_or(Wait { piece, since: now, length });
        if now < wait.since + wait.length {
            self.crowd.first[lane as usize] = Some(wait);
            return Some(wait.since + wait.length);
        }
        let factor = 2_u32.saturating_pow(self.crowd.vain_waits).min(MOST_DOUBLED);
        self.crowd.rests_until = now + wait.length * REST * factor;
        self.crowd.vain_waits += 1;
        self.crowd.first = Default::default();
        None
    }
}
