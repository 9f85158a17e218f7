//! The cluster of a node that names none: the one whose scopes fit it best. The weights are those of Dragonfly's searcher.

use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;

use d7y_manager_db::entity::cluster;
use ipnet::IpNet;
use lru::LruCache;
use parking_lot::Mutex;
use regex::{RegexSet, RegexSetBuilder};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

// In thousandths, so that equal sums are equal.
const CIDR: u32 = 300;
const HOSTNAME: u32 = 300;
const IDC: u32 = 250;
/// For each level of the location, up to [`LEVELS`].
const LEVEL: u32 = 28;
const LEVELS: usize = 5;
const DEFAULT: u32 = 10;

/// Of all scopes of a cluster together, in JSON.
const MAX_SCOPES_BYTES: usize = 16 << 10;
const MAX_PATTERNS_BYTES: usize = 1 << 20;
/// Clusters whose scopes stay compiled.
const KEPT: NonZeroUsize = NonZeroUsize::new(1024).expect("it is not 0");

/// The nodes that a cluster is for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Scopes {
    /// Names of data centres, with | between them: 0.25 for one of them.
    pub idc: String,
    /// From the largest area down, with | between them: 0.028 for each of the first five that a node has too.
    pub location: String,
    /// Networks such as 10.0.0.0/8: 0.3 for an address in one.
    pub cidrs: Vec<String>,
    /// Regular expressions: 0.3 for a name that has a match.
    pub hostnames: Vec<String>,
}

/// A node, as it is held against scopes.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Whereabouts {
    /// The node's address: that of its transfer.advertise or transfer.listen, else the one that the manager sees.
    pub ip: Option<IpAddr>,
    /// Its peerId, which is the host's name unless it is set.
    pub hostname: String,
    /// Its manager.idc.
    pub idc: String,
    /// Its manager.location.
    pub location: String,
}

/// The points of a cluster for a node, in thousandths.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Score {
    pub cidr: u32,
    pub hostname: u32,
    pub idc: u32,
    pub location: u32,
    pub default: u32,
}

#[derive(Debug)]
pub(crate) struct Searcher(Mutex<LruCache<String, Arc<Compiled>>>);

#[derive(Debug, Default)]
struct Compiled {
    scopes: Scopes,
    networks: Vec<IpNet>,
    hostnames: RegexSet,
}

impl Default for Searcher {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(KEPT)))
    }
}

impl Searcher {
    /// The best first; of equals the older one.
    pub fn rank<'a>(
        &self,
        clusters: &'a [cluster::Model],
        node: &Whereabouts,
    ) -> Vec<(&'a cluster::Model, Score)> {
        let mut ranked: Vec<_> = clusters.iter().map(|row| (row, self.score(row, node))).collect();
        ranked.sort_by_key(|(row, score)| (std::cmp::Reverse(score.sum()), row.id));
        ranked
    }

    fn score(&self, cluster: &cluster::Model, node: &Whereabouts) -> Score {
        let compile = || Arc::new(Scopes::of(cluster).compile().unwrap_or_default());
        let compiled = self.0.lock().get_or_insert_ref(&cluster.scopes, compile).clone();
        let Compiled { scopes, networks, hostnames } = &*compiled;
        let is_same = |a: &str, b: &str| !a.is_empty() && a.eq_ignore_ascii_case(b);
        let levels = scopes.location.split('|').zip(node.location.split('|')).take(LEVELS);
        let is_inside = |ip: IpAddr| networks.iter().any(|network| network.contains(&ip.to_canonical()));
        Score {
            cidr: CIDR * u32::from(node.ip.is_some_and(is_inside)),
            hostname: HOSTNAME * u32::from(hostnames.is_match(&node.hostname)),
            idc: IDC * u32::from(scopes.idc.split('|').any(|idc| is_same(idc, &node.idc))),
            location: levels.take_while(|(a, b)| is_same(a, b)).map(|_| LEVEL).sum(),
            default: DEFAULT * u32::from(cluster.is_default),
        }
    }
}

impl Score {
    pub fn sum(self) -> u32 {
        self.cidr + self.hostname + self.idc + self.location + self.default
    }
}

impl Scopes {
    pub fn of(cluster: &cluster::Model) -> Self {
        serde_json::from_str(&cluster.scopes).unwrap_or_default()
    }

    /// As a row has them.
    ///
    /// # Errors
    /// One sentence.
    pub fn checked(self) -> Result<String, String> {
        let text = serde_json::json!(self).to_string();
        if text.len() > MAX_SCOPES_BYTES {
            return Err(
                "a cluster's scopes have at most 16 KiB; a pattern or a network stands for many hosts"
                    .to_owned(),
            );
        }
        self.compile().map(|_| text)
    }

    fn compile(self) -> Result<Compiled, String> {
        let network = |text: &String| {
            text.parse().map_err(|_| format!("scopes.cidrs: {text:?} is no network such as 10.0.0.0/8"))
        };
        let networks = self.cidrs.iter().map(network).collect::<Result<_, _>>()?;
        let hostnames = RegexSetBuilder::new(&self.hostnames).size_limit(MAX_PATTERNS_BYTES).build();
        let hostnames = hostnames.map_err(|error| format!("scopes.hostnames: {error}"))?;
        Ok(Compiled { scopes: self, networks, hostnames })
    }
}
