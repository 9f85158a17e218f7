use d7y_types::Span;

use super::*;
use crate::Policy;

/// The pieces that are prefetched after a miss of piece 50 in a seekable layer, of which this node has the pieces `here`.
fn prefetched(here: Range<u32>, wants_rest: bool) -> Vec<u32> {
    let limits = Limits { window_bytes: [u64::MAX / 2; Lane::COUNT], ..Limits::default() };
    let (mut planner, now) = (Planner::new(limits, NameHash::of("")), Moment::START);
    planner.add_task(TASK, vec![300_000; 100], &Bits::new(100));
    planner.add_spans(TASK, vec![Span::default(); 100], Policy { patience: Duration::from_secs(10) }, now);
    planner.add_parent(SEED, Role::Seed, NameHash::of(""));
    planner.set_holding(TASK, SEED, Bits::all(100));
    here.for_each(|piece| planner.arrived(TASK, piece, now));
    if wants_rest {
        planner.want_rest(TASK, now);
    }
    planner.want(TASK, [50], Lane::Demand, now);
    let requests = planner.next_requests(now).into_iter();
    requests.filter(|request| request.lane == Lane::Prefetch).flat_map(|request| request.pieces).collect()
}

#[test]
fn scan_reads_ahead_only_after_a_dense_run_and_only_what_is_downloaded_anyway() {
    assert_eq!(prefetched(40..50, true), [51, 52, 53, 54]);
    for (here, wants_rest) in [(49..50, true), (40..49, true), (40..50, false)] {
        assert_eq!(prefetched(here.clone(), wants_rest), [0; 0], "{here:?} {wants_rest}");
    }
}

#[test]
fn scan_of_small_pieces_takes_the_held_part_of_their_group_from_a_fast_parent() {
    for (flight_ms, expected) in [(1, &[51, 52, 49][..]), (10, &[])] {
        let (mut planner, mut now) = (Planner::new(Limits::default(), NameHash::of("")), Moment::START);
        planner.add_task(TASK, vec![100_000; 100], &Bits::new(100));
        planner.add_spans(
            TASK,
            vec![Span::default(); 100],
            Policy { patience: Duration::from_secs(10) },
            now,
        );
        planner.add_parent(SEED, Role::Seed, NameHash::of(""));
        planner.set_holding(TASK, SEED, Bits::new(100));
        planner.add_holding(TASK, SEED, [0, 47, 49, 50, 51, 52, 64]);
        planner.want_rest(TASK, now);
        planner.want(TASK, [0], Lane::Demand, now);
        planner.next_requests(now);
        now += Duration::from_millis(flight_ms);
        planner.arrived(TASK, 0, now);
        planner.want(TASK, [50], Lane::Demand, now);
        let prefetches = planner.next_requests(now).into_iter().filter(|it| it.lane == Lane::Prefetch);
        assert_eq!(prefetches.flat_map(|request| request.pieces).collect::<Vec<_>>(), expected);
    }
}
