//! One task: who holds it, who wants it, and who holds its origin lease.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use d7y_types::{Role, Sha256Digest};

use crate::choice::{Link, RELAYS};
use crate::event::{HoldState, IndexState, PeerInfo};
use crate::handover::{Handover, Heir, Offer};
use crate::holders::{Class, Holders};
use crate::peers::{Peer, Peers, Slot};
use crate::topology::{Location, ZoneId};
use crate::zoned::{Part, Zoned};
use crate::{FAILURE_MEMORY, LEASE_CLAIM, MAX_FAILED_PER_TASK, MAX_FORMER_HOLDERS, PASSED_OVER_FIRST};

/// A peer that wants the task, and what it was told last.
#[derive(Debug, Default)]
pub(crate) struct Opener {
    /// Order of asking.
    pub turn: u64,
    pub links: Vec<Link>,
    /// How often its parents have been chosen.
    pub rounds: u64,
    pub told: Option<Told>,
    pub seat: Option<Box<Seat>>,
}

/// An opener's part in its zone.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Seat {
    pub zone: ZoneId,
    /// Empty unless the opener is one of them.
    pub importers: Vec<Slot>,
    pub place: Option<usize>,
}

/// The part of an assignment that is the same for all openers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Told {
    pub index: IndexState,
    pub complete: bool,
    pub holder: Option<Slot>,
    pub former: Option<Slot>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Grant {
    holder: Slot,
    at: Duration,
}

/// A peer that could not read the task from its origin.
#[derive(Debug, Clone, Copy)]
struct Failure {
    slot: Slot,
    at: Duration,
    /// How long it is passed over.
    pause: Duration,
}

impl Failure {
    fn is_over(&self, now: Duration) -> bool {
        now >= self.at + self.pause
    }
}

/// An opener got nothing from a peer that holds or reads the task.
#[derive(Debug, Clone, Copy)]
struct Complaint {
    by: Slot,
    about: Slot,
    at: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct Task {
    pub holders: Holders,
    /// The holders that are in quarantine. Their word says that there is an index, and ends no lease.
    pub suspects: Holders,
    pub openers: BTreeMap<Slot, Opener>,
    /// Openers that fetch from seeds what no opener has, and pass it on: at most [`RELAYS`].
    pub relays: Vec<Slot>,
    /// Peers that openers may have been given, and are given no more, oldest first: a liar is not to leave before it is reported.
    pub former_holders: VecDeque<Arc<PeerInfo>>,
    /// Holders and openers by zone, from the first assignment in a cluster with zones.
    pub zoned: Option<Box<Zoned>>,
    grant: Option<Grant>,
    handover: Option<Handover>,
    /// The last one of each peer, oldest first.
    failed: Vec<Failure>,
    /// Those that nobody has confirmed, oldest first.
    complaints: Vec<Complaint>,
    /// What peers hold that are passed over because others complained.
    aside: Vec<(Slot, Class)>,
    lap: Lap,
}

/// A round over the openers that may take several ticks; a change in the middle makes it one full round longer.
#[derive(Debug, Default)]
struct Lap {
    last: Option<Slot>,
    remaining: usize,
}

/// What a lease decision depends on beside the task.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    pub now: Duration,
    /// Nodes get leases only from this time on.
    pub settled_at: Duration,
}

impl Task {
    /// Records what a peer says of itself; true when openers should hear of it.
    pub fn report(&mut self, slot: Slot, state: HoldState, peers: &Peers, now: Duration) -> bool {
        let class = peers.get(slot).and_then(|peer| Class::of(state, peer.info.role));
        if let Some(at) = self.aside.iter().position(|(aside, _)| *aside == slot) {
            match class {
                Some(class) => self.aside[at].1 = class,
                None => drop(self.aside.remove(at)),
            }
            return false;
        }
        if matches!(state, HoldState::Partial | HoldState::Complete) {
            self.failed.retain(|failure| failure.slot != slot);
        }
        let changed = self.place(slot, class, peers);
        if state != HoldState::Failed {
            return changed;
        }
        self.fail(slot, now, PASSED_OVER_FIRST);
        true
    }

    /// A peer is about to be a holder no more.
    pub fn note_former(&mut self, slot: Slot, info: &Arc<PeerInfo>) {
        if self.openers.is_empty() || self.class(slot).is_none() || self.former_holders.contains(info) {
            return;
        }
        if self.former_holders.len() >= MAX_FORMER_HOLDERS {
            self.former_holders.pop_front();
        }
        self.former_holders.push_back(info.clone());
    }

