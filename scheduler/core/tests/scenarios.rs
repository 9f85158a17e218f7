//! What peers are told, as small plays. One line is one step:
//!
//! - `NAME seed|node` connects, `NAME gone` disconnects
//! - `NAME open|close`, `NAME ingesting|partial|complete|failed|none` about the one task
//! - `NAME distrusts OTHER`: of whom it got nothing
//! - `tick`, or `wait SECONDS` (with a tick at its end)
//! - `NAME hears INDEX LEASE [PARENTS]`: the newest of the messages since the last such line
//! - `NAME hears nothing`
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

mod stage;

use std::time::Duration;

use d7y_scheduler_core::{Assignment, Event, Grievance, HoldState, IndexState, Lease, TICK};
use d7y_types::{Role, Sha256Digest};

use stage::{Cluster, id, parents, peer};

const TASK: Sha256Digest = Sha256Digest([7; 32]);

fn play(title: &str, script: &str) {
    play_with(title, Duration::ZERO, script);
}

fn play_with(title: &str, settle: Duration, script: &str) {
    let mut play = Cluster::settling(settle);
    for (number, line) in script.lines().map(str::trim).enumerate().filter(|(_, line)| !line.is_empty()) {
        let words: Vec<_> = line.split_whitespace().collect();
        match words.as_slice() {
            ["tick"] => play.wait(TICK),
            ["wait", seconds] => play.wait(Duration::from_secs(seconds.parse().unwrap())),
            [name, "hears", ..] => {
                let expected = line.split_once(" hears ").unwrap().1;
                assert_eq!(play.listen(name), expected, "{title}, line {number}: {line}");
            }
            [name, "distrusts", other] => play.complain(name, other, TASK, Grievance::GivesNothing),
            [name, what] => play.act(name, what),
            _ => panic!("{title}, line {number}: what is {line:?}?"),
        }
    }
}

impl Cluster {
    fn act(&mut self, name: &str, what: &str) {
        let (info, peer) = (|role| peer(name, role), id(name));
        let inventory = |state| Event::Inventory { peer: peer.clone(), task: TASK, state };
        self.apply(match what {
            "seed" => Event::PeerAnnounced(info(Role::Seed)),
            "node" => Event::PeerAnnounced(info(Role::Node)),
            "gone" => Event::PeerGone { peer },
            "open" => Event::TaskOpened { peer, task: TASK },
            "close" => Event::TaskClosed { peer, task: TASK },
            "ingesting" => inventory(HoldState::Ingesting),
            "partial" => inventory(HoldState::Partial),
            "complete" => inventory(HoldState::Complete),
            "failed" => inventory(HoldState::Failed),
            "none" => inventory(HoldState::None),
            other => panic!("what is {other:?}?"),
        });
    }

    fn listen(&mut self, name: &str) -> String {
        let heard = self.told.extract_if(.., |(to, _)| to.as_str() == name);
        let heard: Vec<_> = heard.map(|(_, assignment)| assignment).collect();
        assert!(heard.len() <= 2, "{name} is told too often: {heard:?}");
        heard.last().map_or("nothing".to_owned(), describe)
    }
}

fn describe(assignment: &Assignment) -> String {
    let index = match assignment.index {
        IndexState::Absent => "absent",
        IndexState::Known => "known",
    };
    let lease = match &assignment.lease {
        Lease::Unneeded => "unneeded",
        Lease::Nobody => "nobody",
        Lease::Yourself(_) => "yourself",
        Lease::Peer(peer) => peer.id.as_str(),
    };
    format!("{index} {lease} [{}]", parents(assignment))
}

