//! The peer as its manager knows it.

use std::net::SocketAddr;

use anyhow::Context;
use d7y_identity::Identity;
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
