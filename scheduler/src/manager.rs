//! How the manager knows of this scheduler and its peers.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use d7y_chassis::obstacle::Obstacle;
use d7y_chassis::tasks::until;
use d7y_chassis::{OnEnd, Reloads, Tasks};
use d7y_identity::{Component, Identity};
use d7y_manager_client::{Asking, Crowd, Discovered, Member};
use d7y_proto::manager::{Kind, Peer, Register, Role};
use d7y_scheduler_core as core;
use tokio::sync::watch;

use crate::config::Config;
use crate::hub::Hub;

/// Keeps alive with the manager, if there is one.
pub(crate) fn keep_alive(
    config: &Config,
    identity: Identity,
    server: SocketAddr,
    hub: &Arc<Hub>,
    tasks: &Tasks,
) {
    if !config.manager.is_set() {
        return;
    }
    let address = match config.advertise.is_empty() {
        true => server.to_string(),
        false => config.advertise.clone(),
    };
    let register = Register {
        kind: Kind::Scheduler.into(),
        name: identity.name().to_string(),
        cluster: config.manager.cluster.clone(),
        address,
        version: crate::DAEMON.version.to_owned(),
    };
    let member = Member { register, crowd: Sessions { hub: hub.clone(), said: None } };
    let staying = d7y_manager_client::keep_alive(config.manager.clone(), identity, member);
    tasks.run("manager", OnEnd::Fatal, until(tasks.shutdown().closing(), staying));
}

/// What this scheduler shows to its peers and its manager.
pub(crate) fn identity(config: &Config) -> anyhow::Result<Identity> {
    let name = config.name_or_host_name().context("cannot read the host's name; set name")?;
    let identity = Identity::open(&config.cluster, &name, &[Component::Scheduler], config.server.listen.ip());
    Ok(identity.map_err(Obstacle::configured)?)
}

/// Asks the manager, if there is one, for settings and for its word on certificates. Settings are not kept on disk: without the manager
/// a scheduler starts with its own.
pub(crate) fn discover(
    config: &Config,
    identity: Identity,
    tasks: &Tasks,
) -> Option<watch::Receiver<Discovered>> {
    if !config.manager.is_set() {
        return None;
    }
    let asking = Asking {
        kind: Kind::Scheduler,
        is_member: true,
        ..Asking::new(&config.manager, &identity, crate::DAEMON.version)
    };
    let (known, discovered) = watch::channel(Discovered::default());
    let discovering = d7y_manager_client::discover(asking, known);
    tasks.run("discovery", OnEnd::Fatal, until(tasks.shutdown().closing(), discovering));
    Some(discovered)
}

/// Has the manager's settings taken over.
pub(crate) fn follow(discovered: watch::Receiver<Discovered>, tasks: &Tasks, reloads: &Reloads<Config>) {
    let following = d7y_manager_client::settings(discovered, reloads.manager());
    tasks.run("managed settings", OnEnd::Fatal, until(tasks.shutdown().closing(), following));
}

struct Sessions {
    hub: Arc<Hub>,
    /// The state of the crowd that the manager was told of last.
    said: Option<u64>,
}

impl Crowd for Sessions {
    fn peers(&mut self, fresh: bool) -> Option<Vec<Peer>> {
        let (peers, crowd) = self.hub.peers(self.said.filter(|_| !fresh))?;
        self.said = Some(crowd);
        Some(peers.into_iter().map(peer).collect())
    }
}

fn peer(info: core::PeerInfo) -> Peer {
    let role = match info.role {
        d7y_types::Role::Node => Role::Node,
        d7y_types::Role::Seed => Role::Seed,
    };
    Peer { name: info.id.to_string(), role: role.into(), address: info.address }
}
