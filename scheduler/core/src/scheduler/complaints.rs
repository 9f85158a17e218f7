//! The words of peers about each other, and what follows: for one task, for a seed's leases, and for all tasks.

use std::sync::Arc;
use std::time::Duration;

use d7y_types::{PeerId, Role, TaskId};

use super::{Complaint, Scheduler};
use crate::CLAIM_AGE;
use crate::event::{Action, Grievance, HoldState, PeerInfo};
use crate::peers::Slot;
use crate::quarantine::{Claim, Denial, Report};
use crate::seed_health::Witness;

impl Scheduler {
    /// Takes in a complaint about a task of another scheduler. It counts towards a quarantine and against a seed's health, which both
    /// need two reporters, and changes nothing for a single task. A lie costs a look at every peer.
    pub fn hear_relayed(
        &mut self,
        by: &PeerId,
        address: &str,
        grievance: Grievance,
        now: Duration,
    ) -> Vec<Action> {
        let slot = self.peers.find(by).filter(|slot| !self.peers.is_quarantined(*slot));
        let Some(reporter) = slot.and_then(|slot| Some(self.peers.get(slot)?.info.clone())) else {
            return Vec::new();
        };
        let is_meant = |info: &&Arc<PeerInfo>| info.address == address && info.id != *by;
        let accused: Vec<_> = match grievance {
            Grievance::Lies => self.peers.iter().map(|peer| &peer.info).filter(is_meant).cloned().collect(),
            Grievance::GivesNothing => {
                self.peers.seeds().map(|(_, seed)| &seed.info).filter(is_meant).cloned().collect()
            }
            Grievance::Denies | Grievance::Lacks | Grievance::Disowns | Grievance::Incomplete => Vec::new(),
        };
        let mut begun = Vec::new();
        for about in accused {
            if let Some(slot) = self.peers.find(&about.id) {
                self.testify(Witness::Peer(by.clone()), slot, now);
            }
            if grievance == Grievance::Lies {
                begun.extend(self.accuse(Report { by: reporter.clone(), about, at: now }));
            }
        }
        begun
    }

    /// It is about all who were named at that address: one of several would be a decoy.
    pub(super) fn hear(&mut self, complaint: Complaint, address: &str) -> Vec<Action> {
        let Complaint { by, task: id, grievance, at } = complaint;
        let reporter = self.peers.get(by).filter(|_| !self.peers.is_quarantined(by));
        let (Some(reporter), Some(task)) = (reporter, self.tasks.get(&id)) else { return Vec::new() };
        let Some(opener) = task.openers.get(&by) else { return Vec::new() };
        let holder = task.lease_holder().filter(|slot| opener.links.iter().all(|link| link.slot != *slot));
        let is_meant = |info: &Arc<PeerInfo>| info.address == address && info.id != reporter.info.id;
        let named = opener.links.iter().map(|link| link.slot).chain(holder);
        let named = named.filter_map(|slot| Some((slot, self.peers.get(slot)?.info.clone())));
        let (named, mut accused): (Vec<_>, Vec<_>) = named.filter(|(_, info)| is_meant(info)).unzip();
        if accused.is_empty() {
            accused.extend(task.former_holders.iter().filter(|info| is_meant(info)).cloned());
        }
        let reporter = reporter.info.clone();
        named.into_iter().for_each(|about| self.pass_over(complaint, about));
        let mut begun = Vec::new();
        for about in accused {
            let claim = self.claim(&about, id).filter(|claim| complaint.contradicts(*claim));
            let report = Report { by: reporter.clone(), about, at };
            match claim {
                Some(claim) => self.peers.quarantine.note_denial(Denial { report, task: id, claim }),
                None if grievance == Grievance::Lies => begun.extend(self.accuse(report)),
                None => {}
            }
        }
        begun
    }

    /// A denied claim that still stands is a lie.
    pub(super) fn assess_claims(&mut self, now: Duration) -> Vec<Action> {
        let mut begun = Vec::new();
        while let Some(Denial { report, task, claim }) = self.peers.quarantine.take_due_denial(now) {
            if self.claim(&report.about, task) == Some(claim) {
                begun.extend(self.accuse(Report { at: now, ..report }));
            }
        }
        begun
    }