#[test]
fn a_seed_ingests_for_whoever_asks() {
    play(
        "first run in the cluster",
        "s1 seed
         n1 node
         n2 node
         n1 open
         n1 hears absent s1 []
         n2 open
         n2 hears absent s1 []
         s1 ingesting
         tick
         n1 hears nothing
         s1 complete
         n1 hears nothing
         tick
         n1 hears known unneeded [s1]
         n1 partial
         tick
         n1 hears nothing
         n2 hears known unneeded [n1 s1]
         n2 partial
         n1 complete
         tick
         n1 hears known unneeded [n2 s1]
         n2 hears known unneeded [n1 s1]
         tick
         n1 hears nothing
         n2 hears nothing",
    );
}

#[test]
fn the_lease_follows_the_living() {
    // Which of two seeds wins this task is a property of the hash; the plays below rely on it.
    play(
        "the rendezvous winner",
        "s1 seed
         s2 seed
         n1 node
         n1 open
         n1 hears absent s2 []",
    );
    play(
        "a seed dies while it ingests, and comes back with nothing",
        "s1 seed
         s2 seed
         n1 node
         n1 open
         s2 ingesting
         s2 gone
         tick
         n1 hears absent s1 []
         s1 ingesting
         s2 seed
         tick
         n1 hears nothing
         s1 complete
         tick
         n1 hears known unneeded [s1]",
    );
    play(
        "the only seed dies: the first node that asked takes over, and keeps what it began",
        "s1 seed
         n1 node
         n2 node
         n2 open
         n1 open
         s1 ingesting
         s1 gone
         tick
         n2 hears absent yourself []
         n1 hears absent n2 []
         n2 ingesting
         s1 seed
         tick
         n1 hears nothing
         n2 gone
         tick
         n1 hears absent s1 []",
    );
}

#[test]
fn the_lease_stays_where_it_is_while_its_holder_serves() {
    play(
        "a seed that joins does not take a lease away, even before its holder began",
        "s1 seed
         n1 node
         n1 open
         n1 hears absent s1 []
         s2 seed
         tick
         n1 hears nothing",
    );
    play(
        "a seed comes back with its full inventory",
        "n1 node
         n1 open
         n1 hears absent yourself []
         s1 seed
         s1 complete
         tick
         n1 hears known unneeded [s1]
         s1 gone
         s1 seed
         s1 complete
         tick
         n1 hears known unneeded [s1]",
    );
    play(
        "a holder that closes the task gives the lease up",
        "n1 node
         n2 node
         n1 open
         n2 open
         n1 close
         tick
         n2 hears absent yourself []",
    );
}

#[test]
fn nodes_without_seeds_take_turns() {
    play(
        "two nodes ask at once",
        "n1 node
         n2 node
         n1 open
         n2 open
         n1 hears absent yourself []
         n2 hears absent n1 []
         n1 ingesting
         tick
         n1 failed
         n1 hears nothing
         tick
         n1 hears absent n2 []
         n2 hears absent yourself []
         n2 failed
         tick
         n1 hears absent nobody []
         n2 hears absent nobody []
         wait 1
         n1 hears absent yourself []
         n2 hears absent n1 []",
    );
}

#[test]
fn who_fails_is_passed_over_for_a_moment() {
    play(
        "who fails again and again is asked less and less often, and as at first once it has succeeded",
        "s1 seed
         n1 node
         n1 open
         n1 hears absent s1 []
         n1 failed
         s1 failed
         tick
         n1 hears absent nobody []
         wait 1
         n1 hears absent s1 []
         n1 failed
         s1 failed
         tick
         n1 hears absent nobody []
         wait 1
         n1 hears nothing
         wait 1
         n1 hears absent s1 []
         s1 complete
         tick
         n1 hears known unneeded [s1]
         s1 none
         s1 failed
         n1 failed
         tick
         n1 hears absent nobody []
         wait 1
         n1 hears absent s1 []",
    );
    play(
        "a holder that never begins loses the lease",
        "n1 node
         n2 node
         n1 open
         n2 open
         wait 9
         n2 hears absent n1 []
         wait 2
         n2 hears absent yourself []
         n2 ingesting
         wait 20
         n1 hears absent n2 []
         n2 hears nothing",
    );
    play(
        "a seed that failed is passed over for a node, and a new seed is asked before the failed come back",
        "s1 seed
         n1 node
         n1 open
         s1 failed
         tick
         n1 hears absent yourself []
         n1 failed
         tick
         n1 hears absent nobody []
         s2 seed
         tick
         n1 hears absent s2 []",
    );
}

