//! The daemons of the cluster and the order in which they are upgraded.

use std::fmt;

use anyhow::{Result, ensure};
use clap::ValueEnum;

use d7y_rig::dice::Dice;

/// One daemon of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Member {
    Manager,
    Scheduler,
    Seed,
    Node1Peer,
    Node1Snapshotter,
    Node2Peer,
    Node2Snapshotter,
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().expect("no variant is skipped").get_name())
    }
}

/// Returns `first`, followed by all other daemons in the order that `seed` gives.
pub fn choose(first: &[Member], seed: u64) -> Result<Vec<Member>> {
    for (position, member) in first.iter().enumerate() {
        ensure!(!first[..position].contains(member), "--order names {member} twice");
    }
    let mut rest = Member::value_variants().to_vec();
    rest.retain(|member| !first.contains(member));
    Dice::new(seed).shuffle(&mut rest);
    Ok([first, &rest].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_daemon_is_upgraded_once() {
        for first in [&[][..], &[Member::Node2Peer, Member::Manager], Member::value_variants()] {
            let mut order = choose(first, 1).unwrap();
            assert!(order.starts_with(first), "{order:?}");
            order.sort_unstable();
            assert_eq!(order, Member::value_variants());
        }
        let twice = choose(&[Member::Node1Peer, Member::Seed, Member::Node1Peer], 1).unwrap_err();
        assert_eq!(twice.to_string(), "--order names node1-peer twice");
    }

    #[test]
    fn the_seed_decides_the_order() {
        assert_eq!(choose(&[], 1).unwrap(), choose(&[], 1).unwrap());
        assert_ne!(choose(&[], 1).unwrap(), choose(&[], 2).unwrap());
    }
}
