//! Pieces of a seekable layer that no parent holds, as scripts: at so many milliseconds this happens, and the planner says that.

use std::time::Duration;

use d7y_peer_core::{Bits, Limits, ParentId, Planner, Policy, SpanAction, Supplier};
use d7y_types::rendezvous::NameHash;
use d7y_types::{ByteRange, Lane, Moment, Role, Sha256Digest, Span, TaskId};

const TASK: TaskId = Sha256Digest([7; 32]);
const SEED: ParentId = ParentId(0);
/// Fifty pieces in each of two blobs.
const PIECES: u32 = 100;
const PIECE_BYTES: u32 = 128 << 10;

enum Event {
    Wants(Lane, std::ops::Range<u32>),
    Reads(u32),
    Lease(Supplier),
    SeedHas(u32),
    /// To the oldest request.
    OriginGives,
    OriginFails,
    DiskIsFull,
    Starts(u64),
    Trace(u32),
    Completes,
    Nothing,
}
use Event::*;

fn check(supplier: Supplier, script: &[(u64, Event, &str)]) {
    let (mut planner, mut reads) = (Planner::new(Limits::default(), NameHash::of("me")), Vec::new());
    planner.add_task(TASK, vec![PIECE_BYTES; PIECES as usize], &Bits::new(PIECES));
    let span = |n: u32| Span {
        blob: n as u16 / 50,
        range: ByteRange::new((n % 50 * PIECE_BYTES).into(), PIECE_BYTES.into()),
    };
    planner.add_spans(
        TASK,
        (0..PIECES).map(span).collect(),
        Policy { timeout: Duration::from_secs(10) },
        Moment::START,
    );
    planner.add_parent(SEED, Role::Seed, NameHash::of("seed"));
    planner.set_holding(TASK, SEED, Bits::new(PIECES));
    planner.set_supplier(TASK, supplier);
    let list = |pieces: &[u32]| format!("{}+{}", pieces.iter().min().unwrap_or(&0), pieces.len());
    for (ms, event, expected) in script {
        let now = Moment::START + Duration::from_millis(*ms);
        match event {
            Wants(lane, pieces) => {
                planner.want_for_another(TASK, &pieces.clone().collect::<Vec<_>>(), *lane, now)
            }
            Reads(piece) => planner.want(TASK, [*piece], Lane::Demand, now),
            Lease(supplier) => planner.set_supplier(TASK, *supplier),
            SeedHas(piece) => planner.add_holding(TASK, SEED, [*piece]),
            OriginGives | OriginFails => {
                let read: d7y_peer_core::SpanRead = reads.remove(0);
                let (failed, given) =
                    read.pieces.split_at(if matches!(event, OriginFails) { read.pieces.len() } else { 0 });
                given.iter().for_each(|piece| planner.arrived(TASK, *piece, now));
                planner.span_read(&read, failed, now);
            }
            DiskIsFull => planner.lacks_room(TASK, now),
            Starts(seconds) => planner.note_starts(now + Duration::from_secs(*seconds)),
            Trace(piece) => planner.want_trace(TASK, &[*piece], now),
            Completes => planner.want(TASK, 0..PIECES, Lane::Background, now),
            Nothing => {}
        }
        let mut said: Vec<_> =
            planner.next_requests(now).iter().map(|get| format!("get {}", list(&get.pieces))).collect();
        for action in planner.next_span_actions(now) {
            said.push(match action {
                SpanAction::Tell(wanted) => format!("tell {}", list(&wanted.pieces)),
                SpanAction::Complain(..) => "complain".into(),
                SpanAction::Read(read) => {
                    reads.push(read.clone());
                    format!("read {}", list(&read.pieces))
                }
            });
        }
        assert_eq!(said.join(", "), *expected, "at {ms} ms");
    }
}

#[test]
fn a_miss_takes_the_part_of_its_block_that_nobody_has() {
    let script = [
        (0, Reads(21), "read 20+4"),
        (1, Wants(Lane::Demand, 22..23), ""),
        (2, Reads(49), "read 48+2"),
        (3, SeedHas(80), ""),
        (4, Reads(79), "read 78+2"),
    ];
    check(Supplier::Myself, &script);
}

