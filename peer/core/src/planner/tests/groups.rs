//! The chunks around a miss are fetched only from a fast link, and only for a large layer.

use super::*;
use crate::policy::{FAST_LINK_LASTS, GROUPS_FROM_PIECES};

#[derive(Clone, Copy)]
struct Case {
    pieces: u32,
    frame_bytes: u32,
    mbit: u32,
    idle: Duration,
    /// The seed lacks this piece.
    lacks: Option<u32>,
    trace: u32,
}

const FAST: Case = Case {
    pieces: GROUPS_FROM_PIECES,
    frame_bytes: 1000,
    mbit: 1000,
    idle: Duration::ZERO,
    lacks: None,
    trace: 0,
};

/// The pieces that are prefetched after a second of traffic and a miss of piece 2004, without those of the trace.
fn prefetched(case: Case) -> Vec<u32> {
    let (mut planner, mut now) = (Planner::new(Limits::default(), NameHash::of("")), Moment::START);
    planner.add_task(TASK, vec![case.frame_bytes; case.pieces as usize], &Bits::new(case.pieces));
    planner.add_parent(SEED, Role::Seed, NameHash::of(""));
    planner.set_holding(TASK, SEED, Bits::new(case.pieces));
    planner.add_holding(TASK, SEED, (0..case.pieces).filter(|piece| Some(*piece) != case.lacks));
    for _ in 0..1000 {
        now += Duration::from_millis(1);
        planner.received(SEED, case.mbit * 125, now);
    }
    now += case.idle;
    planner.want(TASK, 0..case.trace, Lane::Prefetch, now);
    planner.want(TASK, [2004], Lane::Demand, now);
    let requests = planner.next_requests(now).into_iter().filter(|request| request.lane == Lane::Prefetch);
    requests.flat_map(|request| request.pieces).filter(|piece| *piece >= case.trace).collect()
}

#[test]
fn group_is_fetched_forwards_and_then_backwards() {
    assert_eq!(prefetched(FAST), Vec::from_iter((2005..2016).chain([2003, 2002, 2001, 2000])));
}

#[test]
fn group_is_left_where_it_would_cost_more_than_it_saves() {
    for (name, case) in [
        ("500 Mbit/s", Case { mbit: 500, ..FAST }),
        ("fast long ago", Case { idle: FAST_LINK_LASTS, ..FAST }),
        ("a small layer", Case { pieces: GROUPS_FROM_PIECES - 1, ..FAST }),
        ("a file", Case { frame_bytes: 1 << 20, ..FAST }),
        ("the origin would be read", Case { lacks: Some(2010), ..FAST }),
        ("a trace is replayed", Case { trace: 300, ..FAST }),
    ] {
        assert_eq!(prefetched(case), [0; 0], "{name}");
    }
}