    /// A seed that turns out to be sick loses the leases of the tasks that it has not begun, at the next tick.
    pub(super) fn testify(&mut self, witness: Witness, about: Slot, now: Duration) {
        let Some(seed) = self.peers.get(about).map(|peer| peer.info.clone()) else { return };
        if seed.role == Role::Seed && self.peers.seed_health.testify(witness, &seed.id, now) {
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

    /// For one task, once the complaint is believed.
    fn pass_over(&mut self, complaint: Complaint, about: Slot) {
        let Complaint { by, task: id, grievance, at: now } = complaint;
        let is_suspect = self.peers.is_quarantined(about);
        let claim = self.peers.get(about).and_then(|peer| peer.known.get(&id));
        let is_contradicted = claim.is_some_and(|claim| complaint.contradicts(*claim));
        let Some(task) = self.tasks.get_mut(&id) else { return };
        let is_heard = match grievance {
            Grievance::GivesNothing | Grievance::Lies => true,
            // The lease's holder may have nothing to give yet.
            Grievance::Denies => task.is_held_by(about),
            Grievance::Lacks => is_suspect && task.is_held_by(about),
            Grievance::Disowns => is_contradicted || task.is_held_by(about),
            Grievance::Incomplete => is_contradicted,
        };
        let is_alone = match grievance {
            Grievance::GivesNothing | Grievance::Lies => task.openers.len() == 1,
            // It is not to be spared by opening the task itself.
            _ => task.openers.keys().all(|opener| [by, about].contains(opener)),
        };
        let Some(accused) = self.peers.get(about).filter(|_| is_heard) else { return };
        task.note_former(about, &accused.info);
        let believed = task.complain(by, about, is_alone || is_suspect, now);
        let witnesses: Vec<_> =
            believed.iter().filter_map(|slot| Some(self.peers.get(*slot)?.info.id.clone())).collect();
        witnesses.into_iter().for_each(|id| self.testify(Witness::Peer(id), about, now));
        if !believed.is_empty() {
            self.renew_lease(id, now);
            self.settle_task(id, true);
        }
    }

    /// Nothing when another session has the peer's name by now.
    fn claim(&self, of: &PeerInfo, task: TaskId) -> Option<Claim> {
        let peer = self.peers.get(self.peers.find(&of.id)?).filter(|peer| *peer.info == *of)?;
        peer.known.get(&task).copied()
    }

    fn accuse(&mut self, report: Report) -> Option<Action> {
        let (liar, peers) =
            (report.about.clone(), self.peers.count(Role::Node) + self.peers.count(Role::Seed));
        let (reporters, lasts) = self.peers.quarantine.report(report, peers)?;
        for slot in self.peers.sessions_of(&liar) {
            self.peers.quarantined.insert(slot);
            self.reconsider(slot);
        }
        Some(Action::Quarantined { peer: liar.id.clone(), reporters, lasts })
    }

    /// A peer's quarantine has begun or ended: the openers of all its tasks hear of it at the next tick.
    fn reconsider(&mut self, slot: Slot) {
        let Some(peer) = self.peers.get(slot) else { return };
        let tasks: Vec<_> = peer.known.keys().chain(&peer.leases).chain(&peer.open).copied().collect();
        for id in tasks {
            self.tasks.entry(id).and_modify(|task| task.reconsider(slot, &self.peers));
            self.mark_changed(id);
        }
    }
}

impl Complaint {
    /// True when the accused cannot have said both in earnest.
    fn contradicts(&self, claim: Claim) -> bool {
        let is_opposite = match self.grievance {
            Grievance::Disowns => claim.state != HoldState::Failed,
            Grievance::Incomplete => claim.state == HoldState::Complete,
            Grievance::GivesNothing | Grievance::Denies | Grievance::Lacks | Grievance::Lies => false,
        };
        is_opposite && self.at >= claim.since + CLAIM_AGE
    }
}
