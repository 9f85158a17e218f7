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

/// Rules that assign nodes to a cluster. A node joins the cluster with the highest score.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Scopes {
    /// Data centre names, separated by |. A match scores 0.25.
    pub idc: String,
    /// Location from the largest area to the smallest, separated by |. Each leading part that matches scores 0.028, up to five.
    pub location: String,
    /// Networks such as 10.0.0.0/8. An address in one of them scores 0.3.
    pub cidrs: Vec<String>,
    /// Regular expressions. A host name that matches one of them scores 0.3.
    pub hostnames: Vec<String>,
}

/// The properties of a node that are matched against scopes.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Whereabouts {
    /// The node's address: its transfer.advertise or transfer.listen, or else the address that the manager sees.
    pub ip: Option<IpAddr>,
    /// The node's peerId, which defaults to its host name.
    pub hostname: String,
    /// The node's manager.idc setting.
    pub idc: String,
    /// The node's manager.location setting.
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
                "a cluster's scopes are limited to 16 KiB; use a pattern or a network to match many hosts"
                    .to_owned(),
            );
        }
        self.compile().map(|_| text)
    }

    fn compile(self) -> Result<Compiled, String> {
        let network = |text: &String| {
            text.parse().map_err(|_| format!("scopes.cidrs: {text:?} is not a network such as 10.0.0.0/8"))
        };
        let networks = self.cidrs.iter().map(network).collect::<Result<_, _>>()?;
        let hostnames = RegexSetBuilder::new(&self.hostnames).size_limit(MAX_PATTERNS_BYTES).build();
        let hostnames = hostnames.map_err(|error| format!("scopes.hostnames: {error}"))?;
        Ok(Compiled { scopes: self, networks, hostnames })
    }
}