    /// Sorts a peer anew whose quarantine has begun or ended.
    pub fn reconsider(&mut self, slot: Slot, peers: &Peers) {
        self.place(slot, self.class(slot), peers);
    }

    /// True when a peer says that it has the index.
    pub fn is_held_by(&self, slot: Slot) -> bool {
        self.class(slot).is_some_and(|class| class != Class::Ingesting)
    }

    /// An opener got nothing from a peer that should have the task or read it. It takes a second one who says so, unless one
    /// `is_enough`. Returns those who are believed when the peer is passed over from now on, else nobody.
    pub fn complain(&mut self, by: Slot, about: Slot, is_enough: bool, now: Duration) -> Vec<Slot> {
        if self.is_passed_over(about, now) {
            return Vec::new();
        }
        let is_recent = |complaint: &Complaint| now < complaint.at + FAILURE_MEMORY;
        self.complaints.retain(is_recent);
        let of_it = self.complaints.iter().filter(|complaint| complaint.about == about);
        let other = of_it.map(|complaint| complaint.by).find(|other| *other != by);
        let is_believed = is_enough || other.is_some();
        self.complaints.retain(|complaint| complaint.about != about);
        if !is_believed {
            if self.complaints.len() >= MAX_FAILED_PER_TASK {
                self.complaints.remove(0);
            }
            self.complaints.push(Complaint { by, about, at: now });
            return Vec::new();
        }
        self.aside.extend(self.class(about).map(|class| (about, class)));
        self.holders.set(about, None);
        self.suspects.set(about, None);
        self.note_part(about, None);
        self.fail(about, now, FAILURE_MEMORY);
        other.into_iter().chain([by]).collect()
    }

    /// True when openers should hear of it.
    pub fn forget(&mut self, slot: Slot) -> bool {
        // In its next session it would be its own second witness.
        self.complaints.retain(|complaint| complaint.by != slot);
        self.aside.retain(|(aside, _)| *aside != slot);
        self.failed.retain(|failure| failure.slot != slot);
        self.holders.set(slot, None) | self.suspects.set(slot, None) | self.note_part(slot, None)
    }

    /// Builds [`Self::zoned`] unless it exists.
    pub fn sort_by_zone(&mut self, peers: &Peers) {
        if self.zoned.is_some() {
            return;
        }
        self.zoned = Some(Box::default());
        let mut slots: Vec<Slot> = self.holders.iter().map(|(slot, _)| slot).collect();
        slots.sort_unstable();
        slots.extend(self.openers.keys());
        for slot in slots {
            self.note_part(slot, Some(peers.topology.location(slot)));
        }
    }

    /// Updates [`Self::zoned`] after a change of a peer. Without a location the last one stays. True when a zone's relays or
    /// importers have changed.
    pub fn note_part(&mut self, slot: Slot, location: Option<Location>) -> bool {
        let Some(zoned) = &mut self.zoned else { return false };
        let part = Part { class: self.holders.class(slot), is_open: self.openers.contains_key(&slot) };
        location.or_else(|| zoned.location(slot)).is_some_and(|location| zoned.set(slot, location, part))
    }

    pub fn state(&self) -> Told {
        let complete = self.holders.any_complete();
        let holder = self.lease_holder();
        let is_idle = |from: &Slot| holder != Some(*from) && self.holders.class(*from).is_none();
        let former = self.handover.map(|handover| handover.from).filter(is_idle);
        Told { index: self.index(), complete, holder, former }
    }

    pub fn is_idle(&self) -> bool {
        let is_unheld = self.holders.is_empty() && self.suspects.is_empty();
        self.openers.is_empty() && is_unheld && self.failed.is_empty()
    }

    pub fn lease_holder(&self) -> Option<Slot> {
        self.grant.map(|grant| grant.holder)
    }

    fn index(&self) -> IndexState {
        if self.holders.any_index() || self.suspects.any_index() {
            IndexState::Known
        } else {
            IndexState::Absent
        }
    }

    fn class(&self, slot: Slot) -> Option<Class> {
        self.holders.class(slot).or_else(|| self.suspects.class(slot))
    }

    /// True when something changed.
    fn place(&mut self, slot: Slot, class: Option<Class>, peers: &Peers) -> bool {
        let (trusted, suspect) = if peers.is_quarantined(slot) { (None, class) } else { (class, None) };
        let has_changed = self.holders.set(slot, trusted) | self.suspects.set(slot, suspect);
        if has_changed && self.zoned.is_some() {
            self.note_part(slot, Some(peers.topology.location(slot)));
        }
        has_changed
    }

