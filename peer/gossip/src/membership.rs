//! One member's view of the cluster.
//!
//! SWIM spreads each change in a limited number of messages, and 1,000 members that start together need many seconds to learn of each
//! other. The choice of schedulers cannot wait for that. So every envelope also carries the records that decide the choice.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use foca::{AccumulatingRuntime, Foca, Identity, NoCustomBroadcast, Timer};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::Rejection;
use crate::authentication::{Keyring, ReplayFilter};
use crate::election::{Election, leading};
use crate::node::{MemberRecord, NodeId, RankedAddress, is_alive};
use crate::policy::{
    self, GREET_LEAST, GREET_PER_MEMBER, GREET_SEARCHING, GREETED_ALONE, MAX_DATAGRAM_BYTES, MAX_RECORDS,
    SEARCH,
};
use crate::wire::{Envelope, SwimCodec};

/// One member's state. Every `now` is the time since [`Membership::new`].
///
/// After each call that takes `&mut self`, send what [`Membership::next_datagram`] returns. Call [`Membership::advance`] at
/// [`Membership::deadline`].
pub struct Membership {
    swim: Foca<NodeId, SwimCodec, SmallRng, NoCustomBroadcast>,
    effects: AccumulatingRuntime<NodeId>,
    /// By deadline, and then in the order in which they were set.
    timers: BTreeMap<(Duration, u64), Timer<NodeId>>,
    timers_set: u64,
    election: Election,
    /// The records that every envelope carries.
    decisive: Vec<MemberRecord>,
    contacts: Vec<SocketAddr>,
    next_greeting: Duration,
    random: SmallRng,
    keyring: Keyring,
    replays: ReplayFilter,
    run: u64,
    sequence: u64,
    outbox: VecDeque<(SocketAddr, Vec<u8>)>,
}

