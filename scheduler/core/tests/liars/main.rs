//! Peers that lie, and peers that lie about them.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

mod claims;
mod names;
#[path = "../stage/mod.rs"]
mod stage;

use std::net::Ipv6Addr;
use std::time::Duration;

use d7y_scheduler_core::{
    Event, Grievance, HoldState, IndexState, MAX_REPORTS, PeerInfo, QUARANTINE_FIRST, QUARANTINE_MEMORY,
    QUARANTINE_MOST, QUARANTINES_OF_HOST, REPORT_MEMORY, TICK,
};
use d7y_types::rendezvous::NameHash;
use d7y_types::{Role, TaskId};

use stage::{Cluster, holder, id, parents, peer};

impl Cluster {
    /// `seed`, `liar`, and the nodes `n0` and so on, each on a host of its own.
    fn new(nodes: usize) -> Self {
        let mut cluster = Self::settling(Duration::ZERO);
        cluster.has_liars = true;
        ["seed", "liar"].into_iter().for_each(|name| cluster.join(info(name)));
        (0..nodes).for_each(|number| cluster.join(info(&format!("n{number}"))));
        cluster
    }

    /// With the liar in quarantine.
    fn after_a_lie() -> Self {
        let mut cluster = Self::new(14);
        cluster.catch("liar", &["n0", "n1"]);
        assert_eq!(cluster.quarantines, [("liar".into(), QUARANTINE_FIRST)]);
        cluster
    }

    fn task(&mut self, holders: &[(&str, HoldState)]) -> TaskId {
        let task = self.next_task();
        holders.iter().for_each(|(name, state)| self.hold(name, task, *state));
        task
    }

    fn open(&mut self, name: &str, task: TaskId) -> String {
        self.apply(Event::TaskOpened { peer: id(name), task });
        self.heard(name, task)
    }

    /// The holder of the lease, and the parents.
    fn heard(&mut self, name: &str, task: TaskId) -> String {
        self.wait(Duration::ZERO);
        let told = self.last(name, task);
        format!("{} [{}]", holder(told), parents(told))
    }

    /// Each of them has a task of its own from that peer, and complains.
    fn blame(&mut self, of: &str, reporters: &[&str], grievance: Grievance) {
        for by in reporters {
            let task = self.task(&[(of, HoldState::Complete)]);
            self.open(by, task);
            self.complain(by, of, task, grievance);
            self.apply(Event::TaskClosed { peer: id(by), task });
        }
    }

    fn catch(&mut self, of: &str, reporters: &[&str]) {
        self.blame(of, reporters, Grievance::Lies);
    }

    /// True when it is not named beside another holder.
    fn shuns(&mut self, name: &str) -> bool {
        let task = self.task(&[(name, HoldState::Complete), ("n3", HoldState::Complete)]);
        !self.open("n2", task).contains(name)
    }
}

fn info(name: &str) -> PeerInfo {
    let role = if name == "seed" { Role::Seed } else { Role::Node };
    let host = Some(Ipv6Addr::from(u128::from(NameHash::of(name).raw())).into());
    PeerInfo { host, ..peer(name, role) }
}

fn on_host_of(other: &str, name: &str) -> PeerInfo {
    PeerInfo { host: info(other).host, ..info(name) }
}

#[test]
fn a_peer_that_two_have_caught_lying_is_taken_from_all_tasks_and_given_back() {
    let mut cluster = Cluster::new(4);
    let task = cluster.task(&[("liar", HoldState::Complete), ("n3", HoldState::Complete)]);
    cluster.open("n2", task);
    cluster.catch("liar", &["n0"]);
    assert_eq!(cluster.heard("n2", task), "Unneeded [liar n3]");
    cluster.catch("liar", &["n1"]);
    assert_eq!((&*cluster.heard("n2", task), cluster.scheduler.stats().quarantined), ("Unneeded [n3]", 1));
    cluster.wait(QUARANTINE_FIRST);
    assert_eq!(
        (&*cluster.heard("n2", task), cluster.scheduler.stats().quarantined),
        ("Unneeded [liar n3]", 0)
    );
}

