//! The scope of a job: how many peers of which role it is for.

use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    SingleSeed,
    AllSeeds,
    /// Nodes and seeds.
    AllPeers,
    /// This many percent of the nodes.
    Share(u32),
    /// This many nodes, or all if there are fewer.
    Nodes(u32),
    /// This many seeds, or all if there are fewer.
    Seeds(u32),
}

impl Scope {
    /// Accepts Dragonfly's words (`single_seed_peer`, `all_seed_peers`, `all_peers` with a percentage), the older `single_peer`
    /// that Harbor sends by default, and the CLI's (`single-seed`, `all-seeds`, `all-peers`, `25%`). Empty means one seed.
    pub fn parse(text: &str, percentage: Option<u32>) -> Result<Self, String> {
        let refuse = || {
            let text: String = text.chars().take(32).collect();
            format!("{text:?} is not a scope; use single-seed, all-seeds, all-peers or a share such as 25%")
        };
        match text {
            "" | "single-seed" | "single_seed_peer" | "single_peer" => Ok(Self::SingleSeed),
            "all-seeds" | "all_seed_peers" => Ok(Self::AllSeeds),
            "all-peers" => Ok(Self::AllPeers),
            "all_peers" => percentage.map_or(Ok(Self::AllPeers), Self::share),
            _ => Self::share(text.strip_suffix('%').and_then(|it| it.parse().ok()).ok_or_else(refuse)?),
        }
    }

    pub fn share(percent: u32) -> Result<Self, String> {
        match percent {
            1..=100 => Ok(Self::Share(percent)),
            _ => Err("a share of the nodes must be from 1% to 100%".to_owned()),
        }
    }

    pub fn is_of_seeds(self) -> bool {
        matches!(self, Self::SingleSeed | Self::AllSeeds | Self::Seeds(_))
    }

    /// The number of peers that the scope takes from so many candidates.
    pub(crate) fn count_of(self, candidates: usize) -> usize {
        match self {
            Self::SingleSeed => 1,
            Self::AllSeeds | Self::AllPeers => candidates,
            Self::Share(percent) => (candidates * percent as usize).div_ceil(100),
            Self::Nodes(count) | Self::Seeds(count) => count as usize,
        }
    }

    /// The advice for a cluster in which no peer of the scope is connected.
    pub(crate) fn advice_without_peers(self) -> &'static str {
        match self {
            Self::SingleSeed | Self::AllSeeds | Self::Seeds(_) => {
                "no seed peer is connected; start d7y-peer with role: seed, or preheat with the scope all-peers"
            }
            Self::AllPeers => "no peer is connected; start d7y-peer on the nodes, and check its scheduler",
            Self::Share(_) | Self::Nodes(_) => {
                "no node is connected; start d7y-peer on the nodes, and check its scheduler"
            }
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SingleSeed => "single_seed_peer",
            Self::AllSeeds | Self::Seeds(_) => "all_seed_peers",
            Self::AllPeers | Self::Share(_) | Self::Nodes(_) => "all_peers",
        })
    }
}