    /// A peer in quarantine reads for nobody but itself.
    fn is_able(&self, slot: Slot, peers: &Peers, now: Duration) -> bool {
        let is_barred = peers.is_quarantined(slot) && self.openers.keys().any(|opener| *opener != slot);
        !is_barred && !self.is_passed_over(slot, now)
    }

    fn fail(&mut self, slot: Slot, now: Duration, first: Duration) {
        let earlier = self.failed.iter().position(|failure| failure.slot == slot);
        let earlier = earlier.map(|at| self.failed.remove(at));
        let pause = earlier.map_or(first, |failure| (failure.pause * 2).max(first).min(FAILURE_MEMORY));
        if self.failed.len() >= MAX_FAILED_PER_TASK {
            self.failed.remove(0);
        }
        self.failed.push(Failure { slot, at: now, pause });
    }

    fn is_passed_over(&self, slot: Slot, now: Duration) -> bool {
        self.failed.iter().any(|failure| failure.slot == slot && !failure.is_over(now))
    }

    fn ingests(&self, slot: Slot) -> bool {
        self.class(slot) == Some(Class::Ingesting)
    }

    /// Keeps, moves, grants or ends the lease. Idempotent at one moment.
    pub fn renew_lease(&mut self, task: &Sha256Digest, peers: &Peers, moment: Moment) {
        for (slot, class) in std::mem::take(&mut self.aside) {
            match self.is_passed_over(slot, moment.now) {
                true => self.aside.push((slot, class)),
                false => drop(self.place(slot, Some(class), peers)),
            }
        }
        self.failed.retain(|failure| moment.now < failure.at + failure.pause + FAILURE_MEMORY);
        let before = self.lease_holder();
        if let Some(idle) = self.unclaimed_grant().filter(|grant| moment.now >= grant.at + LEASE_CLAIM) {
            self.fail(idle.holder, moment.now, PASSED_OVER_FIRST);
        }
        let after = match self.holders.any_complete() || self.openers.is_empty() {
            true => None,
            false => before
                .filter(|holder| self.may_keep(*holder, peers, moment.now))
                .or_else(|| self.successor(task, peers, moment)),
        };
        if before != after {
            self.grant = after.map(|holder| Grant { holder, at: moment.now });
        }
        self.handover.take_if(|_| after.is_none());
    }

    /// Takes the holder's offer, if somebody else may do better.
    pub fn hand_over(&mut self, offer: Offer, task: &Sha256Digest, peers: &Peers, now: Duration) {
        if self.lease_holder() != Some(offer.from) || self.index() == IndexState::Known {
            return;
        }
        let is_able = |slot: &Slot| {
            *slot != offer.from && peers.get(*slot).is_some() && self.is_able(*slot, peers, now)
        };
        let is_unhealthy = |slot: &Slot| {
            peers.get(*slot).is_some_and(|peer| peers.seed_health.is_unhealthy(&peer.info.id, now))
        };
        let is_node = |slot: &Slot| peers.get(*slot).is_some_and(|peer| peer.info.role == Role::Node);
        let seed = first_seed(task, peers, |slot| is_able(slot) && !is_unhealthy(slot));
        let node = || self.first_opener(|slot| is_able(slot) && is_node(slot));
        let Some(next) = Handover::after(self.handover, offer, seed, node, is_able) else { return };
        self.place(offer.from, None, peers);
        (self.grant, self.handover) = (Some(Grant { holder: next.to, at: now }), Some(next));
    }

    /// The peer from which this seed has the lease, and which is to blame if this one makes the index.
    pub fn outdone_by(&self, slot: Slot) -> Option<Slot> {
        let handover = self.handover.filter(|_| self.index() == IndexState::Absent)?;
        (handover.to == slot && handover.heir == Heir::Seed).then_some(handover.from)
    }

    /// Only while the index is absent: otherwise nobody may have needed the holder yet.
    fn unclaimed_grant(&self) -> Option<Grant> {
        self.grant.filter(|grant| self.index() == IndexState::Absent && !self.ingests(grant.holder))
    }

    fn may_keep(&self, holder: Slot, peers: &Peers, now: Duration) -> bool {
        let Some(peer) = peers.get(holder) else { return false };
        if !self.is_able(holder, peers, now) || self.leaves_it_to_others(holder, peers, now) {
            return false;
        }
        let another_began = !self.holders.of(Class::Ingesting).is_empty();
        let wants_it = peer.info.role == Role::Seed || self.openers.contains_key(&holder);
        self.ingests(holder) || (wants_it && !another_began)
    }

