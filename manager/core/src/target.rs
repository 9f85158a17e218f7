//! The peers that a job is for, and the platforms that each of them needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use d7y_types::rendezvous::{self, NameHash};
use d7y_types::{Role, Sha256Digest};

use crate::node::{Agent, Node, Pod};
use crate::scope::Scope;
use crate::selector::{Labels, Selector};

/// A peer's cluster and name.
pub type PeerKey = (i64, String);

/// A cluster as the manager sees it now.
#[derive(Debug, Clone, Default)]
pub struct Cluster {
    pub id: i64,
    pub name: String,
    /// One sentence, if no scheduler of the cluster answers.
    pub outage: Option<String>,
    /// A scheduler has just started, so more peers may still connect.
    pub is_settling: bool,
    /// Its nodes are Kubernetes Nodes, so a peer without a Node runs no pod.
    pub is_kubernetes: bool,
    /// The connected and the offline peers, by name. A Node without a peer is an offline one.
    pub peers: Arc<BTreeMap<String, Peer>>,
}

#[derive(Debug, Clone)]
pub struct Peer {
    pub role: Role,
    pub is_connected: bool,
    /// Empty for an offline peer.
    pub platform: String,
    /// None for an offline peer whose labels are unknown. Every selector matches such a peer, so that it counts as missing.
    pub labels: Option<Labels>,
    pub node: Option<Node>,
}

/// The peers that one job is for, and how many of them must have its content.
#[derive(Debug, Clone)]
pub struct Target {
    pub clusters: Vec<i64>,
    pub scope: Scope,
    /// Applies to nodes only.
    pub selector: Selector,
    /// Set for a workload. Only nodes that could run it are chosen.
    pub pod: Option<Pod>,
    /// Leaves out the Nodes that are not meant to run d7y. Otherwise they count as missing.
    pub allows_absent: bool,
    /// In a cluster that has named peers, the scope and the selector do not apply.
    pub named: Vec<PeerKey>,
    /// A percentage. Without it, every chosen peer must have the content.
    pub min_share: Option<u32>,
}

impl Target {
    pub fn new(clusters: Vec<i64>, scope: Scope) -> Self {
        let (selector, pod, allows_absent, named, min_share) = Default::default();
        Self { clusters, scope, selector, pod, allows_absent, named, min_share }
    }