#[test]
fn the_last_holder_is_never_shunned() {
    use HoldState::{Complete, Ingesting, Partial};
    for (liar, other, expected) in [
        (Complete, HoldState::None, "seed [liar]"),
        (Partial, HoldState::None, "seed [liar]"),
        (Complete, Partial, "seed [liar n3]"),
        (Partial, Partial, "seed [n3]"),
        (Complete, Complete, "Unneeded [n3]"),
        (Ingesting, HoldState::None, "seed []"),
    ] {
        let mut cluster = Cluster::after_a_lie();
        let task = cluster.task(&[("liar", liar), ("n3", other)]);
        assert_eq!(cluster.open("n2", task), expected, "{liar:?} beside {other:?}");
    }
}

#[test]
fn a_peer_in_quarantine_reads_the_origin_for_nobody_but_itself() {
    let mut cluster = Cluster::new(4);
    let begun = cluster.task(&[("seed", HoldState::Ingesting)]);
    assert_eq!(cluster.open("n2", begun), "seed []");
    cluster.catch("seed", &["n0", "n1"]);
    assert_eq!(cluster.heard("n2", begun), "n2 []");
    cluster.apply(Event::LeaseOffered { peer: id("n2"), task: begun, drips: true });
    assert_eq!(cluster.heard("n2", begun), "n2 []");

    let own = cluster.task(&[]);
    assert_eq!(cluster.open("seed", own), "seed []");
    assert_eq!(cluster.open("n2", own), "n2 []");
}

#[test]
fn a_quarantine_grows_to_a_bound_and_is_forgotten() {
    let mut cluster = Cluster::new(4);
    let (first, most) = (QUARANTINE_FIRST, QUARANTINE_MOST);
    for lasts in [first, first * 2, first * 4, first * 8, most, most] {
        cluster.catch("liar", &["n0", "n1"]);
        cluster.wait(lasts - TICK);
        // They add nothing, now or afterwards.
        cluster.catch("liar", &["n0", "n1"]);
        assert!(cluster.shuns("liar"), "just before {lasts:?}");
        cluster.wait(TICK);
        assert!(!cluster.shuns("liar"), "after {lasts:?}");
    }
    cluster.wait(QUARANTINE_MEMORY);
    cluster.catch("liar", &["n0", "n1"]);
    assert_eq!(cluster.quarantines[6..], [("liar".into(), first)]);
}

#[test]
fn a_new_session_is_no_way_out_and_no_way_to_put_another_in() {
    for (what, again, is_shunned) in [
        ("as it was", info("liar"), true),
        ("as a seed", PeerInfo { role: Role::Seed, ..info("liar") }, true),
        ("at another port", PeerInfo { address: "liar:1".into(), ..info("liar") }, true),
        ("under another name", PeerInfo { id: id("alias"), ..info("liar") }, true),
        ("its neighbour", on_host_of("liar", "neighbour"), false),
        ("the one whose name and address it had taken", on_host_of("victim", "liar"), false),
    ] {
        let mut cluster = Cluster::after_a_lie();
        cluster.apply(Event::PeerGone { peer: id("liar") });
        cluster.join(again.clone());
        assert_eq!(cluster.shuns(again.id.as_str()), is_shunned, "{what}");
        cluster.wait(QUARANTINE_FIRST);
        assert!(!cluster.shuns(again.id.as_str()), "{what}");
    }
}

#[test]
fn one_reporter_quarantines_nobody() {
    let again = [
        info("n0"),
        on_host_of("n0", "alias"),
        on_host_of("elsewhere", "n0"),
        PeerInfo { host: None, ..info("unseen") },
    ];
    for again in again {
        let mut cluster = Cluster::new(4);
        cluster.catch("seed", &["n0"; 5]);
        cluster.join(again.clone());
        cluster.catch("seed", &[again.id.as_str(); 5]);
        assert!(cluster.quarantines.is_empty() && !cluster.shuns("seed"), "{again:?}");
    }
}

