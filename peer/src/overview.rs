//! What the control plane knows of this peer's place in the cluster, kept for `GET /status`.

use std::collections::BTreeMap;

use d7y_peer_engine::cache::completion::{Completer, Incomplete};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchedulersView {
    pub connected: usize,
    /// The schedulers that the configuration, the manager or gossip names.
    pub listed: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipView {
    /// The live members, including this peer.
    pub members: usize,
    /// This peer is the only member, although `gossip.join` names others.
    pub isolated: bool,
}

impl SchedulersView {
    /// Takes each link's entry in the list of schedulers, and whether the link has a session.
    ///
    /// A name often has addresses on which no scheduler listens, so an entry counts once for each session, and at least once.
    pub(crate) fn of<'a>(links: impl Iterator<Item = (&'a str, bool)>) -> Self {
        let mut sessions: BTreeMap<&str, usize> = BTreeMap::new();
        for (entry, is_connected) in links {
            *sessions.entry(entry).or_default() += usize::from(is_connected);
        }
        let listed = sessions.values().map(|count| (*count).max(1)).sum();
        Self { connected: sessions.values().sum(), listed }
    }
}

/// An incomplete layer of one of this node's images, whose download is stuck.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RiskView {
    /// `sha256:...`
    pub digest: String,
    /// The layer's registry and repository.
    pub repository: String,
    pub cause: String,
}

impl RiskView {
    pub(crate) fn all(completer: &Completer) -> Vec<Self> {
        let view = |layer: &Incomplete| {
            let (digest, repository) = (layer.task.to_string(), layer.repository.clone());
            Some(Self { digest, repository, cause: layer.risk.clone()? })
        };
        completer.incomplete().iter().filter_map(view).collect()
    }

    /// One sentence about all of them, or `None` if there are none.
    pub fn summary(layers: &[Self]) -> Option<String> {
        let Self { repository, cause, .. } = layers.first()?;
        let others = layers.iter().any(|layer| layer.repository != *repository);
        let images = if others {
            format!("images of {repository} and others")
        } else {
            format!("an image of {repository}")
        };
        Some(format!("{images} cannot be downloaded completely: {cause}"))
    }
}
