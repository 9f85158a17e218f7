use std::collections::BTreeSet;

use d7y_proto::scheduler::SchedulerState;
use d7y_types::rendezvous::{self, NameHash};
use futures_util::FutureExt;

use super::*;

const READY: SchedulerState = SchedulerState { joining_since_ms: 0 };

fn tasks() -> impl Iterator<Item = Sha256Digest> {
    (0..60).map(|number| Sha256Digest([number; 32]))
}

fn candidate(cluster: &Cluster, name: &str) -> KnownScheduler {
    KnownScheduler {
        session: cluster.open_session(),
        name: name.into(),
        incarnation: String::new(),
        state: READY,
    }
}

fn route(cluster: &Cluster, candidates: &[&KnownScheduler]) {
    cluster.route(Routes::new(candidates.iter().copied().cloned()));
}

fn sent(cluster: &Cluster, to: &KnownScheduler) -> Vec<Message> {
    std::iter::from_fn(|| cluster.next_to_say(to.session).now_or_never().flatten()).collect()
}

/// The tasks at which a scheduler has this place among all of `names`.
fn at_place(name: &str, place: usize, names: &[&str]) -> BTreeSet<Vec<u8>> {
    let has_it = |task: &Sha256Digest| {
        let mut names = names.to_vec();
        rendezvous::rank(&mut names, task, |name| (NameHash::of(name), *name));
        names[place] == name
    };
    tasks().filter(has_it).map(|task| task.0.to_vec()).collect()
}

/// The tasks that were announced, withdrawn, opened and closed.
fn sorted(messages: Vec<Message>) -> [BTreeSet<Vec<u8>>; 4] {
    let mut kinds: [BTreeSet<Vec<u8>>; 4] = Default::default();
    for message in messages {
        let (kind, task) = match message {
            Message::Inventory(said) => (usize::from(said.state() == State::None), said.task),
            Message::Open(said) => (2, said.task),
            Message::Close(said) => (3, said.task),
            other => panic!("{other:?}"),
        };
        assert!(kind >= 2 || kinds[2].is_empty(), "inventory after an open task");
        kinds[kind].insert(task);
    }
    kinds
}

#[test]
fn only_moved_tasks_are_announced_and_withdrawn() {
    let cluster = Cluster::new(Arc::default());
    for task in tasks() {
        cluster.announce(task, State::Ingesting);
        cluster.want(task);
    }
    let [a, b, c] = ["a", "b", "c"].map(|name| candidate(&cluster, name));
    let (two, three, none) = (["a", "b"], ["a", "b", "c"], BTreeSet::new);
    route(&cluster, &[&a, &b]);
    let all = tasks().map(|task| task.0.to_vec()).collect();
    assert_eq!(sorted(sent(&cluster, &a)), [all, none(), at_place("a", 0, &two), none()]);
    sent(&cluster, &b);

    route(&cluster, &[&a, &b, &c]);
    let lost = &at_place("a", 0, &two) - &at_place("a", 0, &three);
    assert!(!lost.is_empty());
    assert_eq!(sorted(sent(&cluster, &a)), [none(), at_place("a", 2, &three), none(), lost]);
    let (owned, standby) = (at_place("c", 0, &three), at_place("c", 1, &three));
    assert_eq!(sorted(sent(&cluster, &c)), [&owned | &standby, none(), owned, none()]);

    route(&cluster, &[&b, &c]);
    let [announced, _, opened, _] = sorted(sent(&cluster, &c));
    assert!(!opened.is_empty() && opened.is_disjoint(&announced), "the standby has the inventory already");
}

#[test]
fn joining_decides_before_the_hash() {
    let joining = |joining_since_ms| SchedulerState { joining_since_ms };
    let table = [(READY, joining(5)), (joining(4), joining(5))];
    for (winner, loser) in table {
        let cluster = Cluster::new(Arc::default());
        let a = KnownScheduler { state: winner, ..candidate(&cluster, "a") };
        let b = KnownScheduler { state: loser, ..candidate(&cluster, "b") };
        route(&cluster, &[&b, &a]);
        assert!(tasks().all(|task| cluster.is_owner(a.session, &task)), "{winner:?} {loser:?}");
    }
}

#[test]
fn joining_scheduler_gets_the_whole_inventory() {
    let cluster = Cluster::new(Arc::default());
    let [a, b, mut c] = ["a", "b", "c"].map(|name| candidate(&cluster, name));
    c.state.joining_since_ms = 1;
    route(&cluster, &[&a, &b, &c]);
    tasks().for_each(|task| cluster.announce(task, State::Complete));
    assert_eq!(sorted(sent(&cluster, &c))[0].len(), tasks().count());
}

#[test]
fn preheat_ends_when_no_scheduler_wants_it() {
    let cluster = Cluster::new(Arc::default());
    let [a, b] = ["a", "b"].map(|name| candidate(&cluster, name));
    for (scheduler, job) in [(&a, "moved"), (&b, "moved"), (&a, "of a"), (&b, "of b")] {
        cluster.preheats.begin(scheduler.session, job);
    }
    assert!(!cluster.preheats.end(a.session, "moved"));
    cluster.preheat_progress(&"moved".into(), LayerProgress::default());
    assert_eq!((sent(&cluster, &a).len(), sent(&cluster, &b).len()), (0, 1));
    cluster.close_session(a.session);
    assert_eq!(cluster.preheats.take_orphans(), ["of a"]);
    assert!(cluster.preheats.end(b.session, "moved"));
}

#[test]
fn lies_and_silent_seeds_are_relayed() {
    let table = [
        (Some(Charge::Lies), false, true),
        (None, true, true),
        (None, false, false),
        (Some(Charge::Lacks), true, false),
    ];
    for (charge, seed, is_relayed) in table {
        let cluster = Cluster::new(Arc::default());
        let [a, mut b] = ["a", "b"].map(|name| candidate(&cluster, name));
        b.state.joining_since_ms = 1;
        route(&cluster, &[&a, &b]);
        cluster.complain(Sha256Digest([1; 32]), &Parent { address: "p:1".into(), seed }, charge);
        assert!(matches!(sent(&cluster, &a)[..], [Message::Complaint(_)]));
        let relayed = sent(&cluster, &b);
        assert_eq!(matches!(relayed[..], [Message::RelayedComplaint(_)]), is_relayed, "{relayed:?}");
    }
}
