//! The zone and rack of each peer (`docs/adr/0044-zones.md`).
//!
//! A peer with a zone label is in that zone. Peers without one measure round trips to a few others, and every short round trip joins
//! two peers into one zone. Load only makes a round trip longer, so a short one is proof and a long one decides nothing. A peer that
//! has no short round trip to another peer stays unplaced.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use d7y_types::rendezvous::{self, NameHash};

use crate::slot::Slot;
use crate::{MAX_LABEL_BYTES, MAX_PROBE_TARGETS, MAX_ZONES, PROBE_ROUNDS};

/// A round trip up to this long is always short. Within a cloud's zone it takes 50 to 300 µs, and between zones 500 µs or more.
const ALWAYS_NEAR: Duration = Duration::from_micros(400);
/// The time from each round of probes to the next one. The last comes after a busy start is over.
const PROBE_PAUSES: [Duration; PROBE_ROUNDS - 1] =
    [Duration::from_millis(500), Duration::from_secs(2), Duration::from_secs(60)];
/// Targets of a round that are reserved for unplaced peers, so that a new zone can form.
const UNPLACED_TARGETS: usize = 2;
/// The latest peers whose shortest round trips say what is short in this network.
const RECENT_PEERS: usize = 64;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct ZoneId(u64);

impl ZoneId {
    pub const UNPLACED: Self = Self(0);
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Location {
    pub zone: ZoneId,
    /// The hash of the rack's label.
    pub rack: Option<u64>,
}

/// One zone, for metrics and the console.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ZoneSummary {
    /// Its label, or `measured-N`.
    pub name: Arc<str>,
    pub peers: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Topology {
    /// The peers that have reported their labels.
    members: HashMap<Slot, Member>,
    zones: BTreeMap<ZoneId, Zone>,
    unplaced: Vec<Slot>,
    last_zone: u64,
    probes_due: BTreeSet<(Duration, Slot)>,
    /// The shortest round trip to another host of each recent peer.
    shortest: VecDeque<Duration>,
    /// The longest round trip that joins two peers. It only falls, and is unknown until two hosts have measured each other.
    near: Option<Duration>,
    /// Peers whose location has changed since [`Self::take_moved`].
    moved: Vec<Slot>,
}

#[derive(Debug)]
struct Zone {
    name: Arc<str>,
    is_labelled: bool,
    members: Vec<Slot>,
}

#[derive(Debug, Default)]
struct Member {
    location: Location,
    /// Its index in its zone's members, or among the unplaced.
    index: usize,
    is_labelled: bool,
    rounds: usize,
    probe_at: Option<Duration>,
    /// The targets whose round trips it still may report.
    asked: Vec<Slot>,
    round_trips: Vec<(Duration, Slot)>,
}

/// One result of a probe.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RoundTrip {
    pub to: Slot,
    pub time: Duration,
    /// A round trip within a host says nothing about the network.
    pub is_same_host: bool,
}

impl Topology {
    /// True when there are zones to choose between.
    pub fn has_zones(&self) -> bool {
        self.zones.len() > 1
    }

    pub fn location(&self, slot: Slot) -> Location {
        self.members.get(&slot).map(|member| member.location).unwrap_or_default()
    }

    pub fn name(&self, zone: ZoneId) -> Option<&Arc<str>> {
        self.zones.get(&zone).map(|zone| &zone.name)
    }

    pub fn summary(&self) -> Vec<ZoneSummary> {
        let summary = |zone: &Zone| ZoneSummary { name: zone.name.clone(), peers: zone.members.len() };
        let mut zones: Vec<_> = self.zones.values().map(summary).collect();
        zones.sort_by(|one, other| one.name.cmp(&other.name));
        zones
    }

    pub fn take_moved(&mut self) -> Vec<Slot> {
        std::mem::take(&mut self.moved)
    }

    /// Takes a peer's labels. Without a zone label it keeps the zone that was measured.
    pub fn locate(&mut self, slot: Slot, zone: Option<&str>, rack: Option<&str>, now: Duration) {
        let is_valid = |label: &&str| (1..=MAX_LABEL_BYTES).contains(&label.len());
        let member = self.members.entry(slot).or_insert_with(|| {
            self.unplaced.push(slot);
            Member { index: self.unplaced.len() - 1, ..Member::default() }
        });
        let label = zone.filter(is_valid);
        let was_labelled = std::mem::replace(&mut member.is_labelled, label.is_some());
        member.location.rack = rack.filter(is_valid).map(|rack| NameHash::of(rack).raw());
        self.moved.push(slot);
        if label.is_some() || was_labelled {
            self.move_to(slot, ZoneId::UNPLACED);
        }
        let Some(label) = label else { return self.schedule_probe(slot, now) };
        let known = self.zones.iter().find(|(_, zone)| zone.is_labelled && *zone.name == *label);
        let known = known.map(|(id, _)| *id);
        let Some(zone) = known.or_else(|| self.add_zone(Some(label))) else { return };
        self.move_to(slot, zone);
        if known.is_none() {
            // Peers without a label that came earlier may belong to the new zone.
            let unlabelled = self.members.iter().filter(|(_, member)| !member.is_labelled);
            for slot in Vec::from_iter(unlabelled.map(|(slot, _)| *slot)) {
                self.schedule_probe(slot, now + PROBE_PAUSES[0]);
            }
        }
    }

