//! The sockets of the links that the core has numbered.

use std::collections::HashMap;
use std::sync::Arc;

use d7y_identity::Identity;
use d7y_peer_core::policy::{PARENT_GREETS, REDIALS};
use d7y_peer_core::{Event, LinkEvent, Parent, ParentId};
use d7y_transfer::{Client, Connection};
use d7y_types::{Moment, PackId};
use tokio::task::JoinSet;

use super::context::FetchContext;
use super::handle::Command;
use crate::failure::chain;

pub(super) struct Links {
    context: Arc<FetchContext>,
    connected: HashMap<ParentId, Link>,
    /// One task per link; they end with the loop.
    tasks: JoinSet<()>,
}

pub(super) struct Link {
    pub parent: Parent,
    pub client: Client,
    /// When the parent was last told that a program waits for a file.
    pub told_of_reader: Option<Moment>,
}

impl Links {
    pub fn new(context: Arc<FetchContext>) -> Self {
        Self { context, connected: HashMap::new(), tasks: JoinSet::new() }
    }

    pub fn get(&self, link: ParentId) -> Option<&Link> {
        self.connected.get(&link)
    }

    pub fn get_mut(&mut self, link: ParentId) -> Option<&mut Link> {
        self.connected.get_mut(&link)
    }

    pub fn unbind(&self, pack: PackId) {
        self.connected.values().for_each(|link| link.client.unbind(pack));
    }

    pub fn dial(&mut self, link: ParentId, parent: Parent) {
        self.tasks.spawn(attend(link, parent, self.context.clone()));
    }

    /// Takes in the end of dialling; gives the id of the peer that has answered.
    pub fn dialled(&mut self, link: ParentId, parent: Parent, client: Client) -> Arc<str> {
        let peer = client.peer_id().into();
        self.connected.insert(link, Link { parent, client, told_of_reader: None });
        self.count();
        peer
    }

    pub fn remove(&mut self, link: ParentId) {
        if let Some(gone) = self.connected.remove(&link) {
            tracing::debug!(address = %gone.parent.address, "lost the connection to a parent peer");
            self.count();
        }
    }

    /// Takes in the tasks that have ended.
    pub fn reap(&mut self) {
        while let Some(ended) = self.tasks.try_join_next() {
            if let Err(panic) = ended {
                tracing::error!(error = chain(&panic), "the connection to a parent peer was lost");
            }
        }
    }

    fn count(&self) {
        let metrics = &self.context.parts.metrics;
        metrics.connected_parents.set(self.connected.len() as i64);
        metrics.tally.set_parents(self.connected.values().map(|link| link.parent.clone()));
    }
}

/// Several times, if need be.
async fn dial(address: &str, me: &Identity) -> Option<(Client, Connection)> {
    let mut pauses = REDIALS.iter();
    loop {
        match Client::connect(address, me, PARENT_GREETS).await {
            Ok(connected) => return Some(connected),
            Err(error) => {
                tracing::debug!(%address, error = chain(&error), "cannot connect to a parent peer");
            }
        }
        tokio::time::sleep(*pauses.next()?).await;
    }
}

/// Connects to a parent and passes on what it says until the connection ends, or the loop drops the client.
async fn attend(link: ParentId, parent: Parent, context: Arc<FetchContext>) {
    let (FetchContext { parts, fetcher, width, .. }, address) = (&*context, parent.address.clone());
    let Some((client, connection)) = dial(&address, &parts.identity).await else {
        return fetcher.feed(Event::Link(link, LinkEvent::Unreachable)).await;
    };
    fetcher.send(Command::Dialled { link, parent, client }).await;
    let wrap = |said, reservation| Command::Said { link, said, reservation };
    let connection = connection.within(parts.rates.download.clone()).widened(width, address.to_string());
    if let Err(error) = connection.run(fetcher.commands(), wrap).await {
        tracing::debug!(%address, error = chain(&error), "the connection to a parent peer ended");
    }
    fetcher.feed(Event::Link(link, LinkEvent::Lost)).await;
}
