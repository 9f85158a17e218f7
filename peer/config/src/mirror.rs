//! The keys of the registry mirror.

use std::net::SocketAddr;

use d7y_chassis::config::{Fault, HumanDuration, Validate};
use d7y_origin::is_registry;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::fault::fault_if;

/// A mirror of all registries for programs of this node that pull whole images.
#[derive(Debug, Clone, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct MirrorConfig {
    /// IP address and port of the registry mirror for Docker, Podman, CRI-O, buildkit and containerd, such as `127.0.0.1:4001`;
    /// null disables it. Clients can pull only what their own login allows.
    pub listen: Option<SocketAddr>,
    /// Registry to use when a client names none, as is the case with Docker.
    pub default_registry: String,
    /// Registries, as clients name them, to which the mirror forwards pushes and deletions. Requests carry the client's own
    /// login, but use this host's address and client certificate.
    pub push_to: Vec<String>,
    pub offline: OfflineConfig,
}

/// Pulls of cached images while their registry is down or has deleted them. These keys also apply to the kubelet's pulls
/// through the snapshotter, without a mirror.
#[derive(Debug, Clone, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct OfflineConfig {
    /// Time without a response after which a registry counts as unreachable, for requests that the cache can answer and for
    /// containerd, which then contacts the registry itself.
    pub after: HumanDuration,
    /// How long any client may pull a cached repository while its registry is unreachable, counted from the registry's last
    /// successful anonymous response. It does not limit the kubelet's pulls by digest. 0s disables both.
    pub public_for: HumanDuration,
    /// How long a client may pull a cached private repository while its registry is unreachable, counted from when the registry
    /// last accepted the same password or token. For the kubelet's pulls `access.proofLifetime` applies instead, and 0s disables them.
    pub private_for: HumanDuration,
    /// Also resolve tags while their registry is unreachable, to the image that each had at its last pull or preheat on this node. That image may be outdated.
    /// Otherwise only images that are named by digest are served.
    pub tags: bool,
}

impl Default for MirrorConfig {
    fn default() -> Self {
        let (default_registry, offline) = ("docker.io".to_owned(), OfflineConfig::default());
        Self { listen: None, default_registry, push_to: Vec::new(), offline }
    }
}

impl Default for OfflineConfig {
    fn default() -> Self {
        let [after, public_for, private_for] = [10, 7 * 24 * 3600, 3600].map(HumanDuration::from_secs);
        Self { after, public_for, private_for, tags: false }
    }
}

impl Validate for MirrorConfig {
    fn validate(&self) -> Vec<Fault> {
        let host = "must be host or host:port, without scheme, login or path";
        let faults = [
            fault_if(!is_registry(&self.default_registry), "mirror.defaultRegistry", host),
            fault_if(!self.push_to.iter().all(|name| is_registry(name)), "mirror.pushTo", host),
            fault_if(self.offline.after.get().is_zero(), "mirror.offline.after", "must be longer than 0s"),
        ];
        faults.into_iter().flatten().collect()
    }
}
