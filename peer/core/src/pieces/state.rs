use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use d7y_types::{Lane, Moment, Role};

use crate::Bits;
use crate::pieces::bulk::Bulk;
use crate::pieces::crowd::Crowd;
use crate::pieces::import::Zone;
use crate::pieces::read_ahead::SequentialRuns;
use crate::pieces::spans::SpanState;
use crate::pieces::streams::Streams;
use crate::pieces::turn::Turn;
use crate::pieces::unheld::Unheld;
use crate::plan::ParentId;
use crate::policy::{
    BROKEN_PROMISES, CANDIDATES, DENIED_PART, GROUP_PIECE_BYTES, GROUP_PIECES, GROUPS_FROM_PIECES,
    MAX_EXPRESS_FILE_BYTES, MIN_WEIGHT_BYTES, MOST_LOOKS, ORDINARY_FRAME_BYTES,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PieceState {
    Absent,
    /// Waits in the queue of this lane.
    Wanted(Lane),
    /// Wanted, but no parent holds it: goes back to its lane when a holder appears.
    Unheld(Lane),
    InFlight,
    Present,
}

/// One task as the planner sees it.
#[derive(Debug, Default)]
pub(crate) struct Pieces {
    pub frame_bytes: Vec<u32>,
    pub pieces: Vec<PieceState>,
    missing: u32,
    /// The bytes of all pieces, and of the longest.
    sizes: (u64, u32),
    pub holders: BTreeMap<ParentId, Bits>,
    /// The number of parents that hold each piece, counting only nodes in this peer's zone: seeds hold all.
    copies: Vec<u16>,
    /// Those of the holders that are such nodes.
    nodes: BTreeSet<ParentId>,
    pub turn: Turn,
    pub crowd: Crowd,
    /// Present while the scheduler assigns parents by zone.
    pub zone: Option<Box<Zone>>,
    /// Since when a seed may have been asked for what nobody waits for.
    pub planned_since: Option<Moment>,
    /// Parents that the scheduler names now; others are for readers. Nothing when nobody has named any.
    pub named: Option<Vec<ParentId>>,
    /// The number of times that a parent claimed a piece and did not deliver it.
    broken: HashMap<(ParentId, u32), u8>,
    /// Of how many pieces that was so, by parent.
    pub denied: HashMap<ParentId, u32>,
    /// The pieces in state `Unheld`.
    pub unheld: Unheld,
    /// Of a seekable layer.
    pub spans: Option<Box<SpanState>>,
    /// Those that wait in a lane in which nobody waits for one of them.
    bulk: Bulk,
    /// While there are any, those are asked for in their order, and no others.
    pub streams: Streams,
    /// The planner's count of requests when a piece was last asked for. Times would tie within one round of planning.
    pub last_request: u64,
    /// The last time that a piece was asked for that was dealt to this peer.
    pub dealt_at: Option<Moment>,
    /// The number of nodes among the parents that the scheduler names.
    pub named_nodes: usize,
    /// The position at which the search for each parent's next such piece resumes.
    cursors: BTreeMap<ParentId, u32>,
    /// Differs from peer to peer, and with it the positions at which those searches begin. If all peers went from the front to the back,
    /// they would have nothing to trade.
    rotation: u64,
    runs: SequentialRuns,
}

impl Pieces {
    pub fn new(frame_bytes: Vec<u32>, present: &Bits, rotation: u64) -> Self {
        let state = |(n, bytes): (usize, &u32)| match *bytes == 0 || present.get(n as u32) {
            true => PieceState::Present,
            false => PieceState::Absent,
        };
        let pieces: Vec<_> = frame_bytes.iter().enumerate().map(state).collect();
        let missing = pieces.iter().filter(|state| **state != PieceState::Present).count() as u32;
        Self {
            missing,
            sizes: (
                frame_bytes.iter().copied().map(u64::from).sum(),
                frame_bytes.iter().copied().max().unwrap_or(0),
            ),
            frame_bytes,
            copies: vec![0; pieces.len()],
            bulk: Bulk::new(pieces.len() as u32),
            rotation,
            pieces,
            ..Self::default()
        }
    }

    pub fn len(&self) -> u32 {
        self.pieces.len() as u32
    }

    /// Sets the pieces that the parent holds, except those for which it is no longer believed.
    pub fn set_holder(&mut self, parent: ParentId, role: Role, mut bits: Bits) {
        let doubted =
            self.broken.iter().filter(|((by, _), times)| *by == parent && **times >= BROKEN_PROMISES);
        doubted.for_each(|((_, piece), _)| bits.clear(*piece));
        self.forget_copies(parent);
        if role == Role::Node && !self.is_far(parent) {
            self.nodes.insert(parent);
            bits.iter().for_each(|piece| self.copies[piece as usize] += 1);
        }
        self.holders.insert(parent, bits);
    }

    /// True for a parent in another zone.
    pub fn is_far(&self, parent: ParentId) -> bool {
        self.zone.as_ref().is_some_and(|zone| !zone.is_near(parent))
    }

    /// The number of nodes in this peer's zone that hold a piece, among its parents.
    pub fn copies(&self, piece: u32) -> usize {
        self.copies[piece as usize].into()
    }

    fn forget_copies(&mut self, parent: ParentId) {
        if self.nodes.remove(&parent)
            && let Some(bits) = self.holders.get(&parent)
        {
            bits.iter().for_each(|piece| self.copies[piece as usize] -= 1);
        }
    }

    /// Adds pieces that the parent holds; returns those for which it is believed.
    pub fn add_held(&mut self, parent: ParentId, pieces: impl IntoIterator<Item = u32>) -> Vec<u32> {
        let is_believed = |piece: &u32| *piece < self.len() && !self.is_disbelieved(parent, *piece);
        let pieces: Vec<u32> = pieces.into_iter().filter(is_believed).collect();
        let Some(bits) = self.holders.get_mut(&parent) else { return Vec::new() };
        self.spans.iter_mut().for_each(|spans| spans.has_come(parent));
        let is_node = self.nodes.contains(&parent);
        for piece in pieces.iter().copied() {
            self.copies[piece as usize] += u16::from(is_node && !bits.get(piece));
            bits.set(piece);
        }
        pieces
    }

    pub fn remove_holder(&mut self, parent: ParentId) {
        self.forget_copies(parent);
        self.holders.remove(&parent);
        self.cursors.remove(&parent);
        self.zone.iter_mut().for_each(|zone| zone.forget(parent));
        self.broken.retain(|(by, _), _| *by != parent);
        self.denied.remove(&parent);
    }

    /// The parent does not have a piece after all, or sent something else. True once that is so of a quarter of the task, or of a
    /// piece that it has promised anew: it is no holder of the task, whatever it says elsewhere.
    pub fn broke_promise(&mut self, parent: ParentId, piece: u32) -> bool {
        let quarter = self.len().div_ceil(DENIED_PART);
        let mut is_none = false;
        if let Some(bits) = self.holders.get_mut(&parent).filter(|bits| bits.get(piece)) {
            bits.clear(piece);
            let denied = self.denied.entry(parent).or_default();
            *denied += 1;
            is_none = *denied == quarter;
            self.copies[piece as usize] -= u16::from(self.nodes.contains(&parent));
            let times = self.broken.entry((parent, piece)).or_default();
            *times = times.saturating_add(1);
            is_none |= *times == BROKEN_PROMISES;
        }
        is_none
    }

    pub fn is_disbelieved(&self, parent: ParentId, piece: u32) -> bool {
        self.broken.get(&(parent, piece)).is_some_and(|times| *times >= BROKEN_PROMISES)
    }

    pub fn is_small(&self) -> bool {
        self.sizes.0 <= MAX_EXPRESS_FILE_BYTES
    }

    pub fn longest_piece_bytes(&self) -> u64 {
        u64::from(self.sizes.1).max(MIN_WEIGHT_BYTES)
    }

    /// The bytes that a piece takes of a parent's window.
    pub fn weight(&self, piece: u32) -> u64 {
        u64::from(self.frame_bytes[piece as usize]).max(MIN_WEIGHT_BYTES)
    }

    /// The position at which the search in a parent's pieces begins. The step has no common divisor with the number of pieces, so each
    /// parent has a position of its own.
    fn first_position(&self, parent: ParentId) -> u32 {
        fn divisor(one: u64, other: u64) -> u64 {
            if other == 0 { one } else { divisor(other, one % other) }
        }
        let len = u64::from(self.len().max(1));
        let step = ((self.rotation >> 32) % len..).find(|step| divisor(*step, len) == 1).unwrap_or(1);
        ((self.rotation % len + u64::from(parent.0) * step) % len) as u32
    }

    pub fn is_complete(&self) -> bool {
        self.missing == 0
    }

    /// Notes that a piece came; false when there is no such piece.
    pub fn arrived(&mut self, piece: u32) -> bool {
        if piece >= self.len() {
            return false;
        }
        self.spans.iter_mut().for_each(|spans| spans.arrived(piece));
        if self.replace(piece, PieceState::Present) != PieceState::Present {
            self.missing -= 1;
        }
        true
    }

    /// Notes that a piece went; zeros stay.
    pub fn gone(&mut self, piece: u32) {
        let fetched = self.frame_bytes.get(piece as usize).is_some_and(|bytes| *bytes > 0);
        if fetched && self.replace(piece, PieceState::Absent) == PieceState::Present {
            self.missing += 1;
        }
    }

    /// Marks a piece as wanted; true when it is to be queued in that lane.
    pub fn want(&mut self, piece: u32, lane: Lane) -> bool {
        match self.pieces.get(piece as usize) {
            Some(PieceState::Absent) => {}
            Some(PieceState::Wanted(current) | PieceState::Unheld(current)) if lane < *current => {}
            _ => return false,
        }
        self.replace(piece, PieceState::Wanted(lane));
        true
    }

    /// The pieces around a read that are worth fetching with it on a fast link. Only parents are asked for them, never the origin.
    pub fn group_of(&self, read: &Range<u32>) -> Range<u32> {
        let group =
            read.start - read.start % GROUP_PIECES..read.end.next_multiple_of(GROUP_PIECES).min(self.len());
        let is_cheap = |piece| self.weight(piece) <= GROUP_PIECE_BYTES && !self.is_nowhere(piece);
        let is_large_layer = self.len() >= GROUPS_FROM_PIECES;
        if is_large_layer && group.clone().all(is_cheap) { group } else { read.clone() }
    }

    /// Notes a read and returns the pieces that a sequential reader will want next, at least up to `least_end`.
    pub fn read_ahead(&mut self, read: &Range<u32>, least_end: u32) -> Range<u32> {
        let count = self.runs.take_next(read.start);
        let mut ahead = read.end..read.end.saturating_add(count).max(least_end).min(self.len());
        if self.spans.is_some() {
            let mut left = Some(u64::from(count) * ORDINARY_FRAME_BYTES);
            let is_too_far = |piece: &u32| {
                left = left.and_then(|left| left.checked_sub(self.weight(*piece)));
                left.is_none()
            };
            ahead.end = ahead.clone().find(is_too_far).unwrap_or(ahead.end);
        }
        self.runs.put(ahead.clone(), count);
        ahead
    }

    pub fn waits_in(&self, piece: u32, lane: Lane) -> bool {
        self.pieces.get(piece as usize) == Some(&PieceState::Wanted(lane))
    }

    /// Nobody waits for a piece any more; true when it is to be queued in the background instead.
    pub fn demote(&mut self, piece: u32) -> bool {
        match self.pieces.get(piece as usize) {
            Some(PieceState::Wanted(lane)) if *lane < Lane::Background => {
                self.replace(piece, PieceState::Wanted(Lane::Background));
                true
            }
            Some(PieceState::Unheld(_)) => {
                self.set_aside(piece, Lane::Background);
                false
            }
            _ => false,
        }
    }

    /// Takes a piece out of the queues until a holder appears.
    pub fn set_aside(&mut self, piece: u32, lane: Lane) {
        self.replace(piece, PieceState::Unheld(lane));
        self.unheld.insert(piece, lane);
        self.spans.iter_mut().for_each(|spans| spans.is_unheld([piece]));
    }

    /// Puts a piece back when it was set aside; returns the lane to queue it in.
    pub fn take_back(&mut self, piece: u32) -> Option<Lane> {
        let PieceState::Unheld(lane) = *self.pieces.get(piece as usize)? else { return None };
        self.replace(piece, PieceState::Wanted(lane));
        Some(lane)
    }

    /// Pieces that were set aside and that `holder` has.
    pub fn unheld_of(&self, holder: ParentId) -> Vec<u32> {
        let Some(bits) = self.holders.get(&holder) else { return Vec::new() };
        self.unheld.all().filter(|piece| bits.get(*piece)).collect()
    }

    pub fn is_unheld(&self, piece: u32) -> bool {
        matches!(self.pieces.get(piece as usize), Some(PieceState::Unheld(_)))
    }

    /// True when a piece is neither here nor with any parent.
    pub fn is_nowhere(&self, piece: u32) -> bool {
        self.pieces.get(piece as usize) != Some(&PieceState::Present) && !self.is_held(piece)
    }

    /// True while a node that the scheduler names has not said what it holds.
    pub fn awaits_nodes(&self) -> bool {
        self.nodes.len() < self.named_nodes
    }

    pub fn has_bulk(&self) -> bool {
        !self.bulk.is_empty()
    }

    /// True when no node among the parents holds the piece.
    pub fn is_new(&self, piece: u32) -> bool {
        // Other peers name pieces, too, and may have another table.
        self.copies.get(piece as usize).is_none_or(|copies| *copies == 0)
    }

    pub fn holders_of(&self, piece: u32) -> Vec<ParentId> {
        self.holders.iter().filter(|(_, bits)| bits.get(piece)).map(|(id, _)| *id).collect()
    }

    /// True when any parent holds the piece.
    pub fn is_held(&self, piece: u32) -> bool {
        !self.is_new(piece) || self.holders.values().any(|bits| bits.get(piece))
    }

    /// Moves downloads past what is here, and past what would hold them up for good: a reader that waits brings them back.
    pub fn advance_streams(&mut self) {
        let mut streams = std::mem::take(&mut self.streams);
        streams.advance(|piece, lowest| match self.pieces[piece as usize] {
            PieceState::InFlight => true,
            PieceState::Wanted(lane) => lane <= lowest && (self.holders.is_empty() || self.is_held(piece)),
            _ => false,
        });
        self.streams = streams;
    }

    /// The rarest of the next pieces that a parent holds and that wait in this lane: what many hold can be had later. For downloads
    /// the first.
    pub fn next_of(
        &mut self,
        parent: ParentId,
        lane: Lane,
        fits: impl Fn(&Self, u32) -> bool,
    ) -> Option<u32> {
        let bits = self.holders.get(&parent)?;
        if self.streams.orders(lane) {
            let is_open = |piece: &u32| bits.get(*piece) && self.waits_in(*piece, lane) && fits(self, *piece);
            return self.streams.windows().find(is_open);
        }
        let start = self.cursors.get(&parent).copied().unwrap_or_else(|| self.first_position(parent));
        let (mut rarest, mut found, mut looks, mut next) = (None, 0, 0, start);
        for range in self.bulk.around(start) {
            (next, looks) = (range.start, looks + 1);
            while found < CANDIDATES
                && looks < MOST_LOOKS
                && let Some(piece) = self.bulk.next_held(bits, next..range.end)
            {
                looks += 1;
                next = piece + 1;
                if self.waits_in(piece, lane) && fits(self, piece) {
                    found += 1;
                    rarest =
                        rarest.filter(|rarest| self.copies(*rarest) <= self.copies(piece)).or(Some(piece));
                }
            }
            if found >= CANDIDATES || looks >= MOST_LOOKS {
                break;
            }
            next = range.end;
        }
        self.cursors.insert(parent, next);
        rarest
    }

    /// The only way in which a piece changes its state.
    pub fn replace(&mut self, piece: u32, state: PieceState) -> PieceState {
        let before = std::mem::replace(&mut self.pieces[piece as usize], state);
        if let PieceState::Unheld(lane) = before {
            self.unheld.remove(piece, lane);
        }
        let is_bulk = |state| matches!(state, PieceState::Wanted(Lane::Preheat | Lane::Background));
        match (is_bulk(before), is_bulk(state)) {
            (false, true) => self.bulk.set(piece),
            (true, false) => self.bulk.clear(piece),
            _ => {}
        }
        before
    }
}