#[test]
fn the_rest_begins_at_once_and_leaves_room_for_misses_and_the_trace() {
    let script = [
        (0, Wants(Lane::Background, 0..PIECES), "read 0+8, read 8+8"),
        (10, Reads(70), "read 70+4"),
        (20, Wants(Lane::Prefetch, 90..91), ""),
        (1000, OriginGives, "read 90+4"),
        (1000, OriginGives, "read 16+8"),
    ];
    check(Supplier::Myself, &script);
}

#[test]
fn the_rest_waits_behind_a_trace_until_a_node_asks_for_it_or_no_start_can_last() {
    for (ms, event) in [(4000, Wants(Lane::Background, 0..1)), (30_000, Nothing)] {
        let script = [
            (0, Trace(90), "read 90+4"),
            (0, Completes, ""),
            (1000, OriginGives, ""),
            (ms - 1, Nothing, ""),
            (ms, event, "read 0+8, read 8+8"),
        ];
        check(Supplier::Myself, &script);
    }
}

#[test]
fn a_node_that_supplies_reads_the_rest_after_its_own_starts() {
    let script = [
        (0, Trace(90), "read 90+4"),
        (0, Starts(3), ""),
        (0, Completes, ""),
        (1000, OriginGives, ""),
        (3000, Nothing, "read 0+8, read 8+8"),
    ];
    check(Supplier::Myself, &script);
}

#[test]
fn a_node_tells_its_supplier_and_reads_only_while_that_brings_nothing() {
    let script = [
        (0, Reads(20), "tell 20+1"),
        (100, Nothing, ""),
        (3900, Nothing, "tell 20+1"),
        (4000, Nothing, "complain"),
        (9000, Nothing, "tell 20+1, read 20+4"),
        (9010, Reads(40), "tell 40+1, read 40+4"),
        (9020, SeedHas(90), ""),
        (9030, Reads(60), "tell 60+1"),
        (9040, SeedHas(60), "get 60+1"),
    ];
    check(Supplier::Parent(SEED), &script);
}

#[test]
fn a_supplier_that_brings_all_but_one_piece_is_not_waited_for_for_ever() {
    let script = [
        (0, Reads(20), "tell 20+1"),
        (9900, SeedHas(1), "tell 20+1"),
        (15_000, SeedHas(2), "tell 20+1, read 20+4"),
    ];
    check(Supplier::Parent(SEED), &script);
}

#[test]
fn what_is_wanted_goes_with_the_lease() {
    let script = [
        (0, Reads(20), ""),
        (10, Lease(Supplier::Parent(SEED)), "tell 20+1"),
        (20, Lease(Supplier::Myself), "read 20+4"),
    ];
    check(Supplier::Nobody, &script);
}

#[test]
fn what_the_origin_does_not_give_rests_and_keeps_no_other_reader() {
    let script = [
        (0, Reads(20), "read 20+4"),
        (10, OriginFails, ""),
        (509, Nothing, ""),
        (510, Nothing, "read 20+4"),
        (520, OriginFails, ""),
        (1510, Reads(60), "read 58+4"),
        (1520, Nothing, "read 20+4"),
    ];
    check(Supplier::Myself, &script);
}

#[test]
fn a_full_disk_reads_for_its_own_readers_only() {
    let script = [
        (0, DiskIsFull, ""),
        (10, Wants(Lane::Demand, 5..6), ""),
        (20, Reads(20), "read 20+4"),
        (500, Wants(Lane::Demand, 5..6), "read 4+4"),
    ];
    check(Supplier::Myself, &script);
}

#[test]
fn a_supplier_that_does_not_bring_the_rest_is_told_again_and_nobody_reads_for_that() {
    let script = [
        (0, Wants(Lane::Background, 0..9), "tell 0+9"),
        (30_000, Nothing, "tell 0+9"),
        (80_000, Nothing, "tell 0+9"),
        (90_000, Nothing, "tell 0+9"),
    ];
    check(Supplier::Parent(SEED), &script);
}
