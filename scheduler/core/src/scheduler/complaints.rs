//! The words of peers about each other, and what follows: for one task, for a seed's leases, and for all tasks.

use std::time::Duration;

use d7y_types::{PeerId, Role, TaskId};

use super::Scheduler;
use crate::event::{Action, Grievance};
use crate::peers::Slot;
use crate::quarantine::Report;
use crate::sickness::Witness;

/// An opener, and a peer that it was told to ask for a task.
pub(super) struct Parties {
    by: Slot,
    about: Slot,
    task: TaskId,
}

impl Scheduler {
    /// Nothing for a complaint that is not heard.
    pub(super) fn parties(&self, by: &PeerId, id: TaskId, address: &str) -> Option<Parties> {
        let by = self.peers.find(by).filter(|by| !self.peers.is_quarantined(*by))?;
        let task = self.tasks.get(&id)?;
        let mut named = task.openers.get(&by)?.links.iter().map(|link| link.slot).chain(task.lease_holder());
        let about =
            named.find(|slot| self.peers.get(*slot).is_some_and(|peer| peer.info.address == address))?;
        (about != by).then_some(Parties { by, about, task: id })
    }

    pub(super) fn complain(
        &mut self,
        parties: Parties,
        grievance: Grievance,
        now: Duration,
    ) -> Option<Action> {
        let Parties { by, about, task: id } = parties;
        let task = self.tasks.get_mut(&id)?;
        let is_alone = match grievance {
            // The lease's holder may have nothing to give yet.
            Grievance::Denies if !task.is_held_by(about) => return None,
            // It is not to be spared by opening the task itself.
            Grievance::Denies => task.openers.keys().all(|opener| [by, about].contains(opener)),
            Grievance::GivesNothing | Grievance::Lies => task.openers.len() == 1,
        };
        let believed = task.complain(by, about, is_alone || self.peers.is_quarantined(about), now);
        let witnesses: Vec<_> =
            believed.iter().filter_map(|slot| Some(self.peers.get(*slot)?.info.id.clone())).collect();
        witnesses.into_iter().for_each(|id| self.testify(Witness::Peer(id), about, now));
        let quarantined = (grievance == Grievance::Lies).then(|| self.accuse(by, about, now)).flatten();
        if !believed.is_empty() {
            self.renew_lease(id, now);
            self.settle_task(id, true);
        }
        quarantined
    }

    /// A seed that turns out to be sick loses the leases of the tasks that it has not begun, at the next tick.
    pub(super) fn testify(&mut self, witness: Witness, about: Slot, now: Duration) {
        let Some(seed) = self.peers.get(about).map(|peer| peer.info.clone()) else { return };
        if seed.role == Role::Seed && self.peers.sickness.testify(witness, &seed.id, now) {
            let leases = self.peers.get(about).map(|seed| seed.leases.clone());
            leases.into_iter().flatten().for_each(|id| self.mark_changed(id));
        }
    }

    pub(super) fn end_quarantines(&mut self, now: Duration) {
        if !self.peers.quarantine.release(now) {
            return;
        }
        for slot in self.peers.quarantined.clone() {
            if !self.peers.get(slot).is_some_and(|peer| self.peers.quarantine.holds(&peer.info)) {
                self.peers.quarantined.remove(&slot);
                self.reconsider(slot);
            }
        }
    }

    fn accuse(&mut self, by: Slot, about: Slot, now: Duration) -> Option<Action> {
        let report = Report {
            by: self.peers.get(by)?.info.clone(),
            about: self.peers.get(about)?.info.clone(),
            at: now,
        };
        let (peer, peers) =
            (report.about.id.clone(), self.peers.count(Role::Node) + self.peers.count(Role::Seed));
        let (reporters, lasts) = self.peers.quarantine.report(report, peers)?;
        self.peers.quarantined.insert(about);
        self.reconsider(about);
        Some(Action::Quarantined { peer, reporters, lasts })
    }

    /// A peer's quarantine has begun or ended: the openers of all its tasks hear of it at the next tick.
    fn reconsider(&mut self, slot: Slot) {
        let Some(peer) = self.peers.get(slot) else { return };
        let tasks: Vec<_> = peer.known.iter().chain(&peer.leases).chain(&peer.open).copied().collect();
        for id in tasks {
            self.tasks.entry(id).and_modify(|task| task.reconsider(slot, &self.peers));
            self.mark_changed(id);
        }
    }
}