    pub fn remove(&mut self, slot: Slot) {
        self.detach(slot);
        if let Some(at) = self.members.remove(&slot).and_then(|member| member.probe_at) {
            self.probes_due.remove(&(at, slot));
        }
    }

    /// The next peer whose round of probes is due, with its targets. There are none when the round is not needed.
    pub fn next_probe(&mut self, now: Duration) -> Option<(Slot, Vec<Slot>)> {
        let (_, slot) = self.probes_due.first().copied().filter(|(at, _)| *at <= now)?;
        self.probes_due.pop_first();
        let has_zones = self.has_zones();
        let member = self.members.get_mut(&slot)?;
        member.probe_at = None;
        // With several zones a placed peer goes on: two of them may be parts of one.
        if member.is_labelled || (member.location.zone != ZoneId::UNPLACED && !has_zones) {
            return Some((slot, Vec::new()));
        }
        let (round, own) = (member.rounds, member.location.zone);
        let targets = self.targets(slot, own, round);
        let member = self.members.get_mut(&slot)?;
        // A peer that is alone keeps its rounds for later.
        member.rounds += usize::from(!targets.is_empty());
        member.asked.clone_from(&targets);
        if let Some(pause) = PROBE_PAUSES.get(round) {
            self.schedule_probe(slot, now + *pause);
        }
        Some((slot, targets))
    }

    /// Takes the results of a peer's last round. Round trips that it was not asked for are ignored.
    pub fn measured(&mut self, slot: Slot, mut results: Vec<RoundTrip>, now: Duration) {
        let Some(member) = self.members.get_mut(&slot) else { return };
        let mut asked = std::mem::take(&mut member.asked);
        results.sort_by_key(|result| result.time);
        results.retain(|result| asked.extract_if(.., |target| *target == result.to).count() > 0);
        member.round_trips.extend(results.iter().map(|result| (result.time, result.to)));
        let shortest = results.iter().find(|result| !result.is_same_host);
        if shortest.is_some_and(|result| self.lowers_limit(result.time)) {
            return self.regroup(now);
        }
        results.iter().for_each(|result| self.join_if_near(slot, result.to, result.time));
    }

    /// Notes a peer's shortest round trip. True when the limit has fallen by a third or more.
    fn lowers_limit(&mut self, shortest: Duration) -> bool {
        self.shortest.push_front(shortest);
        self.shortest.truncate(RECENT_PEERS);
        let mut sorted = Vec::from(self.shortest.clone());
        sorted.sort_unstable();
        let limit = sorted[sorted.len() / 4].saturating_mul(2).max(ALWAYS_NEAR);
        let falls = self.near.is_none_or(|near| limit <= near / 3 * 2);
        if falls {
            self.near = Some(limit);
        }
        falls
    }

    /// Places all peers without a label again: the old limit may have joined two zones.
    fn regroup(&mut self, now: Duration) {
        let measured = self.members.iter().filter(|(_, member)| !member.is_labelled);
        let mut slots: Vec<Slot> = measured.map(|(slot, _)| *slot).collect();
        slots.sort_unstable();
        let mut round_trips = Vec::new();
        for slot in slots {
            self.move_to(slot, ZoneId::UNPLACED);
            self.schedule_probe(slot, now + PROBE_PAUSES[0]);
            round_trips.extend(self.members[&slot].round_trips.iter().map(|(time, to)| (*time, slot, *to)));
        }
        round_trips.into_iter().for_each(|(time, from, to)| self.join_if_near(from, to, time));
    }

    fn join_if_near(&mut self, one: Slot, other: Slot, time: Duration) {
        if self.near.is_some_and(|near| time > near) {
            return;
        }
        let (Some(first), Some(second)) = (self.members.get(&one), self.members.get(&other)) else { return };
        let mut pair = [(first.location.zone, one), (second.location.zone, other)];
        let weight = |id: &ZoneId| self.zones.get(id).map(|zone| (zone.is_labelled, zone.members.len()));
        pair.sort_by_key(|(zone, _)| weight(zone));
        let [(lesser, mover), (greater, stayer)] = pair;
        match self.zones.get(&lesser) {
            Some(zone) if zone.is_labelled || lesser == greater => {}
            Some(zone) => zone.members.clone().into_iter().for_each(|slot| self.move_to(slot, greater)),
            None if greater != ZoneId::UNPLACED => self.move_to(mover, greater),
            None => {
                let Some(zone) = self.add_zone(None) else { return };
                [mover, stayer].into_iter().for_each(|slot| self.move_to(slot, zone));
            }
        }
    }

