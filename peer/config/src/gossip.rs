//! The `gossip` section: a cluster without scheduler processes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use d7y_chassis::config::{ConfigError, Fault};
use d7y_types::is_address;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::fault::fault_if;
use super::{Config, Role};

#[derive(Debug, Clone, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct GossipConfig {
    /// The host:port of one or more members' `gossip.listen`. Setting it turns gossip on: peers find each other, and three of them run a
    /// scheduler. A name may have many addresses and is resolved again at least every 30 s. One live member is enough, and the list may
    /// include this peer. Every member needs the cluster secret itself; join tokens and your own CA do not work.
    pub join: Vec<String>,
    /// IP address and port for gossip (UDP), and for the scheduler while this peer runs one (TCP).
    pub listen: SocketAddr,
    /// IP address and port at which other members reach `listen`. Default: the IP address in `listen` or `transfer.advertise`, or else this
    /// host's address on the route to the `join` addresses.
    pub advertise: Option<SocketAddr>,
    /// Which peers are trusted for the content of image layers. Required with `join`. With `members`, every node holds the cluster's
    /// `index.key`: the registry is read once, but one compromised node can make all nodes run any content. With `listed`, only seeds may
    /// hold it: without a seed, every node downloads and indexes each layer in full before it starts a container.
    pub layer_trust: Option<LayerTrust>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LayerTrust {
    Members,
    Listed,
}

impl Default for GossipConfig {
    fn default() -> Self {
        let listen = (Ipv4Addr::UNSPECIFIED, Self::PORT).into();
        Self { join: Vec::new(), listen, advertise: None, layer_trust: None }
    }
}

impl GossipConfig {
    pub const PORT: u16 = 4007;

    pub fn is_enabled(&self) -> bool {
        !self.join.is_empty()
    }
}

impl Config {
    /// The IP address at which other members reach this peer, if the configuration has one.
    pub fn gossip_ip(&self) -> Option<IpAddr> {
        let addresses =
            [self.gossip.advertise, Some(self.gossip.listen), self.transfer.advertise.parse().ok()];
        addresses.into_iter().flatten().map(|address| address.ip()).find(|ip| !ip.is_unspecified())
    }

    /// Checks that this host holds the cluster's signing key if and only if `gossip.layerTrust` says so. Reads the disk.
    pub fn check_layer_trust(&self) -> Result<(), ConfigError> {
        let (trust, file) = (&self.index_trust, self.index_trust.signing_key_file.display());
        let has_file = trust.signing_key_file.exists();
        let problem = match self.gossip.layer_trust.filter(|_| self.gossip.is_enabled()) {
            Some(LayerTrust::Members) if !has_file && trust.signing_key.is_empty() => format!(
                "`members` needs the cluster's signing key on every host, but {file} does not exist; copy it from the host \
                 where `d7y cluster init` ran"
            ),
            Some(LayerTrust::Listed) if has_file && self.role == Role::Node => format!(
                "`listed` means that nodes cannot sign layers for each other, but this node holds the signing key {file}; \
                 move the file off this host, or set `members`"
            ),
            _ => return Ok(()),
        };
        Err(ConfigError::Faults(vec![Fault::new("gossip.layerTrust", problem)]))
    }

    pub(super) fn gossip_faults(&self) -> Vec<Fault> {
        let gossip = &self.gossip;
        if !gossip.is_enabled() {
            return Vec::new();
        }
        let conflicts = [
            ("scheduler.address", !self.scheduler.address.is_empty()),
            ("manager.address", self.manager.is_set()),
            ("standalone", self.standalone),
        ];
        let conflicts = conflicts.into_iter().filter(|(_, is_set)| *is_set);
        let conflicts =
            conflicts.map(|(key, _)| format!("cannot be combined with {key}; remove one of the two"));
        let malformed = gossip.join.iter().filter(|address| !is_address(address));
        let malformed = malformed.map(|address| {
            format!("{address:?} is not of the form host:port; the usual port is {}", GossipConfig::PORT)
        });
        let mut faults: Vec<_> =
            conflicts.chain(malformed).map(|text| Fault::new("gossip.join", text)).collect();
        let is_unusable =
            |to: &SocketAddr| to.ip().is_unspecified() || to.ip().is_multicast() || to.port() == 0;
        if let Some(address) = gossip.advertise.filter(is_unusable) {
            let problem =
                format!("other members cannot reach {address}; write this host's own address and port");
            faults.push(Fault::new("gossip.advertise", problem));
        }
        let problem = "is required with gossip.join; set `members` to let every node sign layers for the others, or \
                       `listed` to trust only seeds (see docs/explanation/modes.md)";
        faults.extend(fault_if(gossip.layer_trust.is_none(), "gossip.layerTrust", problem));
        faults
    }
}
