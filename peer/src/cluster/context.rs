//! The parts of the peer that all scheduler sessions use.

use std::sync::Arc;

use d7y_origin::BudgetTurns;
use d7y_peer_core::Event;
use d7y_peer_engine::cluster::Cluster;
use d7y_proto::scheduler::{Announce, EndPreheat, PeerMessage, Preheat, PullGrant, Query};
use tokio::sync::{Notify, mpsc};

use super::roster::Roster;
use crate::services::Services;

pub(super) struct Context {
    pub services: Arc<Services>,
    pub cluster: Arc<Cluster>,
    pub inspected: Notify,
    pub announce: Announce,
    pub ask_manager: Arc<Notify>,
    pub orders: mpsc::Sender<Order>,
    pub roster: Roster,
}

/// An order from a scheduler about the content of this peer's disk.
#[derive(Debug)]
pub enum Order {
    /// A grant that opens layers for a limited time.
    Grant(PullGrant),
    Preheat(Preheat),
    End(EndPreheat),
    /// A query, with the session on which to answer it.
    Query(Query, mpsc::WeakSender<PeerMessage>),
    /// These jobs have lost the session that ordered them. They end unless a scheduler orders them again soon.
    Anew(Vec<String>),
}

impl Context {
    pub fn budgets(&self) -> &BudgetTurns {
        self.services.origin.budgets()
    }

    pub async fn tell(&self, event: Event) {
        self.services.engine.downloader.fetcher().feed(event).await;
    }

    pub async fn order(&self, order: Order) {
        // The preheater ends with the peer.
        let _ = self.orders.send(order).await;
    }
}
