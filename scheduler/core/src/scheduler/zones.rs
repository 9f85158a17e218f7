//! The scheduler's side of the topology: labels, probes, and what follows for tasks when a peer's zone changes.

use std::time::Duration;

use d7y_types::PeerId;

use super::Scheduler;
use crate::event::Action;
use crate::topology::{RoundTrip, ZoneSummary};
use crate::{MAX_PROBE_TARGETS, MAX_PROBES_PER_TICK};

impl Scheduler {
    /// The name of a connected peer's zone, unless it is unplaced.
    pub fn zone_of(&self, peer: &PeerId) -> Option<&str> {
        let topology = &self.peers.topology;
        topology.name(topology.location(self.peers.find(peer)?).zone).map(|name| &**name)
    }

    /// The zones that have connected peers, sorted by name.
    pub fn zones(&self) -> Vec<ZoneSummary> {
        self.peers.topology.summary()
    }

    pub(super) fn locate(&mut self, peer: &PeerId, zone: Option<&str>, rack: Option<&str>, now: Duration) {
        if let Some(slot) = self.peers.find(peer) {
            self.peers.topology.locate(slot, zone, rack, now);
            self.follow_topology();
        }
    }

    pub(super) fn measured(&mut self, peer: &PeerId, round_trips: &[(PeerId, Duration)], now: Duration) {
        let Some(slot) = self.peers.find(peer) else { return };
        let host = |slot| self.peers.get(slot).and_then(|peer| peer.info.host);
        let results = round_trips.iter().take(MAX_PROBE_TARGETS).filter_map(|(target, time)| {
            let to = self.peers.find(target)?;
            Some(RoundTrip { to, time: *time, is_same_host: host(to).is_some() && host(to) == host(slot) })
        });
        let results = results.collect();
        self.peers.topology.measured(slot, results, now);
        self.follow_topology();
    }

    pub(super) fn due_probes(&mut self, now: Duration) -> Vec<Action> {
        let mut actions = Vec::new();
        for _ in 0..MAX_PROBES_PER_TICK {
            let Some((slot, targets)) = self.peers.topology.next_probe(now) else { break };
            let info = |slot| self.peers.get(slot).map(|peer| peer.info.clone());
            let targets: Vec<_> = targets.into_iter().filter_map(info).collect();
            let asker = info(slot).filter(|_| !targets.is_empty());
            actions.extend(asker.map(|asker| Action::Measure { to: asker.id.clone(), targets }));
        }
        actions
    }

    /// Openers hear of the change at the next tick.
    pub(super) fn follow_topology(&mut self) {
        let has_zones = self.peers.topology.has_zones();
        let mut changed = Vec::new();
        if std::mem::replace(&mut self.has_zones, has_zones) != has_zones {
            self.tasks.values_mut().for_each(|task| task.zoned = None);
            changed.extend(self.tasks.iter().filter(|(_, task)| !task.openers.is_empty()).map(|(id, _)| *id));
            changed.sort_unstable();
        }
        for slot in self.peers.topology.take_moved() {
            let Some(peer) = self.peers.get(slot).filter(|_| has_zones) else { continue };
            for id in peer.known.keys().chain(&peer.open) {
                let Some(task) = self.tasks.get_mut(id) else { continue };
                task.note_part(slot, Some(self.peers.topology.location(slot)));
                changed.extend((!task.openers.is_empty()).then_some(*id));
            }
        }
        changed.into_iter().for_each(|id| self.mark_changed(id));
    }
}