    /// The nodes among which the scope chooses, whether or not they are connected.
    pub fn nodes<'a>(&self, cluster: &'a Cluster) -> impl Iterator<Item = (&'a str, &'a Peer)> {
        self.candidates(cluster, Role::Node)
    }

    /// The peers that a job would choose now, and the offline ones that it would miss. If the scope needs only some, they are examples.
    pub fn peers<'a>(&'a self, cluster: &'a Cluster) -> Vec<(&'a str, &'a Peer)> {
        let mut names = self.choose(cluster, &BTreeSet::new(), &Sha256Digest([0; 32]));
        let missed = self.missed(cluster, &names.iter().copied().collect());
        names.extend(missed);
        names.into_iter().filter_map(|name| Some((name, cluster.peers.get(name)?))).collect()
    }

    /// The platforms of the connected nodes that the job could choose in this cluster. A seed needs all of them.
    pub fn platforms<'a>(&self, cluster: &'a Cluster) -> BTreeSet<&'a str> {
        let mut named = self.named_in(cluster).filter_map(|name| cluster.peers.get(name)).peekable();
        let only_nodes: Option<Vec<_>> = named.peek().is_some().then(|| named.collect());
        let nodes = match only_nodes.filter(|peers| peers.iter().all(|peer| peer.role == Role::Node)) {
            Some(nodes) => nodes,
            None => self.candidates(cluster, Role::Node).map(|(_, peer)| peer).collect(),
        };
        nodes.into_iter().filter(|peer| peer.is_connected).map(|peer| peer.platform.as_str()).collect()
    }

    /// The peers to add to those `chosen` so far. `key` ranks the candidates if the scope needs only some.
    pub(crate) fn choose<'a>(
        &'a self,
        cluster: &'a Cluster,
        chosen: &BTreeSet<&str>,
        key: &Sha256Digest,
    ) -> Vec<&'a str> {
        if self.has_named_in(cluster) {
            return self.named_in(cluster).filter(|name| !chosen.contains(name)).collect();
        }
        let connected = self.in_scope(cluster).filter(|(_, peer)| peer.is_connected);
        let (known, mut new): (Vec<_>, Vec<_>) =
            connected.map(|(name, _)| name).partition(|name| chosen.contains(name));
        let wanted = match self.scope {
            Scope::AllPeers | Scope::AllSeeds => return new,
            scope => scope.count_of(known.len() + new.len()).saturating_sub(chosen.len()),
        };
        if wanted > 0 {
            rendezvous::rank(&mut new, key, |name| (NameHash::of(name), *name));
        }
        new.truncate(wanted);
        new
    }

    /// The offline peers that the job would have chosen too.
    pub(crate) fn missed<'a>(&self, cluster: &'a Cluster, chosen: &BTreeSet<&str>) -> Vec<&'a str> {
        if self.has_named_in(cluster) {
            return Vec::new();
        }
        let others =
            self.in_scope(cluster).filter(|(name, peer)| !peer.is_connected && !chosen.contains(name));
        let wanted = match self.scope {
            Scope::AllPeers | Scope::AllSeeds => usize::MAX,
            scope => scope.count_of(self.in_scope(cluster).count()).saturating_sub(chosen.len()),
        };
        others.map(|(name, _)| name).take(wanted).collect()
    }

    /// False for a seed in a job for all peers, whose share is a share of the nodes.
    pub(crate) fn counts(&self, cluster: &Cluster, name: &str) -> bool {
        self.scope != Scope::AllPeers || self.has_named_in(cluster) || !cluster.is_seed(name)
    }

    /// False for a chosen node that the pod can no longer run on, such as one that was cordoned or deleted meanwhile.
    pub(crate) fn still_needs(&self, cluster: &Cluster, name: &str) -> bool {
        let peer = cluster.peers.get(name).filter(|_| self.pod.is_some() && !self.has_named_in(cluster));
        peer.is_none_or(|peer| self.selects(cluster, peer))
    }

    /// The Nodes that only `allows_absent` leaves out.
    pub(crate) fn left_out<'a>(&'a self, cluster: &'a Cluster) -> impl Iterator<Item = &'a str> {
        let peers =
            cluster.peers.iter().filter(|(_, peer)| self.excuses(peer) && self.selects(cluster, peer));
        peers.map(|(name, _)| name.as_str())
    }

    /// The Nodes that only a resource excludes, each with that resource.
    pub(crate) fn too_small<'a>(&'a self, cluster: &'a Cluster) -> impl Iterator<Item = String> {
        cluster.peers.iter().filter_map(move |(name, peer)| {
            let node = peer.node.as_ref().filter(|_| peer.role == Role::Node && self.matches(peer))?;
            Some(format!("{name} ({})", self.pod.as_ref()?.shortage(node)?))
        })
    }

    /// The reason why no node is a candidate.
    pub(crate) fn why_no_node(&self, cluster: &Cluster) -> String {
        let refusal = |(name, peer): (&String, &Peer)| {
            let node = peer.node.as_ref().filter(|_| self.matches(peer))?;
            Some(format!(
                "no node can run the pod; for example, {name} {}",
                self.pod.as_ref()?.refusal(node)?
            ))
        };
        let absent = self.left_out(cluster).next().map(|_| "no selected node runs d7y".to_owned());
        let why = absent.or_else(|| cluster.peers.iter().find_map(refusal));
        why.unwrap_or_else(|| format!("no node matches the selector {}", self.selector.as_str()))
    }

    pub(crate) fn has_named_in(&self, cluster: &Cluster) -> bool {
        self.named_in(cluster).next().is_some()
    }

    fn named_in(&self, cluster: &Cluster) -> impl Iterator<Item = &str> {
        let id = cluster.id;
        self.named.iter().filter(move |(of, _)| *of == id).map(|(_, name)| name.as_str())
    }

    fn in_scope<'a>(&self, cluster: &'a Cluster) -> impl Iterator<Item = (&'a str, &'a Peer)> {
        let has_seeds = self.scope.is_of_seeds() || self.scope == Scope::AllPeers;
        let roles = [(Role::Seed, has_seeds), (Role::Node, !self.scope.is_of_seeds())];
        roles.into_iter().filter(|(_, is_in)| *is_in).flat_map(|(role, _)| self.candidates(cluster, role))
    }

    fn candidates<'a>(&self, cluster: &'a Cluster, role: Role) -> impl Iterator<Item = (&'a str, &'a Peer)> {
        let peers = cluster.peers.iter().map(|(name, peer)| (name.as_str(), peer));
        peers.filter(move |(_, peer)| peer.role == role && self.selects(cluster, peer) && !self.excuses(peer))
    }

    fn selects(&self, cluster: &Cluster, peer: &Peer) -> bool {
        let runs_pods = || match (&self.pod, &peer.node) {
            (Some(pod), Some(node)) => pod.refusal(node).is_none(),
            (Some(_), None) => !cluster.is_kubernetes,
            (None, Some(node)) => peer.is_connected || node.is_expected(),
            (None, None) => true,
        };
        peer.role == Role::Seed || (self.matches(peer) && runs_pods())
    }

    fn matches(&self, peer: &Peer) -> bool {
        peer.labels.as_ref().is_none_or(|labels| self.selector.matches(labels))
    }

    fn excuses(&self, peer: &Peer) -> bool {
        self.allows_absent && peer.has_agent(Agent::Absent)
    }
}

impl Peer {
    pub fn offline(role: Role, labels: Option<Labels>) -> Self {
        Self { role, is_connected: false, platform: String::new(), labels, node: None }
    }

    /// The reason why it is not connected. None if it is.
    pub fn absence(&self) -> Option<&str> {
        let problem = self.node.as_ref().and_then(|node| node.problem.as_deref());
        (!self.is_connected).then(|| problem.unwrap_or("offline"))
    }

    pub(crate) fn has_agent(&self, agent: Agent) -> bool {
        self.node.as_ref().is_some_and(|node| node.agent == agent)
    }
}

impl Cluster {
    /// Replaces "offline" during an outage, in which running peers appear offline too.
    pub fn unknown_state(&self) -> Option<&'static str> {
        self.outage.is_some().then_some("state unknown")
    }

    pub fn is_connected(&self, name: &str) -> bool {
        self.peers.get(name).is_some_and(|peer| peer.is_connected)
    }

    pub fn is_seed(&self, name: &str) -> bool {
        self.peers.get(name).is_some_and(|peer| peer.role == Role::Seed)
    }
}
