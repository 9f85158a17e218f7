//! The peer as its manager knows it.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::Context;
use d7y_identity::{Component, Identity, IdentityError};
use d7y_manager_client::Asking;
use d7y_proto::manager::Whereabouts;

use super::{Config, Role};
use crate::daemon::DAEMON;

impl Config {
    /// `peerId`, or else the host's name.
    pub fn name(&self) -> anyhow::Result<String> {
        if !self.peer_id.is_empty() {
            return Ok(self.peer_id.clone());
        }
        let name = nix::unistd::gethostname().context("cannot read the host's name; set peerId")?;
        Ok(name.to_string_lossy().into_owned())
    }

    /// The identity that this peer shows to others: under `name`, unless its certificate has another.
    pub fn identity(&self, name: &str) -> Result<Identity, IdentityError> {
        let mut components = vec![Component::Peer];
        components.extend((self.role == Role::Seed).then_some(Component::Seed));
        let (mut cluster, store) = (self.cluster.clone(), &self.store.directory);
        if cluster.state_file.as_os_str().is_empty() {
            // Not in a cache that may be deleted: after a change of the secret only this file has the new authority.
            let directory = if cluster.has_default_secret_file() { Path::new("/var/lib/d7y") } else { store };
            cluster.state_file = directory.join("cluster.json");
        }
        match self.gossip.is_enabled() {
            true => {
                let listens = [self.transfer.listen.ip(), self.gossip.listen.ip()];
                let widest = listens.into_iter().find(|ip| !ip.is_loopback()).unwrap_or(listens[0]);
                Identity::open_for_gossip(&cluster, name, &components, widest)
            }
            false => Identity::open(&cluster, name, &components, self.transfer.listen.ip()),
        }
    }

    /// The question for this peer's cluster. A seed is of the one that it has registered in, whatever its address.
    pub fn asking(&self, identity: &Identity) -> Asking {
        let advertised = self.transfer.advertise.parse().unwrap_or(self.transfer.listen);
        let ip = Some(advertised).filter(|address: &SocketAddr| !address.ip().is_unspecified());
        let whereabouts = Whereabouts {
            ip: ip.map(|address| address.ip().to_string()).unwrap_or_default(),
            idc: self.manager.idc.clone(),
            location: self.manager.location.clone(),
        };
        Asking {
            whereabouts: (self.role == Role::Node).then_some(whereabouts),
            file: Some(self.discovered_file()),
            is_member: self.role == Role::Seed,
            ..Asking::new(&self.manager, identity, DAEMON.version)
        }
    }
}
