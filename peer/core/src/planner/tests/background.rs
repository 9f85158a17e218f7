use super::*;
use crate::disk::disk_waits::DiskBacklog;

const PIECE_BYTES: u32 = 1_000_000;

/// The pieces that the background lane gets in the two seconds from `from` on, if each arrives at once. Time passes as the planner asks.
fn fetched(has_read: bool, from: u64, busy_until: u64) -> usize {
    let mut planner = Planner::new(Limits::default(), NameHash::of(""));
    planner.add_task(TASK, vec![PIECE_BYTES; 101], &Bits::new(101));
    planner.add_parent(SEED, Role::Seed, NameHash::of(""));
    planner.set_holding(TASK, SEED, Bits::all(101));
    if has_read {
        planner.want(TASK, [0], Lane::Demand, Moment::START);
    }
    planner.arrived(TASK, 0, Moment::START);
    planner.want_rest(TASK, Moment::START);
    let at = |seconds| Moment::after_start(Duration::from_secs(seconds));
    let (mut now, mut count) = (at(from), 0);
    while now < at(from + 2) {
        if now < at(busy_until) {
            planner.note_busy_host(now);
        }
        let pieces: Vec<_> = planner.next_requests(now).into_iter().flat_map(|it| it.pieces).collect();
        pieces.iter().for_each(|piece| planner.arrived(TASK, *piece, now));
        count += pieces.len();
        if pieces.is_empty() {
            now += planner.next_wake(now);
        }
    }
    count
}

#[test]
fn background_is_paced_only_on_a_busy_host_and_only_after_a_read() {
    for (has_read, from, busy_until, expected) in
        [(true, 5, 99, 10), (true, 5, 0, 100), (true, 5, 6, 100), (false, 5, 99, 100), (true, 30, 99, 100)]
    {
        assert_eq!(fetched(has_read, from, busy_until), expected, "{has_read} {from} {busy_until}");
    }
}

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
