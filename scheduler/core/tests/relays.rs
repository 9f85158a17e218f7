//! Many nodes that fetch the same at once: who takes from the seed, and that all send something.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

use std::collections::BTreeMap;
use std::time::Duration;

use d7y_scheduler_core::choice::{MAX_PARENTS, RELAYS};
use d7y_scheduler_core::{Action, Event, HoldState, PeerInfo, Scheduler, Settings, TICK};
use d7y_types::{PeerId, Role, Sha256Digest};

const TASK: Sha256Digest = Sha256Digest([7; 32]);

struct Crowd {
    scheduler: Scheduler,
    now: Duration,
    /// What each was told last.
    parents: BTreeMap<PeerId, Vec<PeerId>>,
}

impl Crowd {
    /// A seed that has it all, and nodes that have just come by the table.
    fn new(nodes: usize) -> Self {
        let scheduler = Scheduler::new(Settings { settle: Duration::ZERO });
        let mut crowd = Self { scheduler, now: Duration::ZERO, parents: BTreeMap::new() };
        crowd.join("seed", Role::Seed);
        crowd.says("seed", HoldState::Complete);
        let names: Vec<String> = (0..nodes).map(|number| format!("node-{number}")).collect();
        for name in &names {
            crowd.join(name, Role::Node);
            crowd.apply(Event::TaskOpened { peer: PeerId::new(name).unwrap(), task: TASK });
        }
        names.iter().for_each(|name| crowd.says(name, HoldState::Partial));
        crowd
    }

    fn join(&mut self, name: &str, role: Role) {
        let info = PeerInfo {
            id: PeerId::new(name).unwrap(),
            role,
            address: format!("{name}:4000"),
            host: None,
            is_certified: false,
        };
        self.apply(Event::PeerAnnounced(info));
    }

    fn says(&mut self, name: &str, state: HoldState) {
        self.apply(Event::Inventory { peer: PeerId::new(name).unwrap(), task: TASK, state });
    }

    fn ticks(&mut self, count: u32) {
        for _ in 0..count {
            self.now += TICK;
            self.apply(Event::Tick);
        }
    }

    fn apply(&mut self, event: Event) {
        for action in self.scheduler.apply(event, self.now) {
            let Action::Assign { to, assignment } = action else { panic!("{action:?}") };
            self.parents.insert(to, assignment.parents.iter().map(|parent| parent.id.clone()).collect());
        }
    }

    /// How many nodes each is told before the seed.
    fn turns(&self) -> Vec<usize> {
        let seed = |parents: &Vec<PeerId>| parents.iter().position(|parent| parent.as_str() == "seed");
        self.parents.values().map(|parents| seed(parents).unwrap()).collect()
    }

    fn followers(&self, name: &str) -> usize {
        let names = |parents: &&Vec<PeerId>| parents.iter().any(|parent| parent.as_str() == name);
        self.parents.values().filter(names).count()
    }
}

#[test]
fn few_are_relays_and_the_place_of_the_seed_says_which() {
    let mut crowd = Crowd::new(100);
    for gone in [None, Some("node-3")] {
        if let Some(gone) = gone {
            crowd.apply(Event::PeerGone { peer: PeerId::new(gone).unwrap() });
            crowd.parents.remove(&PeerId::new(gone).unwrap());
        }
        crowd.ticks(2);
        let mut relays: Vec<_> = crowd.turns().into_iter().filter(|turn| *turn < RELAYS).collect();
        relays.sort_unstable();
        assert_eq!(relays, Vec::from_iter(0..RELAYS), "after {gone:?}");
    }
}

#[test]
fn who_has_just_come_by_the_table_hears_of_others_before_the_next_tick() {
    let crowd = Crowd::new(100);
    let few = crowd.parents.values().filter(|parents| parents.len() < MAX_PARENTS).count();
    assert_eq!(few, 0);
}

#[test]
fn each_node_has_about_as_many_followers_as_parents() {
    let mut crowd = Crowd::new(300);
    crowd.ticks(2);
    let followers: Vec<usize> = (0..300).map(|number| crowd.followers(&format!("node-{number}"))).collect();
    assert!(followers.iter().all(|count| (5..=15).contains(count)), "{followers:?}");
}

#[test]
fn the_first_that_have_all_are_not_overrun() {
    for complete in [2, 5, 40] {
        let mut crowd = Crowd::new(2000);
        crowd.ticks(2);
        let names: Vec<String> = (0..complete).map(|number| format!("node-{number}")).collect();
        names.iter().for_each(|name| crowd.says(name, HoldState::Complete));
        crowd.ticks(4);
        for name in &names {
            let followers = crowd.followers(name);
            assert!(followers <= 2 * MAX_PARENTS, "{followers} follow {name}, of {complete}");
        }
    }
}
