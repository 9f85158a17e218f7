//! A seed that peers get nothing from, and the leases of tasks other than those that they complained about.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

mod stage;

use std::time::Duration;

use d7y_scheduler_core::Grievance::GivesNothing;
use d7y_scheduler_core::{Event, HoldState, TICK, UNHEALTHY_FIRST, UNHEALTHY_MEMORY, UNHEALTHY_MOST};
use d7y_types::rendezvous::NameHash;
use d7y_types::{Role, Sha256Digest};

use stage::{Cluster, holder, id, peer};

impl Cluster {
    /// Two seeds, `sick` and `well`, and three nodes. All tasks are the sick one's by rendezvous.
    fn new() -> Self {
        let mut cluster = Self::settling(Duration::ZERO);
        ["sick", "well"].into_iter().for_each(|name| cluster.join(peer(name, Role::Seed)));
        ["n1", "n2", "n3"].into_iter().for_each(|name| cluster.join(peer(name, Role::Node)));
        cluster
    }

    fn new_task(&mut self, openers: &[&str]) -> Sha256Digest {
        loop {
            let task = self.next_task();
            if NameHash::of("sick").score(&task) > NameHash::of("well").score(&task) {
                openers.iter().for_each(|name| self.apply(Event::TaskOpened { peer: id(name), task }));
                return task;
            }
        }
    }

    /// The holder of the lease, as the last peer was told.
    fn lease(&self, task: Sha256Digest) -> String {
        holder(&self.told.iter().rfind(|(_, told)| told.task == task).unwrap().1)
    }

    /// These nodes open a task, complain of the sick seed, and give the task up.
    fn get_nothing(&mut self, nodes: &[&str]) {
        let task = self.new_task(nodes);
        nodes.iter().for_each(|node| self.complain(node, "sick", task, GivesNothing));
        nodes.iter().for_each(|node| self.apply(Event::TaskClosed { peer: id(node), task }));
    }

    /// The holder after this peer has begun to read and offered the lease.
    fn offer(&mut self, by: &str, task: Sha256Digest, drips: bool) -> String {
        self.apply(Event::TaskOpened { peer: id(by), task });
        if self.lease(task) == by {
            self.hold(by, task, HoldState::Ingesting);
        }
        self.apply(Event::LeaseOffered { peer: id(by), task, drips });
        self.wait(TICK);
        self.lease(task)
    }

    /// The holder of a new task's lease.
    fn next_holder(&mut self) -> String {
        let task = self.new_task(&["n3"]);
        self.apply(Event::TaskClosed { peer: id("n3"), task });
        self.lease(task)
    }

    #[track_caller]
    fn assert_passed_over_for(&mut self, pause: Duration) {
        self.wait(pause - TICK);
        assert_eq!(self.next_holder(), "well", "just before {pause:?}");
        self.wait(TICK);
        assert_eq!(self.next_holder(), "sick", "after {pause:?}");
    }
}

#[test]
fn a_seed_that_two_peers_got_nothing_from_gets_no_new_lease_for_a_while() {
    let of_one_task: &[&[&str]] = &[&["n1", "n2"]];
    let each_of_its_own: &[&[&str]] = &[&["n1"], &["n2"]];
    for tasks in [of_one_task, each_of_its_own] {
        let mut cluster = Cluster::new();
        assert_eq!(cluster.next_holder(), "sick");
        tasks.iter().for_each(|nodes| cluster.get_nothing(nodes));
        cluster.assert_passed_over_for(UNHEALTHY_FIRST);
    }
}

#[test]
fn an_unhealthy_seed_keeps_the_tasks_that_it_has_begun_and_loses_the_others() {
    let mut cluster = Cluster::new();
    let [ingested, supplied, not_begun] = [(); 3].map(|()| cluster.new_task(&["n3"]));
    for (task, state) in [(ingested, HoldState::Ingesting), (supplied, HoldState::Partial)] {
        cluster.hold("sick", task, state);
    }
    cluster.get_nothing(&["n1", "n2"]);
    cluster.wait(TICK);
    let holders = [ingested, supplied, not_begun].map(|task| cluster.lease(task));
    assert_eq!(holders, ["sick", "sick", "well"]);
}

