//! The sockets of the links that the core has numbered.

use std::collections::HashMap;
use std::sync::Arc;

use d7y_identity::Identity;
use d7y_peer_core::policy::{PARENT_GREETS, REDIALS};
use d7y_peer_core::{Event, LinkEvent, Parent, ParentId};
use d7y_transfer::{Client, Connection, ParentWidth, Throttle};
use d7y_types::{Moment, PackId};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::context::FetchContext;
use super::handle::Command;
use crate::failure::chain;
use crate::metrics::Metrics;

pub(super) struct Links {
    me: Identity,
    download: Throttle,
    width: ParentWidth,
    metrics: Arc<Metrics>,
    dialling: HashMap<ParentId, Parent>,
    connected: HashMap<ParentId, Link>,
    /// One task per link; they end with the loop.
    tasks: JoinSet<()>,
    commands: mpsc::Sender<Command>,
}

pub(super) struct Link {
    pub parent: Parent,
    pub client: Client,
    /// When the parent was last told that a program waits for a file.
    pub told_of_reader: Option<Moment>,
}

/// What all of this peer's links share.
struct LinkLimits {
    download: Throttle,
    width: ParentWidth,
}

impl Links {
    pub fn new(context: &FetchContext, commands: mpsc::Sender<Command>) -> Self {
        let (dialling, connected, tasks) = Default::default();
        let (me, download, metrics) =
            (context.identity.clone(), context.download.clone(), context.metrics.clone());
        Self { me, download, width: context.width.clone(), metrics, dialling, connected, tasks, commands }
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
        let (me, commands) = (self.me.clone(), self.commands.clone());
        let limits = LinkLimits { download: self.download.clone(), width: self.width.clone() };
        self.tasks.spawn(attend(link, parent.address.clone(), me, limits, commands));
        self.dialling.insert(link, parent);
    }

    /// Takes in the end of dialling; gives the id of the peer that has answered.
    pub fn dialled(&mut self, link: ParentId, client: Option<Client>) -> Option<Arc<str>> {
        let (parent, client) = self.dialling.remove(&link).zip(client)?;
        let peer = client.peer_id().into();
        self.connected.insert(link, Link { parent, client, told_of_reader: None });
        self.count();
        Some(peer)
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
        self.metrics.connected_parents.set(self.connected.len() as i64);
        self.metrics.tally.set_parents(self.connected.values().map(|link| link.parent.clone()));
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
async fn attend(
    link: ParentId,
    address: Arc<str>,
    me: Identity,
    limits: LinkLimits,
    commands: mpsc::Sender<Command>,
) {
    let (client, connection) = dial(&address, &me).await.unzip();
    let _ = commands.send(Command::Dialled { link, client }).await;
    let Some(connection) = connection else { return };
    let wrap = |said, reservation| Command::Said { link, said, reservation };
    let connection = connection.within(limits.download).widened(&limits.width, address.to_string());
    if let Err(error) = connection.run(&commands, wrap).await {
        tracing::debug!(%address, error = chain(&error), "the connection to a parent peer ended");
    }
    let _ = commands.send(Command::Event(Event::Link(link, LinkEvent::Lost))).await;
}