#[test]
fn only_lies_count_and_only_fresh_ones_of_a_parent_that_was_named() {
    let mut cluster = Cluster::new(4);
    cluster.catch("liar", &["n0"]);
    cluster.blame("liar", &["n1", "n2"], Grievance::GivesNothing);
    cluster.blame("liar", &["n1", "n2"], Grievance::Denies);
    let task = cluster.task(&[("n3", HoldState::Complete)]);
    cluster.open("n1", task);
    cluster.complain("n1", "liar", task, Grievance::Lies);
    cluster.wait(REPORT_MEMORY);
    cluster.catch("liar", &["n1"]);
    assert_eq!(cluster.quarantines, []);
}

#[test]
fn a_peer_in_quarantine_is_not_heard() {
    let mut cluster = Cluster::new(14);
    cluster.catch("n5", &["liar"]);
    cluster.catch("liar", &["n0", "n1"]);
    cluster.join(on_host_of("liar", "alias"));
    cluster.catch("n5", &["n6", "liar", "alias"]);
    assert_eq!(cluster.quarantines.len(), 1, "{:?}", cluster.quarantines);
    let task = cluster.task(&[("n5", HoldState::Complete)]);
    cluster.open("liar", task);
    cluster.complain("liar", "n5", task, Grievance::GivesNothing);
    assert_eq!(cluster.open("n2", task), "Unneeded [n5]");
}

#[test]
fn two_hosts_together_quarantine_a_few_and_keep_no_liar_out_of_it() {
    for (nodes, most) in [(4, 1), (8, 2), (100, QUARANTINES_OF_HOST)] {
        let mut cluster = Cluster::new(nodes);
        for number in 2..nodes {
            let names = ["n0", "n1"].map(|host| (host, format!("{host}-{number}")));
            names.iter().for_each(|(host, name)| cluster.join(on_host_of(host, name)));
            names.iter().for_each(|(host, _)| cluster.apply(Event::PeerGone { peer: id(host) }));
            cluster.catch(&format!("n{number}"), &[&names[0].1, &names[1].1]);
            names.iter().for_each(|(_, name)| cluster.apply(Event::PeerGone { peer: id(name) }));
        }
        assert_eq!(cluster.quarantines.len(), most, "of {nodes}");
        if nodes == 100 {
            cluster.catch("liar", &["n50", "n51"]);
            assert_eq!(cluster.quarantines.len(), most + 1);
        }
    }
}

#[test]
fn a_flood_of_reports_pushes_out_no_other_hosts() {
    let mut cluster = Cluster::new(MAX_REPORTS + 3);
    cluster.catch("liar", &["n0"]);
    (2..MAX_REPORTS + 3).for_each(|number| cluster.catch(&format!("n{number}"), &["liar"]));
    cluster.catch("liar", &["n1"]);
    assert!(cluster.shuns("liar"));
}

/// The liar opens the task too, so that its victim is not the only one.
#[test]
fn a_forged_inventory_or_completion_keeps_the_origin_from_being_read_until_it_is_denied() {
    for state in [HoldState::Partial, HoldState::Complete] {
        let mut cluster = Cluster::new(4);
        let task = cluster.task(&[("liar", state)]);
        ["liar", "n0"].into_iter().for_each(|name| drop(cluster.open(name, task)));
        assert_eq!(cluster.last("n0", task).index, IndexState::Known);
        cluster.complain("n0", "liar", task, Grievance::Denies);
        assert_eq!(cluster.heard("n0", task), "seed []");
        assert_eq!(cluster.last("n0", task).index, IndexState::Absent);
        cluster.complain("n0", "seed", task, Grievance::Denies);
        cluster.complain("liar", "seed", task, Grievance::Denies);
        assert_eq!(cluster.heard("n0", task), "seed []", "it has not said that it has any");
    }
}

#[test]
fn a_forged_completion_costs_no_second_read_and_from_quarantine_ends_no_lease() {
    for (mut cluster, forged, denials) in
        [(Cluster::new(4), "Unneeded [liar]", 2), (Cluster::after_a_lie(), "n0 [liar]", 1)]
    {
        let task = cluster.task(&[("n0", HoldState::Ingesting)]);
        ["n0", "n1", "n2"].into_iter().for_each(|name| drop(cluster.open(name, task)));
        cluster.hold("liar", task, HoldState::Complete);
        for by in &["n1", "n2"][..denials] {
            assert_eq!(cluster.heard("n2", task), forged);
            cluster.complain(by, "liar", task, Grievance::Denies);
        }
        assert_eq!(cluster.heard("n2", task), "n0 []");
    }
}

