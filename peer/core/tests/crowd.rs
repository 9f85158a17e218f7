//! Reads of a node that is no relay, while many nodes start the same image.

use std::time::Duration;

use d7y_peer_core::policy::{Limits, RELAYS};
use d7y_peer_core::{Bits, Parent, ParentId, Planner};
use d7y_types::rendezvous::NameHash;
use d7y_types::{Lane, Moment, Role, Sha256Digest, TaskId};

const WAIT: Duration = Duration::from_millis(50);
const REST: u32 = 5;
const TASK: TaskId = Sha256Digest([7; 32]);
const SEED: ParentId = ParentId(1);
const NODE: ParentId = ParentId(2);

/// The planner of a node that has `nodes_before` the seed among its parents. Only the seed holds pieces.
fn planner(nodes_before: usize) -> Planner {
    let mut planner = Planner::new(Limits::default(), NameHash::of(""));
    planner.add_task(TASK, vec![100; 100], &Bits::new(100));
    for (id, role, bits) in [(SEED, Role::Seed, Bits::all(100)), (NODE, Role::Node, Bits::new(100))] {
        planner.add_parent(id, role, NameHash::of(""));
        planner.set_holding(TASK, id, bits);
    }
    let parent = |place| Parent { address: "a:1".into(), seed: place == nodes_before };
    planner.set_parents(TASK, &Vec::from_iter((0..=RELAYS).map(parent)), [SEED, NODE].into());
    planner
}

fn asked(planner: &mut Planner, now: Moment) -> Vec<(ParentId, Vec<u32>)> {
    planner.next_requests(now).into_iter().map(|request| (request.parent, request.pieces)).collect()
}

fn read(planner: &mut Planner, piece: u32, now: Moment) -> Vec<(ParentId, Vec<u32>)> {
    planner.want(TASK, [piece], Lane::Demand, now);
    asked(planner, now)
}

#[test]
fn a_relay_reads_from_the_seed_at_once() {
    assert_eq!(read(&mut planner(3), 10, Moment::START), [(SEED, vec![10])]);
}

#[test]
fn a_read_in_a_crowd_goes_to_the_node_that_gets_the_piece() {
    let (mut planner, now) = (planner(RELAYS), Moment::START);
    assert_eq!(read(&mut planner, 10, now), []);
    assert_eq!(planner.next_wake(now), WAIT);
    planner.add_holding(TASK, NODE, [10]);
    assert_eq!(asked(&mut planner, now), [(NODE, vec![10])]);
}

#[test]
fn a_lone_reader_waits_less_and_less_often() {
    let (mut planner, mut now) = (planner(RELAYS), Moment::START);
    for (piece, rest) in [(10, REST), (30, REST * 2), (50, REST * 4)] {
        assert_eq!(read(&mut planner, piece, now), []);
        now += WAIT;
        assert_eq!(asked(&mut planner, now), [(SEED, vec![piece])]);
        planner.arrived(TASK, piece, now);
        now += WAIT * (rest - 1);
        assert_eq!(read(&mut planner, piece + 10, now), [(SEED, vec![piece + 10])]);
        planner.arrived(TASK, piece + 10, now);
        now += WAIT;
    }
}

#[test]
fn a_node_that_got_the_same_piece_ends_the_rest() {
    let (mut planner, later) = (planner(RELAYS), Moment::START + WAIT);
    assert_eq!(read(&mut planner, 10, Moment::START), []);
    assert_eq!(asked(&mut planner, later), [(SEED, vec![10])]);
    planner.add_holding(TASK, NODE, [10]);
    planner.arrived(TASK, 10, later);
    assert_eq!(read(&mut planner, 20, later), []);
}
