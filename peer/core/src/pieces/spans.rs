//! Pieces of a seekable layer that are wanted and that no parent holds.
//!
//! One peer of a cluster, the layer's *supplier*, reads their spans from the origin. Others tell it what they want, hear from its haves
//! that it has come, and fetch it as any piece: so a slow origin never looks like a parent that hangs. A peer whose readers wait in vain
//! reads for them itself, until its supplier brings something again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use d7y_concurrency::Meter;
use d7y_types::{Lane, Moment, Span};

use crate::pieces::blocks::Blocks;
use crate::pieces::unheld::Unheld;
use crate::plan::{Lease, Parent, ParentId, Plan};
use crate::policy::{
    ASK_AFTER, LONGEST_START, MOST_PAUSE, MOST_SILENCE, Policy, SPAN_BYTES, SPAN_TIME, SPANS_IDLE,
    TELL_AGAIN, UNANSWERED, UNHELD, doubling,
};

/// The peer that reads a layer's spans for the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Supplier {
    /// Somebody has all of the layer, or whoever is to read is not connected.
    #[default]
    Nobody,
    Myself,
    Parent(ParentId),
}

impl Supplier {
    /// The holder of the origin lease; without a scheduler the first seed that is connected.
    pub fn of(plan: &Plan, connected: impl Fn(&Parent) -> Option<ParentId>) -> Self {
        let other = match &plan.lease {
            Lease::Myself => return Self::Myself,
            _ if plan.ingest => return Self::Myself,
            Lease::Other(parent) => connected(parent),
            Lease::Nobody => plan.before_me().iter().find_map(connected),
        };
        other.map_or(Self::Nobody, Self::Parent)
    }
}

#[derive(Debug, Default)]
pub(crate) struct SpanState {
    blocks: Blocks,
    policy: Policy,
    pub supplier: Supplier,
    /// The least urgent lane for which this peer reads although it is not the supplier.
    alone: Option<Lane>,
    /// The last time that it began to, or began a read.
    active: Moment,
    /// This peer's place among all that give up on the same supplier.
    lot: u64,
    has_complained: bool,
    /// After the disk has not taken a piece: only this peer's own readers gain by a read.
    full: Option<Rest>,
    /// Pieces that the supplier has not heard of.
    untold: Vec<u32>,
    /// The last time that all of a lane was told.
    told: [Moment; Lane::COUNT],
    /// Since when readers have waited for each piece.
    waits: BTreeMap<u32, Moment>,
    /// The last time that something came which nobody held, and whether something has since.
    advanced: (Moment, bool),
    reading: BTreeSet<u32>,
    pub reads: [usize; Lane::COUNT],
    /// The last response came from object storage or a CDN.
    pub is_at_storage: bool,
    /// Of pieces that the origin did not give.
    rests: BTreeMap<u32, Rest>,
    /// Of all that no reader waits for, after any read that failed.
    bulk_rest: Option<Rest>,
    /// The end of the background lane's wait behind a trace.
    rest_begins: Moment,
    /// The rate of the origin's recent responses.
    pace: Meter,
}

#[derive(Debug, Clone, Copy)]
struct Rest {
    until: Moment,
    next: Duration,
}

impl Rest {
    fn after(before: Option<Self>, most: Duration, now: Moment) -> Self {
        let mut next = before.map_or(UNANSWERED, |rest| rest.next);
        Self { until: now + doubling(&mut next, most), next }
    }
}

impl SpanState {
    pub fn new(places: Vec<Span>, policy: Policy, lot: u64, now: Moment) -> Self {
        let (blocks, told, advanced) = (Blocks::new(places), [now; Lane::COUNT], (now, false));
        Self { blocks, policy, lot, active: now, told, advanced, ..Self::default() }
    }

    pub fn set_places(&mut self, places: Vec<Span>) {
        self.blocks = Blocks::new(places);
    }

    pub fn hold_rest(&mut self, now: Moment) {
        self.rest_begins = now + LONGEST_START;
    }

    pub fn release_rest(&mut self) {
        self.rest_begins = Moment::START;
    }

    pub fn is_rest_held(&self, now: Moment) -> bool {
        now < self.rest_begins
    }

    pub fn is_unheld(&mut self, pieces: impl IntoIterator<Item = u32>) {
        self.untold.extend(pieces);
    }

    pub fn set_supplier(&mut self, supplier: Supplier, unheld: &Unheld) {
        if std::mem::replace(&mut self.supplier, supplier) != supplier {
            (self.advanced.1, self.has_complained) = (true, false);
            self.is_unheld(unheld.all());
        }
    }

    pub fn arrived(&mut self, piece: u32) {
        self.rests.remove(&piece);
    }

    pub fn lacks_room(&mut self, now: Moment) {
        if !self.is_full(now) {
            self.full = Some(Rest::after(self.full, SPANS_IDLE, now));
        }
    }

    pub fn is_full(&self, now: Moment) -> bool {
        self.full.is_some_and(|rest| now < rest.until)
    }

    /// A parent has come by pieces.
    pub fn has_come(&mut self, to: ParentId) {
        if self.supplier == Supplier::Parent(to) {
            (self.advanced.1, self.alone) = (true, None);
        }
    }

