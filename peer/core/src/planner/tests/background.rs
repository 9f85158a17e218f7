use super::*;
use crate::disk::disk_waits::DiskBacklog;

const PIECE_BYTES: u32 = 1_000_000;

/// The pieces that are fetched of a task at one moment, if each arrives at once. `reader` is the piece that a download waits for.
fn requested(pieces: u32, lane: Lane, reader: Option<u32>, is_full: Option<bool>) -> Vec<u32> {
    let (mut planner, now) =
        (Planner::new(Limits::default(), NameHash::of("")), Moment::after_start(Duration::from_secs(9)));
    planner.add_task(TASK, vec![PIECE_BYTES; pieces as usize], &Bits::new(pieces));
    planner.add_parent(SEED, Role::Seed, NameHash::of(""));
    planner.set_holding(TASK, SEED, Bits::all(pieces));
    planner.set_disk_behind(
        is_full.map(|is_full| DiskBacklog { ahead_bytes: 5 * u64::from(PIECE_BYTES), is_full }),
    );
    reader.into_iter().for_each(|first| planner.stream(TASK, first, lane));
    planner.want(TASK, 0..pieces, lane, now);
    let mut all = Vec::new();
    loop {
        let next: Vec<_> = planner.next_requests(now).into_iter().flat_map(|it| it.pieces).collect();
        if next.is_empty() {
            return all;
        }
        next.iter().for_each(|piece| planner.arrived(TASK, *piece, now));
        all.extend(next);
    }
}

#[test]
fn a_disk_that_is_behind_holds_back_what_no_reader_is_about_to_take() {
    for (pieces, lane, is_full, expected) in [
        (100, Lane::Background, None, 100),
        (100, Lane::Background, Some(false), 1),
        (100, Lane::Preheat, Some(false), 1),
        (100, Lane::Background, Some(true), 1),
        (16, Lane::Preheat, Some(true), 16),
        (100, Lane::Prefetch, Some(false), 100),
        (100, Lane::Prefetch, Some(true), 0),
        (100, Lane::Demand, Some(true), 100),
    ] {
        assert_eq!(requested(pieces, lane, None, is_full).len(), expected, "{pieces} {lane:?} {is_full:?}");
    }
    assert_eq!(requested(100, Lane::Preheat, Some(40), Some(true)), [40, 41, 42, 43, 44]);
}
