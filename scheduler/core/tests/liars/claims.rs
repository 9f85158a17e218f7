//! Peers that tell the scheduler one thing and their children another.

use d7y_scheduler_core::{CLAIM_AGE, UPHELD_FOR};

use super::*;
use Grievance::{Denies, Disowns, GivesNothing, Incomplete, Lacks};
use HoldState::{Complete, Ingesting, Partial};

/// The liar has claimed a task that long ago, which `n0` and `n1` want, and these complain.
fn denied(claim: HoldState, age: Duration, grievance: Grievance, reporters: &[&str]) -> (Cluster, TaskId) {
    let mut cluster = Cluster::new(4);
    let task = cluster.task(&[("liar", claim)]);
    ["n0", "n1"].into_iter().for_each(|name| drop(cluster.open(name, task)));
    cluster.wait(age);
    reporters.iter().for_each(|by| cluster.complain(by, "liar", task, grievance));
    (cluster, task)
}

#[test]
fn a_claim_that_is_denied_to_two_and_upheld_is_a_lie() {
    for (claim, grievance) in
        [(Complete, Disowns), (Partial, Disowns), (Ingesting, Disowns), (Complete, Incomplete)]
    {
        let (mut cluster, task) = denied(claim, CLAIM_AGE, grievance, &["n0", "n1"]);
        assert_eq!(cluster.heard("n0", task), "seed []", "nobody waits for the verdict");
        cluster.wait(UPHELD_FOR - TICK);
        cluster.hold("liar", task, claim);
        assert_eq!(cluster.quarantines, []);
        cluster.wait(TICK);
        assert_eq!(cluster.quarantines, [("liar".into(), QUARANTINE_FIRST)], "{claim:?} {grievance:?}");
    }
}

#[test]
fn refusals_that_contradict_no_claim_are_no_lies() {
    let two = &["n0", "n1"][..];
    for (what, claim, age, grievance, reporters) in [
        ("one says so", Complete, CLAIM_AGE, Disowns, &["n0"; 3][..]),
        ("it refuses bob", Complete, CLAIM_AGE, Denies, two),
        ("it is overloaded, or cut off one way", Complete, CLAIM_AGE, GivesNothing, two),
        ("it has evicted the task and has it again", Complete, CLAIM_AGE, Lacks, two),
        ("it never said that it has all", Partial, CLAIM_AGE, Incomplete, two),
        ("it has just got the rest", Complete, CLAIM_AGE - TICK, Incomplete, two),
        ("it has just got the task", Partial, CLAIM_AGE - TICK, Disowns, two),
    ] {
        let (mut cluster, _) = denied(claim, age, grievance, reporters);
        cluster.wait(UPHELD_FOR);
        assert_eq!(cluster.quarantines, [], "{what}");
    }
}

#[test]
fn a_claim_that_is_withdrawn_late_is_no_lie() {
    let ways: [fn(&mut Cluster, TaskId); 4] = [
        |cluster, task| cluster.hold("liar", task, HoldState::None),
        |cluster, task| [Partial, Complete].into_iter().for_each(|state| cluster.hold("liar", task, state)),
        |cluster, _| cluster.apply(Event::PeerGone { peer: id("liar") }),
        |cluster, task| {
            cluster.join(info("liar"));
            cluster.hold("liar", task, Complete);
        },
    ];
    for (number, withdraw) in ways.into_iter().enumerate() {
        let (mut cluster, task) = denied(Complete, CLAIM_AGE, Disowns, &["n0", "n1"]);
        cluster.wait(UPHELD_FOR - TICK);
        withdraw(&mut cluster, task);
        cluster.wait(TICK);
        assert_eq!(cluster.quarantines, [], "way {number}");
    }
}

#[test]
fn a_claim_at_anothers_address_is_held_against_who_made_it() {
    let mut cluster = Cluster::new(4);
    cluster.join(PeerInfo { address: info("n3").address, ..info("liar") });
    let task = cluster.task(&[("liar", Complete)]);
    ["n0", "n1"].into_iter().for_each(|name| drop(cluster.open(name, task)));
    cluster.wait(CLAIM_AGE);
    ["n0", "n1"].into_iter().for_each(|by| cluster.complain(by, "n3", task, Disowns));
    cluster.wait(UPHELD_FOR);
    assert!(cluster.shuns("liar"));
    assert_eq!(cluster.scheduler.stats().quarantined, 1);
}

#[test]
fn a_claim_from_quarantine_ends_with_its_first_denial() {
    for (mut cluster, expected) in [(Cluster::new(4), "Unneeded [liar]"), (Cluster::after_a_lie(), "seed []")]
    {
        let task = cluster.task(&[("liar", Complete)]);
        cluster.open("n2", task);
        cluster.complain("n2", "liar", task, Lacks);
        assert_eq!(cluster.heard("n2", task), expected);
    }
}