impl Membership {
    /// Other members reach this one at `address`. `generation` must differ from that of earlier starts and should be higher, as the
    /// time of day is. `seed` must be random.
    pub fn new(address: SocketAddr, generation: u64, keyring: Keyring, seed: u64) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        let id = NodeId { address: RankedAddress::new(address), generation };
        Self {
            swim: Foca::new(id, policy::swim(), SmallRng::seed_from_u64(random.random()), SwimCodec),
            effects: AccumulatingRuntime::new(),
            timers: BTreeMap::new(),
            timers_set: 0,
            election: Election::default(),
            decisive: Vec::new(),
            contacts: Vec::new(),
            next_greeting: Duration::ZERO,
            run: random.random(),
            random,
            keyring,
            replays: ReplayFilter::new(),
            sequence: 0,
            outbox: VecDeque::new(),
        }
    }

    /// The members that run a scheduler, by rank. The list is empty only while this member starts.
    pub fn schedulers(&self) -> &[SocketAddr] {
        self.election.chosen()
    }

    pub fn address(&self) -> SocketAddr {
        self.id().address.socket()
    }

    /// The number of live members, including this one.
    pub fn member_count(&self) -> usize {
        self.swim.num_members() + 1
    }

    /// Returns true if another member at this address counts as alive.
    pub fn knows(&self, address: SocketAddr) -> bool {
        self.record_of(RankedAddress::new(address)).is_some_and(is_alive)
    }

    pub fn set_keyring(&mut self, keyring: Keyring) {
        self.keyring = keyring;
    }

    /// Sets the addresses at which members may be found. They are greeted for as long as they are not known as live members.
    pub fn set_contacts(&mut self, contacts: Vec<SocketAddr>) {
        if self.member_count() == 1 && contacts != self.contacts {
            self.next_greeting = Duration::ZERO;
        }
        self.contacts = contacts;
    }

    pub fn next_datagram(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        self.outbox.pop_front()
    }

    pub fn deadline(&self) -> Duration {
        let timer = self.timers.keys().next().map(|(deadline, _)| *deadline);
        [timer, self.election.deadline()].into_iter().flatten().fold(self.next_greeting, Duration::min)
    }

    /// Does everything that is due.
    pub fn advance(&mut self, now: Duration) {
        while let Some(due) = self.timers.first_entry().filter(|timer| timer.key().0 <= now) {
            // An error reports a probe that was cut short. The next probe is already scheduled.
            let _ = self.swim.handle_timer(due.remove(), &mut self.effects);
        }
        self.flush(now);
        if self.next_greeting <= now {
            self.greet(now);
        }
    }

    pub fn receive(&mut self, datagram: &[u8], now: Duration) -> Result<(), Rejection> {
        if datagram.len() > MAX_DATAGRAM_BYTES {
            return Err(Rejection::Oversized);
        }
        let (envelope, payload) = Envelope::decode(self.keyring.verify(datagram)?)?;
        // A contact may be another address of this member.
        if envelope.from.address == self.id().address {
            return Ok(());
        }
        self.replays.admit(envelope.run, envelope.sequence)?;
        // Datagrams for another member, or for an earlier life of this one, change nothing. So replaying them is useless.
        if envelope.to != Some(self.id()) {
            self.send(envelope.from.address, Some(envelope.from), &[]);
            return Ok(());
        }
        if self.swim.iter_membership_state().len() >= MAX_RECORDS {
            return Err(Rejection::Overflow);
        }
        let applied = self.apply(&envelope, payload);
        self.flush(now);
        applied.map_err(|_| Rejection::Malformed)
    }

    /// Tells some members that this one stops, so that they do not have to detect it.
    pub fn leave(&mut self, now: Duration) {
        // Only encoding can fail, and a header always fits.
        let _ = self.swim.leave_cluster(&mut self.effects);
        self.flush(now);
    }

    fn apply(&mut self, envelope: &Envelope, payload: &[u8]) -> Result<(), foca::Error> {
        let is_welcome = payload.is_empty();
        let is_new_contact = is_welcome && !self.is_live(envelope.from);
        match is_welcome {
            true => self.apply_record(MemberRecord::alive(envelope.from))?,
            false => self.swim.handle_data(payload, &mut self.effects)?,
        }
        // A member that was cut off believes that the others are dead. It may only report what it thinks of the receiver.
        let is_sender_live = self.is_live(envelope.from);
        for record in &envelope.records {
            let (id, own) = (*record.id(), self.id());
            if id.address != own.address {
                // Members would otherwise keep returning a dead member's record to those that have forgotten it.
                if is_sender_live && (is_alive(record) || self.record_of(id.address).is_some()) {
                    self.apply_record(record.clone())?;
                }
            } else if id == own {
                self.apply_record(record.clone())?;
            } else if let Some(newer) = id.renew().filter(|_| id.generation > own.generation) {
                // The clock was set back since an earlier start.
                self.swim.change_identity(newer, &mut self.effects)?;
            }
        }
        if is_new_contact {
            self.swim.announce(envelope.from, &mut self.effects)?;
        }
        Ok(())
    }

    fn apply_record(&mut self, record: MemberRecord) -> Result<(), foca::Error> {
        self.swim.apply_many(std::iter::once(record), true, &mut self.effects)
    }

    /// Greets contacts that are not live members. This joins the cluster, and merges parts of it that have never met or have forgotten
    /// each other.
    fn greet(&mut self, now: Duration) {
        let mut known: HashSet<_> =
            self.swim.iter_members().map(|record| record.id().address.socket()).collect();
        known.insert(self.address());
        let strangers: Vec<_> =
            self.contacts.iter().filter(|contact| !known.contains(contact)).copied().collect();
        let count = if known.len() == 1 { GREETED_ALONE } else { 1 };
        let greeted: Vec<_> = strangers.sample(&mut self.random, count).copied().collect();
        for contact in greeted {
            self.send(RankedAddress::new(contact), None, &[]);
        }
        let pause = (GREET_PER_MEMBER * known.len() as u32).max(GREET_LEAST);
        self.next_greeting = now + if now < SEARCH { GREET_SEARCHING } else { pause };
    }

    /// Repeats the election, and carries out what SWIM has asked for.
    fn flush(&mut self, now: Duration) {
        let own = MemberRecord::alive(self.id());
        let candidates = leading(self.swim.iter_members().chain([&own]));
        self.election.update(candidates.iter().map(|record| record.id().address.socket()).collect(), now);
        let last = candidates.last().map(|record| record.id().address);
        let outranking = |record: &&MemberRecord| {
            let address = record.id().address;
            !is_alive(record) && Some(address) < last && address != own.id().address
        };
        self.decisive = [leading(self.swim.iter_membership_state().filter(outranking)), candidates].concat();
        while self.effects.to_notify().is_some() {}
        while let Some((after, timer)) = self.effects.to_schedule() {
            self.timers_set += 1;
            self.timers.insert((now + after, self.timers_set), timer);
        }
        while let Some((to, payload)) = self.effects.to_send() {
            self.send(to.address, Some(to), &payload);
        }
    }

    fn send(&mut self, address: RankedAddress, to: Option<NodeId>, payload: &[u8]) {
        // The receiver must learn if it counts as dead, or if an earlier start had a higher generation.
        let objection =
            self.record_of(address).filter(|record| !is_alive(record) || Some(*record.id()) != to);
        let records = match to {
            Some(_) => self.decisive.iter().chain(objection).cloned().collect(),
            None => Vec::new(),
        };
        self.sequence += 1;
        let mut datagram =
            Envelope { run: self.run, sequence: self.sequence, from: self.id(), to, records }.encode();
        datagram.extend_from_slice(payload);
        self.keyring.append_tag(&mut datagram);
        self.outbox.push_back((address.socket(), datagram));
    }

    fn id(&self) -> NodeId {
        *self.swim.identity()
    }

    fn record_of(&self, address: RankedAddress) -> Option<&MemberRecord> {
        self.swim.iter_membership_state().find(|record| record.id().address == address)
    }

    fn is_live(&self, id: NodeId) -> bool {
        self.record_of(id.address).is_some_and(|record| *record.id() == id && is_alive(record))
    }
}