    /// True when it is time to complain of the supplier, so that the lease moves. Reading alone comes later, and by lot.
    pub fn note_waits(&mut self, demanded: &BTreeSet<u32>, now: Moment) -> bool {
        if self.advanced.1 {
            self.advanced = (now, false);
        }
        self.waits.retain(|piece, _| demanded.contains(piece));
        for piece in demanded {
            self.waits.entry(*piece).or_insert(now);
        }
        let Some(waited) = self.waits.values().min().map(|since| now.since(*since)) else {
            self.has_complained = false;
            self.alone.take_if(|_| self.reading.is_empty() && now.since(self.active) >= SPANS_IDLE);
            return false;
        };
        let stalls = waited.min(now.since(self.advanced.0)).checked_sub(self.policy.supplier_stalls());
        if stalls
            .max(waited.checked_sub(self.policy.timeout))
            .is_some_and(|over| over >= self.policy.turn_among_many(self.lot) / 2)
        {
            self.alone.get_or_insert(Lane::Prefetch);
        }
        stalls.is_some() && !std::mem::replace(&mut self.has_complained, true)
    }

    /// True while what is unheld needs no other help.
    pub fn is_supplied(&self, now: Moment) -> bool {
        let is_recent = |since: &Moment| now.since(*since) < self.policy.ask_after();
        let is_coming = match self.waits.is_empty() {
            true => is_recent(&self.advanced.0),
            false => self.waits.values().all(is_recent),
        };
        self.rests.is_empty() && (is_coming || !self.reading.is_empty())
    }

    /// The pieces to tell the supplier of now, by lane. A word may be lost: the supplier had not opened the layer, or had no lease yet.
    pub fn take_untold(&mut self, unheld: &Unheld, now: Moment) -> [Vec<u32>; Lane::COUNT] {
        let untold = std::mem::take(&mut self.untold);
        Lane::ALL.map(|lane| {
            let told = &mut self.told[lane as usize];
            let again = if lane == Lane::Demand { ASK_AFTER / 4 } else { TELL_AGAIN };
            if now.since(*told) < again {
                return untold.iter().copied().filter(|piece| unheld.of(lane).contains(piece)).collect();
            }
            *told = now;
            unheld.in_order(lane).collect()
        })
    }

    /// True if the layer is to get a read however many others have. Its first read shows the class of its server, and later ones
    /// keep a slow registry from starving it.
    pub fn is_overdue(&self, now: Moment) -> bool {
        let is_new = self.pace.bytes_per_second() == 0.0;
        self.reading.is_empty() && (is_new || now.since(self.active) >= SPANS_IDLE)
    }

    /// True just after the supplier has changed, or anything has come.
    pub fn is_fresh(&self, now: Moment) -> bool {
        self.advanced.1 || now.since(self.advanced.0) < UNHELD
    }

    pub fn may_read(&self, lane: Lane) -> bool {
        self.supplier == Supplier::Myself || self.alone.is_some_and(|least| lane <= least)
    }

    /// Begins a read of the block with the first piece that is wanted in a lane. It takes only pieces that are `nowhere`.
    pub fn begin(
        &mut self,
        lane: Lane,
        unheld: &Unheld,
        nowhere: impl Fn(u32) -> bool,
        now: Moment,
    ) -> Option<(Span, Vec<u32>)> {
        let is_over = |rest: Option<&Rest>| rest.is_none_or(|rest| rest.until <= now);
        if !self.may_read(lane)
            || (lane > Lane::Demand && (!is_over(self.bulk_rest.as_ref()) || self.is_full(now)))
        {
            return None;
        }
        let is_free = |piece: &u32| !self.reading.contains(piece) && is_over(self.rests.get(piece));
        // One bad piece is not to stand before all others.
        let untried = unheld.in_order(lane).find(|piece| is_free(piece) && !self.rests.contains_key(piece));
        let first = untried.or_else(|| unheld.in_order(lane).find(is_free))?;
        let most_bytes = self.pace.bytes_in(SPAN_TIME).clamp(SPAN_BYTES.start, SPAN_BYTES.end);
        let is_wanted = |piece| unheld.of(lane).contains(&piece);
        let (span, pieces) =
            self.blocks.request(first, most_bytes, is_wanted, |piece| nowhere(piece) && is_free(&piece));
        self.reading.extend(&pieces);
        self.active = now;
        self.reads[lane as usize] += 1;
        Some((span, pieces))
    }

    /// Ends a read of pieces, of which the origin did not give the `failed` ones.
    pub fn end(&mut self, lane: Lane, pieces: &[u32], failed: &[u32], now: Moment) {
        self.reads[lane as usize] -= 1;
        for piece in pieces {
            self.reading.remove(piece);
            let before = self.rests.remove(piece);
            self.rests
                .extend(failed.contains(piece).then(|| (*piece, Rest::after(before, MOST_SILENCE, now))));
        }
        self.bulk_rest = (!failed.is_empty()).then(|| Rest::after(self.bulk_rest, MOST_PAUSE, now));
        self.advanced.1 |= failed.is_empty();
    }

    pub fn delivered(&mut self, bytes: u64, took: Duration) {
        self.pace.average(Meter::of(bytes, took), 8);
    }

    /// Somebody asks for it: what failed before is tried now.
    pub fn read_alone(&mut self, now: Moment) {
        (self.alone, self.active, self.bulk_rest) = (Some(Lane::Background), now, None);
    }
}
