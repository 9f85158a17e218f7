//! A seed's reads for a node's first start from a seekable layer, against a model of a registry with a round trip and a link that its responses share.

use std::time::Duration;

use d7y_peer_core::{Bits, Limits, Planner, Policy, SpanAction, SpanRead, Supplier};
use d7y_types::rendezvous::NameHash;
use d7y_types::{ByteRange, Lane, Moment, Sha256Digest, Span, TaskId};

const TASK: TaskId = Sha256Digest([7; 32]);
const PIECES: u32 = 6000;
const PIECE_BYTES: u32 = 32 << 10;

#[derive(Clone, Copy)]
struct Case {
    round_trip_ms: u64,
    mbit: u64,
    is_storage: bool,
    has_trace: bool,
    /// `fetch.background`.
    wants_rest: bool,
}

const DISTANT: Case =
    Case { round_trip_ms: 20, mbit: 4000, is_storage: true, has_trace: false, wants_rest: true };

#[derive(Debug)]
struct Outcome {
    ms: u64,
    requests: usize,
    most_at_once: usize,
    mb: u64,
}

/// A program reads a third of the pieces of 30 packages, and jumps between the packages.
fn reads() -> Vec<u32> {
    (0..40).flat_map(|step| (0..30).map(move |package| package * 7 % 30 * 200 + step * 17 % 40 * 3)).collect()
}

fn planner(case: Case) -> Planner {
    let mut planner = Planner::new(Limits::default(), NameHash::of("me"));
    planner.add_task(TASK, vec![PIECE_BYTES; PIECES as usize], &Bits::new(PIECES));
    let span = |n: u32| Span { blob: 0, range: ByteRange::new((n * PIECE_BYTES).into(), PIECE_BYTES.into()) };
    let policy = Policy { timeout: Duration::from_secs(10) };
    planner.add_spans(TASK, (0..PIECES).map(span).collect(), policy, Moment::START);
    planner.set_supplier(TASK, Supplier::Myself);
    if case.wants_rest {
        planner.want(TASK, 0..PIECES, Lane::Background, Moment::START);
    }
    if case.has_trace {
        planner.want_for_another(TASK, &reads(), Lane::Prefetch, Moment::START);
    }
    planner
}

fn start(case: Case) -> Outcome {
    let (mut planner, mut left) = (planner(case), reads().into_iter().peekable());
    // Each request with the millisecond of its first byte, and the bytes that it lacks.
    let (mut running, mut requests, mut bytes) = (Vec::<(SpanRead, u64, u64)>::new(), 0, 0);
    let (mut waits_for, mut most_at_once) = (None, 0);
    for ms in 0..600_000 {
        let now = Moment::START + Duration::from_millis(ms);
        most_at_once = running.len().max(most_at_once);
        let sending = running.iter().filter(|(_, from, _)| ms > *from).count() as u64;
        for (_, _, lacks) in running.iter_mut().filter(|(_, from, _)| ms > *from) {
            *lacks = lacks.saturating_sub(case.mbit * 125 / sending);
        }
        for (read, ..) in running.extract_if(.., |(_, _, lacks)| *lacks == 0) {
            read.pieces.iter().for_each(|piece| planner.arrived(TASK, *piece, now));
            planner.span_read(&read, &[], now);
        }
        while left.next_if(|piece| planner.is_present(TASK, *piece)).is_some() {}
        let Some(&missed) = left.peek() else {
            return Outcome { ms, requests, most_at_once, mb: bytes / 1_000_000 };
        };
        if waits_for.replace(missed) != Some(missed) {
            planner.want_for_another(TASK, &[missed], Lane::Demand, now);
        }
        planner.next_requests(now);
        for action in planner.next_span_actions(now) {
            let SpanAction::Read(mut read) = action else { continue };
            read.is_from_storage = case.is_storage;
            let length = read.span.range.length;
            (requests, bytes) = (requests + 1, bytes + length);
            running.push((read, ms + case.round_trip_ms, length));
        }
    }
    panic!("the start does not end");
}

#[test]
fn a_start_without_a_trace_reads_the_blob_once_and_in_few_requests() {
    let (streamed, on_demand) = (start(DISTANT), start(Case { wants_rest: false, ..DISTANT }));
    assert!(streamed.ms * 3 < on_demand.ms * 2, "{streamed:?} {on_demand:?}");
    let blob_bytes = u64::from(PIECES * PIECE_BYTES);
    assert!(streamed.mb <= blob_bytes / 1_000_000, "{streamed:?}");
    assert!(streamed.requests as u64 <= blob_bytes >> 20, "{streamed:?}");
}

#[test]
fn only_storage_gets_more_than_three_requests_at_once() {
    for has_trace in [false, true] {
        let [plain, storage] =
            [false, true].map(|is_storage| start(Case { is_storage, has_trace, ..DISTANT }));
        assert!(plain.most_at_once <= 3 && storage.most_at_once > 3, "{plain:?} {storage:?}");
    }
}

#[test]
fn a_trace_is_read_in_its_order_and_before_the_rest() {
    let mut planner = planner(Case { has_trace: true, ..DISTANT });
    planner.next_requests(Moment::START);
    let firsts = planner.next_span_actions(Moment::START).into_iter().filter_map(|action| match action {
        SpanAction::Read(read) => Some(read.pieces[0]),
        _ => None,
    });
    assert_eq!(firsts.collect::<Vec<_>>(), reads()[..2]);
}

#[test]
fn a_trace_is_read_with_many_merged_requests() {
    let traced = start(Case { has_trace: true, ..DISTANT });
    assert!(traced.requests < reads().len() / 2 && traced.ms < 50 * DISTANT.round_trip_ms, "{traced:?}");
    assert!(traced.ms < start(DISTANT).ms, "{traced:?}");
}