/// Nobody announces a bandwidth: the most that a peer can say is that it has sent nothing, while the others are busy.
#[test]
fn a_peer_that_says_that_it_is_idle_gets_little_more_than_its_share_of_children() {
    let (holders, askers) = (100, 500);
    for said in [0, u64::MAX] {
        let mut cluster = Cluster::new(holders + askers);
        let task = cluster.task(&[("liar", HoldState::Complete)]);
        for name in (1..holders).map(|number| format!("n{number}")) {
            cluster.hold(&name, task, HoldState::Complete);
            cluster.apply(Event::Uploaded { peer: id(&name), bytes_total: 10 << 30 });
        }
        cluster.apply(Event::Uploaded { peer: id("liar"), bytes_total: said });
        let heard: Vec<_> =
            (holders..holders + askers).map(|number| cluster.open(&format!("n{number}"), task)).collect();
        let (children, share) =
            (heard.iter().filter(|told| told.contains("liar")).count(), askers * 12 / holders);
        assert!(children * 2 <= share * 5, "{children} children, where {share} are its share");
        assert!(heard.iter().all(|told| told.matches(' ').count() == 12), "each has eleven others");
    }
}

/// Each of these made the report one about a peer that was not named.
#[test]
fn a_liar_does_not_leave_before_it_is_reported() {
    let ways: [fn(&mut Cluster, TaskId); 3] = [
        |cluster, task| cluster.hold("liar", task, HoldState::None),
        |cluster, _| cluster.join(info("liar")),
        |cluster, task| {
            ["n0", "n1"]
                .into_iter()
                .for_each(|by| cluster.complain(by, "liar", task, Grievance::GivesNothing))
        },
    ];
    for (number, leave) in ways.into_iter().enumerate() {
        let mut cluster = Cluster::new(4);
        let task = cluster.task(&[("liar", HoldState::Complete)]);
        ["n0", "n1"].into_iter().for_each(|name| drop(cluster.open(name, task)));
        leave(&mut cluster, task);
        assert_eq!(cluster.heard("n0", task), "seed []");
        ["n0", "n1"].into_iter().for_each(|by| cluster.complain(by, "liar", task, Grievance::Lies));
        assert!(cluster.shuns("liar"), "way {number}");
    }
}

/// The second session was not in quarantine, and reports of it were dropped because it was thought to be.
#[test]
fn a_liars_other_sessions_go_with_it() {
    let mut cluster = Cluster::new(4);
    cluster.join(PeerInfo { id: id("alias"), ..info("liar") });
    cluster.catch("liar", &["n0", "n1"]);
    assert!(cluster.shuns("alias"));
}

#[test]
fn a_decoy_at_the_liars_address_does_not_take_the_blame_from_it() {
    let mut cluster = Cluster::new(14);
    cluster.join(PeerInfo { address: info("liar").address, ..info("decoy") });
    let task = cluster.task(&[("decoy", HoldState::Complete), ("liar", HoldState::Complete)]);
    ["n0", "n1"].into_iter().for_each(|name| drop(cluster.open(name, task)));
    ["n0", "n1"].into_iter().for_each(|by| cluster.complain(by, "liar", task, Grievance::Lies));
    assert!(cluster.shuns("liar"));
}

#[test]
fn a_new_session_makes_no_second_witness_for_a_task() {
    let mut cluster = Cluster::new(4);
    let task = cluster.task(&[("n3", HoldState::Complete)]);
    cluster.open("n2", task);
    for _ in 0..2 {
        cluster.join(info("liar"));
        cluster.open("liar", task);
        cluster.complain("liar", "n3", task, Grievance::GivesNothing);
    }
    assert_eq!(cluster.heard("n2", task), "Unneeded [n3]");
}
