//! When a seed is asked for what nobody waits for. Among many that fetch the same, few take it from there for all.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use d7y_peer_core::{Bits, Limits, Parent, ParentId, Planner, policy::RELAYS};
use d7y_types::rendezvous::NameHash;
use d7y_types::{Lane, Moment, Role, Sha256Digest, TaskId};

const TASK: TaskId = Sha256Digest([7; 32]);
const PIECES: u32 = 330;
const SEED: ParentId = ParentId(0);

struct Rig {
    planner: Planner,
    now: Moment,
}

impl Rig {
    /// A peer that wants all of a task. One seed has it; of the nodes that are named with it, some come before the seed.
    fn new(before: usize, behind: usize) -> Self {
        let limits = Limits { window_bytes: [100; Lane::COUNT], ..Limits::default() };
        let mut planner = Planner::new(limits, NameHash::of("me"));
        planner.add_task(TASK, vec![100; PIECES as usize], &Bits::new(PIECES));
        planner.add_parent(SEED, Role::Seed, NameHash::of("seed"));
        planner.set_holding(TASK, SEED, Bits::all(PIECES));
        for id in 1..=(before + behind) as u32 {
            planner.add_parent(ParentId(id), Role::Node, NameHash::of(&id.to_string()));
            planner.set_holding(TASK, ParentId(id), Bits::new(PIECES));
        }
        let name = |id: usize| Parent { address: id.to_string().into(), seed: id == 0 };
        let named: Vec<_> = (1..=before).chain([0]).chain(before + 1..=before + behind).map(name).collect();
        let connected: BTreeSet<_> = (0..=(before + behind) as u32).map(ParentId).collect();
        planner.set_parents(TASK, &named, connected);
        let now = Moment::after_start(Duration::from_secs(60));
        planner.want(TASK, 0..PIECES, Lane::Preheat, now);
        Self { planner, now }
    }

    fn asked(&mut self) -> Vec<(ParentId, u32)> {
        let requests = self.planner.next_requests(self.now).into_iter();
        requests
            .flat_map(|request| request.pieces.into_iter().map(move |piece| (request.parent, piece)))
            .collect()
    }
}

#[test]
fn a_relay_takes_its_share_from_the_seed_before_anything_else() {
    let mut rig = Rig::new(4, RELAYS - 4);
    for _ in 0..PIECES / RELAYS as u32 {
        let [(SEED, piece)] = rig.asked()[..] else { panic!("one piece of the seed") };
        assert_eq!(piece % RELAYS as u32, 4);
        rig.planner.arrived(TASK, piece, rig.now);
    }
    let [(SEED, piece)] = rig.asked()[..] else { panic!("one piece of the seed") };
    assert_ne!(piece % RELAYS as u32, 4, "what other relays have not brought");
}

#[test]
fn who_is_no_relay_leaves_the_seed_to_readers_as_long_as_nodes_keep_it_busy() {
    let mut rig = Rig::new(RELAYS, 0);
    assert_eq!(rig.asked(), []);
    rig.planner.want(TASK, [7], Lane::Demand, rig.now);
    assert_eq!(rig.asked(), [], "a relay may be fetching it");
    rig.now += Duration::from_millis(50);
    assert_eq!(rig.asked(), [(SEED, 7)], "somebody waits for it");
    rig.planner.arrived(TASK, 7, rig.now);
    for piece in 10..20 {
        rig.planner.add_holding(TASK, ParentId(3), [piece]);
        assert_eq!(rig.asked(), [(ParentId(3), piece)]);
        rig.now += Duration::from_secs(2);
        rig.planner.arrived(TASK, piece, rig.now);
    }
    assert_eq!(rig.asked(), []);
    rig.now += Duration::from_secs(3);
    assert!(matches!(rig.asked()[..], [(SEED, _)]), "the nodes have nothing for it");
}

/// They read lazily, and have a piece more now and then.
#[test]
fn nodes_that_have_little_do_not_keep_a_preheat_from_the_seed() {
    let mut rig = Rig::new(RELAYS, 0);
    let mut of_seed = 0;
    for piece in 0..100 {
        rig.planner.add_holding(TASK, ParentId(3), [piece]);
        for (parent, piece) in rig.asked() {
            rig.planner.arrived(TASK, piece, rig.now);
            of_seed += u32::from(parent == SEED);
        }
        rig.now += Duration::from_secs(1);
    }
    assert!(of_seed >= 60, "{of_seed}");
}

#[test]
fn who_knows_of_nobody_else_hears_of_others_before_it_asks_the_seed() {
    let mut rig = Rig::new(0, 0);
    assert_eq!(rig.asked(), []);
    let wake = rig.planner.next_wake(rig.now);
    assert!(wake <= Duration::from_millis(10), "{wake:?}");
    rig.now += wake;
    assert!(matches!(rig.asked()[..], [(SEED, _)]));
}

#[test]
fn a_parent_that_is_named_no_more_serves_readers_and_what_nobody_else_has() {
    let mut rig = Rig::new(RELAYS, 0);
    let named = vec![Parent { address: "0".into(), seed: true }, Parent { address: "1".into(), seed: false }];
    rig.planner.set_parents(TASK, &named, BTreeSet::from([ParentId(1)]));
    rig.planner.add_holding(TASK, ParentId(2), [5]);
    assert_eq!(rig.asked(), []);
    rig.now += Duration::from_secs(3);
    assert!(rig.asked().contains(&(ParentId(2), 5)));
}

/// One parent behind a link that carries a piece in `per_piece`: the time until all has come, and the most bytes under way at once.
fn over_a_link(way: Duration, per_piece: Duration) -> (Duration, usize) {
    let mut rig = Rig::new(0, 1);
    rig.planner.remove_parent(SEED);
    rig.planner.set_holding(TASK, ParentId(1), Bits::all(PIECES));
    let (began, mut free, mut most) = (rig.now, rig.now, 0);
    let mut under_way = VecDeque::new();
    for _ in 0..60_000 {
        for (parent, piece) in rig.asked() {
            assert_eq!(parent, ParentId(1));
            free = free.max(rig.now + way) + per_piece;
            under_way.push_back((free, piece));
        }
        most = most.max(under_way.len());
        if under_way.is_empty() {
            return (rig.now.since(began), most * 100);
        }
        rig.now += Duration::from_millis(1);
        while let Some((_, piece)) = under_way.pop_front_if(|(at, _)| *at <= rig.now) {
            rig.planner.arrived(TASK, piece, rig.now);
        }
    }
    panic!("{} are still under way", under_way.len());
}

/// As much is under way as the link holds, and little more: a reader's piece would wait behind it.
#[test]
fn a_long_way_is_kept_full_and_a_slow_one_is_not_overfilled() {
    let least = Duration::from_millis(10 * u64::from(PIECES));
    for (way, holds) in [(1, 10), (40, 400), (200, 2000)] {
        let (took, most) = over_a_link(Duration::from_millis(way), Duration::from_millis(10));
        assert!(took < least * 3 / 2, "{way} ms: {took:?}");
        assert!(most <= holds * 5 / 4 + 300, "{way} ms: {most} bytes");
    }
}

/// A piece of a large file fills the window alone, and takes a few milliseconds to arrive and be written.
#[test]
fn large_pieces_overlap_on_a_fast_link() {
    let per_piece = Duration::from_millis(2);
    let (took, _) = over_a_link(Duration::from_millis(5), per_piece);
    assert!(took < per_piece * PIECES * 2, "{took:?}");
}
