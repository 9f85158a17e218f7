//! The state of all links to schedulers. Each link writes its own entry, and the router reads them all.

use std::collections::BTreeMap;

use d7y_peer_engine::cluster::{KnownScheduler, SessionId};
use d7y_types::OriginBudget;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};

use d7y_proto::scheduler::PeerMessage;

#[derive(Default)]
pub(super) struct Roster {
    /// By the link's number.
    pub links: watch::Sender<BTreeMap<u64, LinkState>>,
    /// Notified when a session has ended or failed to begin.
    pub lost: Notify,
    /// The sessions whose scheduler waits for a report.
    pub inspectors: Mutex<BTreeMap<SessionId, mpsc::WeakSender<PeerMessage>>>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct LinkState {
    /// The entry of the list that the link's address came from.
    pub entry: String,
    pub phase: Phase,
    /// The scheduler's process, once it is known. Two links never have the same one.
    pub incarnation: Option<String>,
    pub budgets: Vec<OriginBudget>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) enum Phase {
    #[default]
    Dialling,
    Connected,
    Welcomed(KnownScheduler),
    /// The link waits before its next attempt.
    Idle,
}

impl LinkState {
    pub fn candidate(&self) -> Option<&KnownScheduler> {
        match &self.phase {
            Phase::Welcomed(candidate) => Some(candidate),
            Phase::Dialling | Phase::Connected | Phase::Idle => None,
        }
    }
}

impl Roster {
    pub fn update(&self, link: u64, change: impl FnOnce(&mut LinkState)) {
        self.links.send_modify(|links| {
            if let Some(state) = links.get_mut(&link) {
                change(state);
            }
        });
    }

    pub fn any(&self, is_wanted: impl Fn(u64, &LinkState) -> bool) -> bool {
        self.links.borrow().iter().any(|(number, state)| is_wanted(*number, state))
    }

    /// Reserves a scheduler for one link. Returns false if another link has it.
    pub fn claim(&self, link: u64, incarnation: &str) -> bool {
        self.links.send_if_modified(|links| {
            let is_free = !is_claimed(links, incarnation);
            if let Some(state) = links.get_mut(&link).filter(|_| is_free) {
                state.incarnation = Some(incarnation.to_owned());
            }
            is_free
        })
    }

    pub async fn until_free(&self, incarnation: &str) {
        let _ = self.links.subscribe().wait_for(|links| !is_claimed(links, incarnation)).await;
    }
}

fn is_claimed(links: &BTreeMap<u64, LinkState>, incarnation: &str) -> bool {
    links.values().any(|state| state.incarnation.as_deref() == Some(incarnation))
}
