//! Many nodes that fetch the same at once: who takes from the seed, and that all send something.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

mod stage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use d7y_scheduler_core::choice::{MAX_PARENTS, RELAYS};
use d7y_scheduler_core::{Event, HoldState, PeerInfo, TICK};
use d7y_types::{Role, Sha256Digest};

use stage::{Cluster, id, peer};

const TASK: Sha256Digest = Sha256Digest([7; 32]);

impl Cluster {
    /// A seed that has it all, and nodes that have just come by the table.
    fn new(nodes: usize) -> Self {
        let mut crowd = Self::settling(Duration::ZERO);
        crowd.join(peer("seed", Role::Seed));
        crowd.hold("seed", TASK, HoldState::Complete);
        let names: Vec<String> = (0..nodes).map(|number| format!("node-{number}")).collect();
        for name in &names {
            crowd.join(peer(name, Role::Node));
            crowd.apply(Event::TaskOpened { peer: id(name), task: TASK });
        }
        names.iter().for_each(|name| crowd.hold(name, TASK, HoldState::Partial));
        crowd
    }

    fn ticks(&mut self, count: u32) {
        (0..count).for_each(|_| self.wait(TICK));
    }

    /// The parents that each was told last.
    fn parents(&self) -> impl Iterator<Item = &[Arc<PeerInfo>]> {
        self.told.iter().map(|(to, told)| (to, &*told.parents)).collect::<BTreeMap<_, _>>().into_values()
    }

    /// How many nodes each is told before the seed.
    fn turns(&self) -> Vec<usize> {
        let seed = |parents: &[Arc<PeerInfo>]| parents.iter().position(|parent| parent.id.as_str() == "seed");
        self.parents().map(|parents| seed(parents).unwrap()).collect()
    }

    fn followers(&self, name: &str) -> usize {
        self.parents().filter(|parents| parents.iter().any(|parent| parent.id.as_str() == name)).count()
    }
}

#[test]
fn few_are_relays_and_the_place_of_the_seed_says_which() {
    let mut crowd = Cluster::new(100);
    for gone in [None, Some("node-3")] {
        if let Some(gone) = gone {
            crowd.apply(Event::PeerGone { peer: id(gone) });
            crowd.told.retain(|(to, _)| to.as_str() != gone);
        }
        crowd.ticks(2);
        let mut relays: Vec<_> = crowd.turns().into_iter().filter(|turn| *turn < RELAYS).collect();
        relays.sort_unstable();
        assert_eq!(relays, Vec::from_iter(0..RELAYS), "after {gone:?}");
    }
}

#[test]
fn who_has_just_come_by_the_table_hears_of_others_before_the_next_tick() {
    for nodes in (14..40).chain([100, 122, 300]) {
        let few = Cluster::new(nodes).parents().filter(|parents| parents.len() < MAX_PARENTS).count();
        assert_eq!(few, 0, "of {nodes} nodes");
    }
}

#[test]
fn each_node_has_about_as_many_followers_as_parents() {
    let mut crowd = Cluster::new(300);
    crowd.ticks(2);
    let followers: Vec<usize> = (0..300).map(|number| crowd.followers(&format!("node-{number}"))).collect();
    assert!(followers.iter().all(|count| (5..=15).contains(count)), "{followers:?}");
}

#[test]
fn relays_among_many_nodes_do_not_follow_each_other() {
    let mut crowd = Cluster::new(300);
    crowd.ticks(2);
    let relays: Vec<_> = (0..RELAYS).map(|number| id(&format!("node-{number}"))).collect();
    for relay in &relays {
        let (_, told) = crowd.told.iter().rfind(|(to, _)| to == relay).unwrap();
        assert_eq!(told.parents.len(), MAX_PARENTS);
        assert!(told.parents.iter().all(|parent| !relays.contains(&parent.id)), "{:?}", told.parents);
        assert!(crowd.followers(relay.as_str()) >= RELAYS - 1, "{relay}");
    }
    let mut turns: Vec<_> = crowd.turns().into_iter().filter(|turn| *turn < RELAYS).collect();
    turns.sort_unstable();
    assert_eq!(turns, Vec::from_iter(0..RELAYS));
}

#[test]
fn early_nodes_follow_later_ones_before_the_next_tick() {
    let crowd = Cluster::new(300);
    let number = |name: &str| name.strip_prefix("node-").map(|number| number.parse::<usize>().unwrap());
    let follows_later = |to: &str, parents: &[Arc<PeerInfo>]| {
        number(to) > Some(MAX_PARENTS) && parents.iter().any(|parent| number(parent.id.as_str()) > number(to))
    };
    let count = crowd.told.iter().filter(|(to, told)| follows_later(to.as_str(), &told.parents)).count();
    assert!(count > 50, "{count}");
}

#[test]
fn the_first_that_have_all_are_not_overrun() {
    for complete in [2, 5, 40] {
        let mut crowd = Cluster::new(2000);
        crowd.ticks(2);
        let names: Vec<String> = (0..complete).map(|number| format!("node-{number}")).collect();
        names.iter().for_each(|name| crowd.hold(name, TASK, HoldState::Complete));
        crowd.ticks(4);
        for name in &names {
            let followers = crowd.followers(name);
            assert!(followers <= 2 * MAX_PARENTS, "{followers} follow {name}, of {complete}");
        }
    }
}
