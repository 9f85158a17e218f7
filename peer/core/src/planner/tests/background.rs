use super::*;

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
