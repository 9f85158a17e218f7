//! A reader of one task beside a thousand readers of another, on a slow link.

use super::*;

#[test]
fn a_thousand_readers_of_one_task_do_not_delay_another_task() {
    const OTHER: TaskId = Sha256Digest([8; 32]);
    // At 2 MiB/s.
    const PIECE_TIME: Duration = Duration::from_micros(31_250);
    let (mut planner, mut now) = (Planner::new(Limits::default(), NameHash::of("")), Moment::START);
    planner.add_parent(SEED, Role::Seed, NameHash::of(""));
    for (task, bytes) in [(TASK, 64 << 10), (OTHER, 128 << 10)] {
        planner.add_task(task, vec![bytes; 20_000], &Bits::new(20_000));
        planner.set_holding(task, SEED, Bits::all(20_000));
    }
    let mut requested = VecDeque::new();
    let request = |planner: &mut Planner, requested: &mut VecDeque<_>, now| {
        for Request { task, pieces, .. } in planner.next_requests(now) {
            requested.extend(pieces.into_iter().map(|piece| (task, piece)));
        }
    };
    for reader in 0..1000 {
        planner.want(TASK, [reader * 20], Lane::Demand, now);
        request(&mut planner, &mut requested, now);
    }
    // The first read waits for what was requested before the backlog showed.
    for (piece, most) in [(9000, 34), (5000, 12), (1000, 12)] {
        let began = now;
        planner.want(OTHER, [piece], Lane::Demand, now);
        while !planner.is_present(OTHER, piece) {
            request(&mut planner, &mut requested, now);
            let (task, piece) = requested.pop_front().unwrap();
            now += PIECE_TIME;
            planner.arrived(task, piece, now);
        }
        assert!(now.since(began) <= PIECE_TIME * most, "{:?}", now.since(began));
    }
}
