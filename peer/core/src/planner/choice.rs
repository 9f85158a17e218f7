//! The choice of the parent that a piece is requested from.

use std::collections::BTreeMap;

use d7y_types::{Lane, Moment};

use crate::pieces::parent::{Parent, Window};
use crate::pieces::state::Pieces;
use crate::plan::ParentId;
use crate::policy::FAR_COST;

/// The inputs to the choice of a parent, apart from the holders of the piece.
#[derive(Clone, Copy)]
pub(super) struct Terms {
    pub lane: Lane,
    pub window: Window,
    /// The rate of a parent that has shown none, in bytes per second.
    pub guess: f64,
    pub now: Moment,
}

pub(super) enum Choice {
    Parent(ParentId),
    NoWindow(ParentId),
    NoHolder,
}

/// The holder with the shortest estimated queue. When its window is full the piece waits for it: another holder would
/// take longer still.
pub(super) fn choose(
    parents: &BTreeMap<ParentId, Parent>,
    state: &Pieces,
    piece: u32,
    Terms { lane, window, guess, now }: Terms,
) -> Choice {
    let bytes = state.weight(piece);
    let mut best: Option<((bool, f64), ParentId, bool)> = None;
    for (id, bits) in &state.holders {
        let Some(parent) = parents.get(id).filter(|_| bits.get(piece)) else { continue };
        let is_left = lane < Lane::Preheat && parent.has_stalled(now);
        let distance = if state.is_far(*id) { FAR_COST[lane as usize] } else { 1.0 };
        let cost = (is_left, parent.cost(lane, bytes, guess) * distance);
        if best.is_none_or(|(least, at, _)| (cost, *id) < (least, at)) {
            best = Some((cost, *id, parent.has_room(lane, bytes, window)));
        }
    }
    match best {
        Some((_, parent, true)) => Choice::Parent(parent),
        Some((_, parent, false)) => Choice::NoWindow(parent),
        None => Choice::NoHolder,
    }
}
