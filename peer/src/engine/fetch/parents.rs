//! The connections to parents. Whom to connect to is the core's to say ([`Links`]).

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use d7y_identity::Identity;
use d7y_peer_core::policy::REDIALS;
use d7y_peer_core::{LayerKey, Links, Parent, ParentId, Planner};
use d7y_transfer::{Client, Connection, Throttle};
use d7y_types::{Moment, PackId};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::context::FetchContext;
use super::handle::Command;
use crate::engine::failure::chain;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Parents {
    me: Identity,
    download: Throttle,
    links: Links,
    connected: HashMap<ParentId, Connected>,
    /// One task per parent; they end with the loop.
    tasks: JoinSet<()>,
    next_id: u32,
    commands: mpsc::Sender<Command>,
}

pub(super) struct Connected {
    pub parent: Parent,
    pub client: Client,
}

impl Parents {
    pub fn new(context: &FetchContext, commands: mpsc::Sender<Command>) -> Self {
        let (links, connected, tasks) = Default::default();
        let (me, download) = (context.identity.clone(), context.download.clone());
        Self { me, download, links, connected, tasks, next_id: 0, commands }
    }

    pub fn len(&self) -> usize {
        self.connected.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = Parent> {
        self.connected.values().map(|connected| connected.parent.clone())
    }

    /// Tells the planner whose connections have gone, and which parents of each layer are named and connected.
    pub fn tell<'a>(
        &self,
        planner: &mut Planner,
        gone: Vec<ParentId>,
        layers: impl Iterator<Item = (LayerKey, &'a [Parent])>,
    ) {
        gone.into_iter().for_each(|parent| planner.remove_parent(parent));
        for (layer, named) in layers {
            let connected = self.connected.iter().filter(|(_, connected)| named.contains(&connected.parent));
            planner.set_parents(layer, named, connected.map(|(id, _)| *id).collect());
        }
    }

    pub fn get(&self, id: ParentId) -> Option<&Connected> {
        self.connected.get(&id)
    }

    pub fn id_of(&self, parent: &Parent) -> Option<ParentId> {
        self.connected
            .iter()
            .find(|(_, connected)| connected.parent.address == parent.address)
            .map(|(id, _)| *id)
    }

    pub fn unbind(&self, pack: PackId) {
        self.connected.values().for_each(|connected| connected.client.unbind(pack));
    }

    /// Binds layers at the parents that they name, dials those that are not there, and returns those whose connections are of
    /// no more use.
    pub fn tend<'a>(
        &mut self,
        named: impl Iterator<Item = (&'a Parent, PackId)>,
        now: Moment,
    ) -> Vec<ParentId> {
        let by_address: HashMap<&str, ParentId> =
            self.connected.iter().map(|(id, connected)| (&*connected.parent.address, *id)).collect();
        let (mut layers, mut useless) = (HashMap::<Parent, u32>::new(), HashSet::new());
        for (parent, pack) in named {
            let id = by_address.get(&*parent.address);
            useless.extend(id.filter(|id| !self.connected[id].client.bind(pack)));
            *layers.entry(parent.clone()).or_default() += 1;
        }
        useless.extend(self.links.to_drop(&layers));
        useless.iter().for_each(|id| self.remove(*id, now));
        for parent in self.links.to_dial(&layers, now) {
            self.next_id += 1;
            let (id, me, commands) = (ParentId(self.next_id), self.me.clone(), self.commands.clone());
            self.tasks.spawn(attend(id, parent, me, self.download.clone(), commands));
        }
        useless.into_iter().collect()
    }

    /// Takes in the end of dialling; true when the parent can be asked from now on.
    pub fn dialled(&mut self, id: ParentId, parent: Parent, client: Option<Client>, now: Moment) -> bool {
        let Some(client) = client else {
            self.links.unreachable(&parent, now);
            return false;
        };
        let stays = self.links.connected(id, &parent, client.peer_id(), now);
        if stays {
            self.connected.insert(id, Connected { parent, client });
        }
        stays
    }

    pub fn remove(&mut self, id: ParentId, now: Moment) {
        self.links.ended(id, now);
        if let Some(gone) = self.connected.remove(&id) {
            tracing::debug!(address = %gone.parent.address, "lost the connection to a parent");
        }
    }

    pub fn hangs(&mut self, id: ParentId, now: Moment) {
        self.links.hangs(id, now);
    }

    /// Whom nobody is to count on, of these.
    pub fn left_alone(&self, parents: &[Parent], now: Moment) -> Vec<Parent> {
        let left = parents.iter().filter(|parent| self.links.is_left_alone(&parent.address, now));
        left.cloned().collect()
    }

    /// A parent sent a piece that is what it should be.
    pub fn kept_its_word(&mut self, id: ParentId, planner: &mut Planner) {
        self.links.kept_its_word(id);
        planner.doubt(id, self.links.is_doubted(id));
    }

    /// A parent sent a piece that is not. True when the parent is to be left.
    pub fn lied(&mut self, id: ParentId, planner: &mut Planner, now: Moment) -> bool {
        let is_left = self.links.lied(id, now);
        planner.doubt(id, self.links.is_doubted(id));
        is_left
    }

    pub fn note_ended(&mut self) {
        while let Some(ended) = self.tasks.try_join_next() {
            if let Err(panic) = ended {
                tracing::error!(error = chain(&panic), "a parent's connection was lost");
            }
        }
    }
}

/// Several times, if need be.
async fn dial(address: &str, me: &Identity) -> Option<(Client, Connection)> {
    let mut pauses = REDIALS.iter();
    loop {
        match Client::connect(address, me, CONNECT_TIMEOUT).await {
            Ok(connected) => return Some(connected),
            Err(error) => {
                tracing::debug!(%address, error = chain(&error), "cannot connect to a parent");
            }
        }
        tokio::time::sleep(*pauses.next()?).await;
    }
}

/// Connects to a parent and passes on what it says until the connection ends, or the loop drops the client.
async fn attend(
    id: ParentId,
    parent: Parent,
    me: Identity,
    download: Throttle,
    commands: mpsc::Sender<Command>,
) {
    let address = parent.address.clone();
    let Some((client, connection)) = dial(&address, &me).await else {
        let _ = commands.send(Command::Connected { id, parent, client: None }).await;
        return;
    };
    let _ = commands.send(Command::Connected { id, parent, client: Some(client) }).await;
    if let Err(error) =
        connection.within(download).run(&commands, |event| Command::Event { parent: id, event }).await
    {
        tracing::debug!(%address, error = chain(&error), "the connection to a parent ended");
    }
    let _ = commands.send(Command::Lost(id)).await;
}
