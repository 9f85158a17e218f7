//! Limits how many nodes change at once, and stops a rollout at its first failure.
//!
//! There is one Lease name for each node that may change at a time. A node takes a Lease by creating it, and deletes it when it has
//! succeeded. A failed node marks its Lease with the revision, which halts all agents of that revision. Repairs have names of their own,
//! so a halted rollout does not keep the other nodes from repairing themselves.

use crate::node::state::State;

const ROLLOUT_PREFIX: &str = "d7y-node-";
const REPAIR_PREFIX: &str = "d7y-repair-";

/// One node's part in a rollout.
#[derive(Debug, Clone, Default)]
pub struct Seat {
    pub node: String,
    pub revision: String,
    /// The number of nodes that may change at the same time, for each [`Purpose`].
    pub parallel: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    pub name: String,
    pub holder: String,
    pub failed_revision: Option<String>,
    /// The object's UID and resource version. A Lease that has changed since is not deleted.
    pub version: [String; 2],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Rollout,
    Repair,
}

/// The next step towards a Lease.
#[derive(Debug, PartialEq, Eq)]
pub enum Turn {
    Taken,
    Create(String),
    Delete(Lease),
    Wait(State, String),
}

impl Seat {
    pub fn turn(&self, purpose: Purpose, leases: &[Lease]) -> Turn {
        // A node whose agent was restarted continues, or tries again after its failure. Any other node may delete a stale Lease.
        if let Some(own) = self.own(leases) {
            return if own.is_stale(self) { Turn::Delete(own.clone()) } else { Turn::Taken };
        }
        if let Some(failed) =
            leases.iter().find(|lease| purpose == Purpose::Rollout && lease.has_failed(self))
        {
            return Turn::Wait(
                State::Halted,
                format!("The rollout has stopped, because {} failed.", failed.holder),
            );
        }
        let prefix = if purpose == Purpose::Rollout { ROLLOUT_PREFIX } else { REPAIR_PREFIX };
        for name in (0..self.parallel).map(|slot| format!("{prefix}{slot}")) {
            match leases.iter().find(|lease| lease.name == name) {
                None => return Turn::Create(name),
                Some(lease) if lease.is_stale(self) => return Turn::Delete(lease.clone()),
                Some(_) => {}
            }
        }
        let message = "Waiting for other nodes to finish their update; `kubectl get leases` names them.";
        Turn::Wait(State::Waiting, message.to_owned())
    }

    pub fn own<'a>(&self, leases: &'a [Lease]) -> Option<&'a Lease> {
        leases.iter().find(|lease| lease.holder == self.node)
    }
}

impl Lease {
    pub fn purpose(&self) -> Purpose {
        if self.name.starts_with(REPAIR_PREFIX) { Purpose::Repair } else { Purpose::Rollout }
    }

    /// Whether the Lease records a failure of the seat's revision.
    pub fn has_failed(&self, seat: &Seat) -> bool {
        self.failed_revision.as_ref() == Some(&seat.revision)
    }

    /// Whether it records the failure of another revision, which does not hold this one back.
    pub fn is_stale(&self, seat: &Seat) -> bool {
        self.failed_revision.is_some() && !self.has_failed(seat)
    }
}