    /// Members of the other zones, the largest zones first, and some unplaced peers.
    fn targets(&self, slot: Slot, own: ZoneId, round: usize) -> Vec<Slot> {
        let mut zones: Vec<&Zone> =
            self.zones.iter().filter(|(id, _)| **id != own).map(|(_, zone)| zone).collect();
        zones.sort_by_key(|zone| Reverse(zone.members.len()));
        let mut draws = slot.number() << 8 | round as u64;
        let mut draw = |members: &[Slot]| {
            draws = rendezvous::mix(draws.wrapping_add(1));
            members.get(draws as usize % members.len().max(1)).copied()
        };
        let placed = MAX_PROBE_TARGETS - UNPLACED_TARGETS;
        let zones = zones.iter().cycle().skip(round * placed).take(placed);
        let mut candidates: Vec<Slot> = zones.filter_map(|zone| draw(&zone.members)).collect();
        // All peers that start together probe the same first ones, and so form one group per zone. The draw gets past peers that
        // never answer.
        candidates.extend(draw(&self.unplaced).filter(|_| round > 0));
        candidates.extend(self.unplaced.iter().take(MAX_PROBE_TARGETS + 1));
        let mut targets = Vec::new();
        for candidate in candidates {
            if candidate != slot && !targets.contains(&candidate) && targets.len() < MAX_PROBE_TARGETS {
                targets.push(candidate);
            }
        }
        targets
    }

    fn schedule_probe(&mut self, slot: Slot, at: Duration) {
        let Some(member) = self.members.get_mut(&slot) else { return };
        if member.rounds >= PROBE_ROUNDS || member.probe_at.is_some_and(|due| due <= at) {
            return;
        }
        if let Some(later) = member.probe_at.replace(at) {
            self.probes_due.remove(&(later, slot));
        }
        self.probes_due.insert((at, slot));
    }

    /// Returns nothing when the cluster has [`MAX_ZONES`] already.
    fn add_zone(&mut self, label: Option<&str>) -> Option<ZoneId> {
        if self.zones.len() >= MAX_ZONES {
            return None;
        }
        self.last_zone += 1;
        let name = label.map_or_else(|| self.unused_name().into(), Arc::from);
        let zone = Zone { name, is_labelled: label.is_some(), members: Vec::new() };
        self.zones.insert(ZoneId(self.last_zone), zone);
        Some(ZoneId(self.last_zone))
    }

    /// Names are reused, so that the number of metric series stays bounded.
    fn unused_name(&self) -> String {
        let mut names = (1..=MAX_ZONES).map(|number| format!("measured-{number}"));
        names.find(|name| self.zones.values().all(|zone| *zone.name != **name)).unwrap_or_default()
    }

    /// `to` is not the peer's present zone, unless the peer is unplaced.
    fn move_to(&mut self, slot: Slot, to: ZoneId) {
        self.detach(slot);
        let Some(member) = self.members.get_mut(&slot) else { return };
        let members = self.zones.get_mut(&to).map_or(&mut self.unplaced, |zone| &mut zone.members);
        (member.location.zone, member.index) = (to, members.len());
        members.push(slot);
        self.moved.push(slot);
    }

    /// Takes a peer out of its zone's members, and removes a zone that is empty then.
    fn detach(&mut self, slot: Slot) {
        let Some(member) = self.members.get(&slot) else { return };
        let (zone, index) = (member.location.zone, member.index);
        let members = self.zones.get_mut(&zone).map_or(&mut self.unplaced, |zone| &mut zone.members);
        members.swap_remove(index);
        if let Some(last) = members.get(index).and_then(|last| self.members.get_mut(last)) {
            last.index = index;
        }
        if members.is_empty() {
            self.zones.remove(&zone);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_that_came_first_measure_a_labelled_zone_that_comes_later() {
        let [one, two, labelled] = [0, 1, 2].map(|index| Slot { index, generation: 0 });
        let mut topology = Topology::default();
        let probe_for_minutes = |topology: &mut Topology, from: u64| {
            let mut asked = Vec::new();
            for now in (from..from + 300).map(Duration::from_secs) {
                while let Some((slot, targets)) = topology.next_probe(now) {
                    let time = Duration::from_micros(100);
                    let results = targets.iter().map(|to| RoundTrip { to: *to, time, is_same_host: false });
                    topology.measured(slot, results.collect(), now);
                    asked.extend(targets);
                }
            }
            asked
        };
        topology.locate(one, None, None, Duration::ZERO);
        assert_eq!(probe_for_minutes(&mut topology, 0), []);
        topology.locate(two, None, None, Duration::from_secs(300));
        probe_for_minutes(&mut topology, 300);
        topology.locate(labelled, Some("a"), None, Duration::from_secs(600));
        assert!(probe_for_minutes(&mut topology, 600).contains(&labelled));
        assert_eq!(topology.summary(), [ZoneSummary { name: "a".into(), peers: 3 }]);
    }
}