    /// True of a sick seed that has not begun this task, unless no other seed is well and able: a node's index is of use to fewer.
    fn leaves_it_to_others(&self, slot: Slot, peers: &Peers, now: Duration) -> bool {
        let is_unhealthy = |peer: &Peer| peers.seed_health.is_unhealthy(&peer.info.id, now);
        peers.get(slot).is_some_and(is_unhealthy)
            && self.holders.class(slot).is_none()
            && peers.seeds().any(|(other, seed)| !is_unhealthy(seed) && self.is_able(other, peers, now))
    }

    /// Who ingests already, else the seed that wins the rendezvous, else the first node that asked.
    fn successor(&self, task: &Sha256Digest, peers: &Peers, moment: Moment) -> Option<Slot> {
        let able = |slot: &Slot| self.is_able(*slot, peers, moment.now);
        if let Some(already) = self.holders.of(Class::Ingesting).iter().copied().filter(able).min() {
            return Some(already);
        }
        let stands = |slot: &Slot| able(slot) && !self.leaves_it_to_others(*slot, peers, moment.now);
        first_seed(task, peers, stands)
            .or_else(|| self.first_opener(able).filter(|_| moment.now >= moment.settled_at))
    }

    fn first_opener(&self, stands: impl Fn(&Slot) -> bool) -> Option<Slot> {
        let asking = self.openers.iter().filter(|(slot, _)| stands(slot));
        asking.min_by_key(|(_, opener)| opener.turn).map(|(slot, _)| *slot)
    }

    /// Notes who wants the task; the first ones are its relays.
    pub fn open(&mut self, slot: Slot, turn: u64) {
        let opener = self.openers.entry(slot).or_insert_with(|| Opener { turn, ..Opener::default() });
        opener.told = None;
        if self.relays.len() < RELAYS && !self.relays.contains(&slot) {
            self.relays.push(slot);
        }
    }

    /// Puts openers in the places of relays that have gone or have all; true when there were any.
    pub fn renew_relays(&mut self) -> bool {
        let free = RELAYS.min(self.openers.len()).saturating_sub(self.relays.len());
        if free > 0 {
            let new = self.openers.keys().filter(|slot| !self.relays.contains(slot)).take(free);
            let new: Vec<Slot> = new.copied().collect();
            self.relays.extend(new);
        }
        free > 0
    }

    /// The next time at which the lease may change with no event.
    pub fn next_deadline(&self, moment: Moment) -> Option<Duration> {
        let claim = self.unclaimed_grant().map(|grant| grant.at + LEASE_CLAIM);
        let next = |failure: &Failure| match failure.is_over(moment.now) {
            false => failure.at + failure.pause,
            true => failure.at + failure.pause + FAILURE_MEMORY,
        };
        let retry = self.failed.iter().map(next).min();
        let gathering = self.grant.is_none() && !self.openers.is_empty() && moment.now < moment.settled_at;
        let settled = gathering.then_some(moment.settled_at);
        [claim, retry, settled].into_iter().flatten().min()
    }

    /// Starts a full round over the openers; true when none was under way.
    pub fn begin_lap(&mut self) -> bool {
        let idle = self.lap.remaining == 0;
        self.lap.remaining = self.openers.len();
        idle && self.lap.remaining > 0
    }

    /// The next opener of the round.
    pub fn next_in_lap(&mut self) -> Option<Slot> {
        self.lap.remaining = self.lap.remaining.min(self.openers.len()).checked_sub(1)?;
        let after = |last: Slot| {
            let rest = (std::ops::Bound::Excluded(last), std::ops::Bound::Unbounded);
            self.openers.range(rest).next()
        };
        let next = self.lap.last.and_then(after).or_else(|| self.openers.first_key_value());
        self.lap.last = next.map(|(slot, _)| *slot);
        self.lap.last
    }

    pub fn lap_is_over(&self) -> bool {
        self.lap.remaining == 0 || self.openers.is_empty()
    }
}

/// The winner of the rendezvous among the seeds that stand.
fn first_seed(task: &Sha256Digest, peers: &Peers, stands: impl Fn(&Slot) -> bool) -> Option<Slot> {
    let seed = peers.seeds().filter(|(slot, _)| stands(slot)).max_by(|(_, a), (_, b)| {
        let score = |peer: &Peer| peer.name_hash.score(task);
        score(a).cmp(&score(b)).then_with(|| b.info.id.cmp(&a.info.id))
    });
    seed.map(|(slot, _)| slot)
}