#[test]
fn the_pause_of_an_unhealthy_seed_grows_to_a_bound_and_is_forgotten() {
    let mut cluster = Cluster::new();
    for pause in [UNHEALTHY_FIRST, UNHEALTHY_FIRST * 2, UNHEALTHY_FIRST * 4, UNHEALTHY_MOST, UNHEALTHY_MOST] {
        cluster.get_nothing(&["n1", "n2"]);
        cluster.assert_passed_over_for(pause);
    }
    cluster.wait(UNHEALTHY_MEMORY);
    cluster.get_nothing(&["n1", "n2"]);
    cluster.assert_passed_over_for(UNHEALTHY_FIRST);
}

#[test]
fn complaints_about_all_layers_of_an_image_count_once() {
    let mut cluster = Cluster::new();
    let layers = [(); 5].map(|()| cluster.new_task(&["n1", "n2"]));
    for task in layers {
        cluster.hold("sick", task, HoldState::Ingesting);
    }
    for task in layers {
        ["n1", "n2"].into_iter().for_each(|node| cluster.complain(node, "sick", task, GivesNothing));
    }
    cluster.assert_passed_over_for(UNHEALTHY_FIRST);
}

#[test]
fn an_unhealthy_seed_is_not_cured_by_connecting_again() {
    let mut cluster = Cluster::new();
    cluster.get_nothing(&["n1", "n2"]);
    cluster.apply(Event::PeerGone { peer: id("sick") });
    cluster.join(peer("sick", Role::Seed));
    cluster.assert_passed_over_for(UNHEALTHY_FIRST);
}

#[test]
fn the_last_able_seed_gets_leases_however_unhealthy_it_is() {
    let mut cluster = Cluster::new();
    cluster.get_nothing(&["n1", "n2"]);
    let task = cluster.new_task(&["n3"]);
    assert_eq!(cluster.lease(task), "well");
    cluster.hold("well", task, HoldState::Failed);
    cluster.wait(TICK);
    assert_eq!(cluster.lease(task), "sick", "the other one has failed at this task");

    let task = cluster.new_task(&["n1", "n2"]);
    ["n1", "n2"].into_iter().for_each(|node| cluster.complain(node, "well", task, GivesNothing));
    assert_eq!(cluster.next_holder(), "sick", "both are sick");

    let mut cluster = Cluster::new();
    cluster.get_nothing(&["n1", "n2"]);
    cluster.apply(Event::PeerGone { peer: id("well") });
    assert_eq!(cluster.next_holder(), "sick", "the other one has gone");
}

#[test]
fn one_peer_cannot_make_a_seed_unhealthy() {
    let mut cluster = Cluster::new();
    (0..3).for_each(|_| cluster.get_nothing(&["n1"]));
    assert_eq!(cluster.next_holder(), "sick", "about many tasks");

    let task = cluster.new_task(&["n1", "n2"]);
    cluster.complain("n1", "sick", task, GivesNothing);
    cluster.join(peer("n1", Role::Node));
    cluster.apply(Event::TaskOpened { peer: id("n1"), task });
    cluster.complain("n1", "sick", task, GivesNothing);
    assert_eq!(cluster.next_holder(), "sick", "in two sessions");

    let task = cluster.new_task(&["n2", "n3"]);
    cluster.complain("n2", "sick", task, GivesNothing);
    assert_eq!(cluster.next_holder(), "sick", "beside one who was not believed");

    cluster.wait(UNHEALTHY_FIRST);
    cluster.get_nothing(&["n2"]);
    assert_eq!(cluster.next_holder(), "sick", "long after another one");
}

