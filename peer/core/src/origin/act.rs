//! The step that a peer takes when a case of [`back_to_source`](super::back_to_source) has come due.

use std::time::Duration;

use d7y_types::Role;

use super::back_to_source::Reason;
use crate::plan::{Lease, Parent, Plan};
use crate::policy::{Policy, UNHELD};

/// Those who may still give what another peer wants and this one lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holders {
    /// This disk, from an earlier boot or another task.
    Here,
    /// A parent that is connected.
    Connected,
    /// Nobody who is connected.
    Nobody,
    /// No parent is known.
    Unknown,
}

impl Policy {
    /// The time in which nothing more may come of it before the origin is read for the rest. A node is asked only where no seed is left: one of them
    /// may be back soon.
    pub fn fill_for(self, role: Role, holders: Holders) -> Duration {
        match (holders, role) {
            (Holders::Here | Holders::Connected, _) => self.timeout,
            (_, Role::Node) => self.turn_after(),
            (Holders::Nobody, Role::Seed) => UNHELD,
            (Holders::Unknown, Role::Seed) => Duration::ZERO,
        }
    }
}

/// A peer's next step for a task that no peer holds whole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Act {
    /// Nobody is to be asked, or nobody may read yet.
    Wait,
    /// This peer is to read, later.
    AwaitTurn,
    /// Ask these to read the origin again, one after the other until one of them sees to it.
    Ask(Vec<Parent>, Then),
    /// Fetch what is missing where it can be had, then read the origin for the rest.
    Fill,
    Read,
}

/// The next step when no peer that was asked sees to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Then {
    End,
    Read,
    /// Read if one of them did not answer, unless the scheduler has named another reader by then.
    ReadIfSilent,
}

/// The step to take for this reason. `seeds` are the seeds that are known without a scheduler, in an order that is the same on every peer.
pub fn act(plan: &Plan, seeds: Vec<Parent>, role: Role, reason: Reason) -> Act {
    match (&plan.lease, reason) {
        (_, Reason::Alone) => Act::Read,
        (Lease::Myself, Reason::Asked) => Act::Fill,
        (Lease::Myself, Reason::Early) => Act::AwaitTurn,
        (Lease::Myself, Reason::Turn | Reason::Readers) => Act::Read,
        (Lease::Other(parent), Reason::Early | Reason::Turn | Reason::Readers) => {
            Act::Ask(vec![parent.clone()], Then::End)
        }
        (_, Reason::Asked) if role == Role::Seed || !plan.leased => Act::Fill,
        // It may be this peer alone that does not reach them: the scheduler believes two.
        (Lease::Nobody, Reason::Early | Reason::Turn | Reason::Readers) if plan.leased => {
            holders(plan).map_or(Act::Wait, |holders| Act::Ask(holders, Then::ReadIfSilent))
        }
        _ if plan.leased => Act::Wait,
        (_, Reason::Readers) => Act::Ask(seeds, Then::Read),
        _ => Act::Ask(seeds, Then::End),
    }
}

/// True when only this peer has trouble with the `silent` parents, judging by the scheduler's plan since the complaint: if other peers had
/// trouble too, it would name another parent.
pub fn is_alone(plan: &Plan, silent: &[Parent]) -> bool {
    !matches!(plan.lease, Lease::Other(_)) && silent.iter().any(|parent| plan.ask.contains(parent))
}

/// The scheduler knows of somebody who has all of it, and a piece does not come from there: its disk may have changed it. Who
/// is asked looks, and says what it has no more.
fn holders(plan: &Plan) -> Option<Vec<Parent>> {
    let (seeds, nodes): (Vec<_>, Vec<_>) = plan.ask.iter().cloned().partition(|parent| parent.seed);
    let mut holders = [seeds, nodes].concat();
    // Each may take its time not to answer.
    holders.truncate(2);
    Some(holders).filter(|holders| !holders.is_empty())
}