#[test]
fn who_gives_nothing_is_passed_over_once_two_say_so() {
    play(
        "the lease's holder cannot be reached, though it is connected here",
        "s1 seed
         s2 seed
         n1 node
         n2 node
         n1 open
         n2 open
         n1 hears absent s2 []
         n1 distrusts s2
         n1 distrusts s2
         tick
         n1 hears nothing
         n2 distrusts s2
         tick
         n1 hears absent s1 []
         n2 hears absent s1 []",
    );
    play(
        "a seed that has all hangs; what it says meanwhile changes nothing, and later it is asked again",
        "s1 seed
         s2 seed
         s2 complete
         n1 node
         n1 open
         n1 hears known unneeded [s2]
         n1 distrusts s2
         tick
         n1 hears absent s1 []
         s2 partial
         s2 complete
         tick
         n1 hears nothing
         wait 30
         tick
         n1 hears known unneeded [s2]",
    );
    play(
        "nobody can speak of whom he was not told to ask, and not of a task that he does not want",
        "s1 seed
         s2 seed
         n1 node
         n1 open
         n1 hears absent s2 []
         n1 distrusts s1
         s1 distrusts s2
         n1 distrusts n1
         tick
         n1 hears nothing",
    );
}

#[test]
fn after_a_restart_nodes_wait_for_the_seeds() {
    play_with(
        "a seed returns in time",
        Duration::from_secs(2),
        "n1 node
         n1 open
         n1 hears absent nobody []
         wait 1
         n1 hears nothing
         s1 seed
         tick
         n1 hears absent s1 []",
    );
    play_with(
        "a node says that it ingests already",
        Duration::from_secs(2),
        "n1 node
         n1 open
         n2 node
         n2 ingesting
         tick
         n1 hears absent n2 []",
    );
    play_with(
        "no seed returns",
        Duration::from_secs(2),
        "n1 node
         n1 open
         wait 2
         n1 hears absent yourself []",
    );
}

#[test]
fn a_layer_that_is_nowhere_whole_has_a_lease_again() {
    play(
        "the seed dies after a node got some of it",
        "s1 seed
         s2 seed
         n1 node
         n2 node
         s2 complete
         n1 open
         n1 hears known unneeded [s2]
         n1 partial
         s2 gone
         n2 open
         n2 hears known s1 [n1]
         wait 11
         n2 hears nothing
         s1 ingesting
         s1 complete
         tick
         n2 hears known unneeded [n1 s1]",
    );
    play(
        "the last partial holder drops it",
        "n1 node
         n2 node
         n1 partial
         n2 open
         n2 hears known yourself [n1]
         n1 none
         tick
         n2 hears absent yourself []",
    );
}

#[test]
fn a_peer_never_hears_of_itself_and_closed_tasks_stay_quiet() {
    play(
        "alone",
        "n1 node
         n1 complete
         n1 open
         n1 hears known unneeded []
         n2 node
         n2 complete
         n1 close
         tick
         n1 hears nothing
         n1 open
         n1 hears known unneeded [n2]
         n1 open
         n1 hears known unneeded [n2]",
    );
    play(
        "who announces itself again has said nothing yet",
        "n1 node
         n1 complete
         n2 node
         n2 open
         n2 hears known unneeded [n1]
         n1 node
         tick
         n2 hears absent yourself []",
    );
    play(
        "strangers are ignored",
        "n1 open
         n1 complete
         n1 close
         n1 gone
         tick
         n1 hears nothing",
    );
}
