//! The rules by which reads wait for relays. [`crate::pieces::crowd`] gives the reason.

use std::time::Duration;

use d7y_types::{Lane, Moment};

use crate::pieces::crowd::RelayWait;
use crate::pieces::state::Pieces;
use crate::pieces::turn::Turn;
use crate::policy::{CROWD_RESTS, CROWD_WAIT};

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
        let length = self
            .crowd
            .direct_read
            .map_or(CROWD_WAIT.start, |(_, took)| (took * 2).clamp(CROWD_WAIT.start, CROWD_WAIT.end));
        let goes_on = |wait: &RelayWait| self.waits_in(wait.piece, lane) && self.is_new(wait.piece);
        let wait = first.filter(goes_on).unwrap_or(RelayWait { piece, since: now, length });
        if now < wait.since + wait.length {
            self.crowd.first[lane as usize] = Some(wait);
            return Some(wait.since + wait.length);
        }
        let factor = CROWD_RESTS.start.saturating_mul(2_u32.saturating_pow(self.crowd.vain_waits));
        self.crowd.rests_until = now + wait.length * factor.min(CROWD_RESTS.end);
        self.crowd.vain_waits += 1;
        self.crowd.first = Default::default();
        None
    }
}