#[test]
fn an_offered_lease_goes_to_a_seed_to_a_node_and_back_and_no_further() {
    // Who offers, whether it drips, and the holder afterwards.
    let two_seeds: &[&[_]] = &[
        &[("sick", false, "well"), ("well", false, "well")],
        &[("sick", true, "well"), ("well", true, "n1"), ("n1", false, "well"), ("well", true, "well")],
        &[("sick", true, "well"), ("well", false, "n1"), ("n1", false, "sick")],
        &[("well", true, "sick"), ("n2", true, "sick")],
    ];
    let one_seed: &[&[_]] =
        &[&[("sick", false, "sick"), ("sick", true, "n1"), ("n1", true, "sick"), ("sick", true, "sick")]];
    let no_seed: &[&[_]] =
        &[&[("n1", false, "n1"), ("n1", true, "n2"), ("n2", false, "n1"), ("n1", true, "n1")]];
    for (gone, stories) in [(&[][..], two_seeds), (&["well"], one_seed), (&["well", "sick"], no_seed)] {
        for story in stories {
            let mut cluster = Cluster::new();
            gone.iter().for_each(|seed| cluster.apply(Event::PeerGone { peer: id(seed) }));
            let task = cluster.new_task(&["n1", "n2"]);
            for (by, drips, holder) in *story {
                assert_eq!(cluster.offer(by, task, *drips), *holder, "{by} of {story:?}");
            }
        }
    }
}

#[test]
fn all_hear_of_the_former_holder_until_it_reads_again() {
    let mut cluster = Cluster::new();
    let task = cluster.new_task(&["n1"]);
    cluster.offer("sick", task, false);
    assert_eq!(
        ["sick", "n1"].map(|name| cluster.last(name, task).former.as_ref().map(|it| it.id.clone())),
        [Some(id("sick")), Some(id("sick"))]
    );
    cluster.apply(Event::PeerGone { peer: id("well") });
    cluster.wait(TICK);
    assert_eq!((&*cluster.lease(task), &cluster.last("n1", task).former), ("sick", &None));
}

#[test]
fn no_lease_is_handed_to_a_seed_that_is_unhealthy() {
    let mut cluster = Cluster::new();
    cluster.get_nothing(&["n1", "n2"]);
    let task = cluster.new_task(&["n1"]);
    assert_eq!(cluster.offer("well", task, false), "well");
}

#[test]
fn a_seed_is_unhealthy_once_others_have_read_two_tasks_that_it_could_not() {
    for (outcome, holders) in [(HoldState::Complete, ["sick", "well"]), (HoldState::Failed, ["sick", "sick"])]
    {
        let mut cluster = Cluster::new();
        for holder in holders {
            let task = cluster.new_task(&["n1"]);
            cluster.offer("sick", task, false);
            cluster.hold("well", task, outcome);
            assert_eq!(cluster.next_holder(), holder, "{outcome:?}");
        }
    }
}

#[test]
fn a_seed_that_reads_what_its_heir_could_not_is_no_witness_against_itself() {
    let mut cluster = Cluster::new();
    for _ in 0..2 {
        let task = cluster.new_task(&["n1"]);
        cluster.offer("sick", task, false);
        cluster.hold("well", task, HoldState::Failed);
        cluster.hold("sick", task, HoldState::Complete);
    }
    assert_eq!(cluster.next_holder(), "sick");
}

#[test]
fn a_node_gives_a_lease_back_also_to_a_seed_that_is_unhealthy_by_then() {
    let mut cluster = Cluster::new();
    cluster.apply(Event::PeerGone { peer: id("well") });
    let task = cluster.new_task(&["n1"]);
    assert_eq!(cluster.offer("sick", task, true), "n1");
    cluster.get_nothing(&["n2", "n3"]);
    assert_eq!(cluster.offer("n1", task, false), "sick");
}
