//! The keys of the registry mirror.

use std::net::SocketAddr;

use d7y_chassis::config::{Fault, HumanDuration, Validate};
use d7y_origin::is_registry;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A mirror of all registries for programs of this node that pull whole images.
#[derive(Debug, Clone, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct MirrorConfig {
    /// Where Docker, Podman, CRI-O, buildkit and containerd find it, such as `127.0.0.1:4001`; null for nowhere. Clients get what their own
    /// login opens.
    pub listen: Option<SocketAddr>,
    /// The registry that is meant where a client names none, as Docker does.
    pub default_registry: String,
    /// Registries, as clients name them, to which pushes and deletions are passed on. Whoever reaches the mirror comes there with his own
    /// login, but from this host's address and with its client certificate.
    pub push_to: Vec<String>,
    pub offline: OfflineConfig,
}

/// Pulls of what has been pulled here before, while its registry is away.
#[derive(Debug, Clone, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct OfflineConfig {
    /// A registry that is silent for this long counts as away, for a request that can be answered without it.
    pub after: HumanDuration,
    /// The time for which anybody is given what is kept of a repository, since the registry last let in a client without a login; 0s for never.
    pub public_for: HumanDuration,
    /// The same for a client that shows the very password or token which the registry let in.
    pub private_for: HumanDuration,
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
        Self { after, public_for, private_for }
    }
}

impl Validate for MirrorConfig {
    fn validate(&self) -> Vec<Fault> {
        let host = "is host or host:port, without scheme, login and path";
        let checks = [
            (is_registry(&self.default_registry), "mirror.defaultRegistry", host),
            (self.push_to.iter().all(|name| is_registry(name)), "mirror.pushTo", host),
            (
                self.offline.after != HumanDuration::from_secs(0),
                "mirror.offline.after",
                "must be above 0, or no registry is waited for",
            ),
        ];
        checks
            .into_iter()
            .filter(|(holds, ..)| !holds)
            .map(|(_, key, problem)| Fault::new(key, problem))
            .collect()
    }
}
