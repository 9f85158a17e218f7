//! Flow control of staged pieces.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_transfer::{FailureCode, Feeder, OpenStream, Opened, Opening, Region, ServerLimits, Wire};
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

use crate::fake::{FRAME_BYTES, Fake, LIMIT, Server, TIMEOUT, me, reference, serving, start, within};
use crate::raw::{self, FAILED, INDEX, OPEN, SIGNATURE, STAGED, WORKING};
use crate::wires::{Over, on_both_wires};

on_both_wires!(
    pieces_wait_for_credit_and_a_signature_for_its_pieces,
    the_outcome_passes_any_number_of_pieces_without_credit,
    pieces_larger_than_the_first_credit_come,
    pieces_that_the_disk_lost_use_up_no_credit,
);

/// A Staged frame with header and record.
const PIECE_BYTES: u32 = 16 + 40 + FRAME_BYTES;
/// Pieces that begin within the credit of an Open.
const FIRST: u32 = (256_u32 << 10).div_ceil(PIECE_BYTES);

fn piece(fake: &Fake, number: u32) -> Opening {
    Opening::Staged { number, record: [0; 40], frame: fake.region(0) }
}

/// A client that grants nothing by itself.
async fn opened(server: &Server) -> Box<dyn Wire> {
    let mut wire = raw::greeted(&server.address).await;
    let layer = serde_json::to_vec(&reference().content).unwrap();
    wire.write_all(&raw::message(OPEN, 0, [0, 0], &layer)).await.unwrap();
    wire
}

async fn expect(wire: &mut Box<dyn Wire>, kind: u8, numbers: impl IntoIterator<Item = u32>) {
    for number in numbers {
        let answer = raw::read(wire).await;
        assert_eq!((answer.kind, answer.number), (kind, number));
    }
}

/// Offers pieces without end, as a peer does that is far ahead.
async fn offer(fake: &Fake, feeder: &Feeder) {
    for number in 0.. {
        assert!(feeder.room().await, "the asker is gone");
        feeder.send(piece(fake, number)).await.unwrap();
    }
}

async fn pieces_wait_for_credit_and_a_signature_for_its_pieces(over: Over) {
    let (fake, server) = serving(over, 1).await;
    let feeder = fake.will_open();
    let mut wire = opened(&server).await;
    for number in 0..FIRST + 2 {
        feeder.send(piece(&fake, number)).await.unwrap();
    }
    feeder.send(Opening::Signature { pieces: FIRST + 2, signature: [0; 96] }).await.unwrap();
    feeder.send(piece(&fake, FIRST + 2)).await.unwrap();
    expect(&mut wire, STAGED, 0..FIRST).await;
    feeder.send(Opening::Working).await.unwrap();
    expect(&mut wire, WORKING, [0]).await;
    wire.write_all(&raw::credit(2 * PIECE_BYTES)).await.unwrap();
    expect(&mut wire, STAGED, FIRST..FIRST + 2).await;
    expect(&mut wire, SIGNATURE, [FIRST + 2]).await;
    feeder.send(Opening::Working).await.unwrap();
    expect(&mut wire, WORKING, [0]).await;
}

async fn the_outcome_passes_any_number_of_pieces_without_credit(over: Over) {
    let (fake, server) = serving(over, 1).await;
    let code = FailureCode::NotFound;
    let outcomes = [
        (Opening::Index(Bytes::from_static(b"index")), INDEX, 0),
        (Opening::Failed { code, message: String::new() }, FAILED, code as u32),
    ];
    for (outcome, kind, number) in outcomes {
        let feeder = fake.will_open();
        let mut wire = opened(&server).await;
        let follow = async {
            expect(&mut wire, STAGED, 0..FIRST).await;
            feeder.send(outcome).await.unwrap();
        };
        tokio::select! {
            () = offer(&fake, &feeder) => unreachable!(),
            () = follow => {}
        }
        expect(&mut wire, kind, [number]).await;
    }
}

async fn pieces_larger_than_the_first_credit_come(over: Over) {
    let (fake, server) = serving(over, 32).await;
    let feeder = fake.will_open();
    let mut stream = server.open().await;
    for number in 0..3 {
        let frame = Region { length: 32 * FRAME_BYTES, ..fake.region(0) };
        feeder.send(Opening::Staged { number, record: [0; 40], frame }).await.unwrap();
        assert!(matches!(stream.next(TIMEOUT).await.unwrap(), Opened::Staged { .. }));
    }
}

async fn pieces_that_the_disk_lost_use_up_no_credit(over: Over) {
    let (fake, server) = serving(over, 1).await;
    let feeder = fake.will_open();
    let mut stream = server.open().await;
    for number in 0..2 * FIRST {
        feeder.send(Opening::Staged { number, record: [0; 40], frame: fake.region(1) }).await.unwrap();
    }
    feeder.send(piece(&fake, 99)).await.unwrap();
    assert!(matches!(stream.next(TIMEOUT).await.unwrap(), Opened::Staged { number: 99, .. }));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_grants_nothing_is_cut_off_and_one_that_still_takes_is_not() {
    let fake = Fake::new(1);
    let feeder = fake.will_open();
    let server = start(Over::Memory, &fake, ServerLimits { stall: LIMIT, ..ServerLimits::default() }).await;
    let mut wire = opened(&server).await;
    for number in 0..=FIRST {
        feeder.send(piece(&fake, number)).await.unwrap();
    }
    expect(&mut wire, STAGED, 0..FIRST).await;
    for _ in 0..4 {
        tokio::time::sleep(LIMIT / 2).await;
        wire.write_all(&raw::credit(0)).await.unwrap();
    }
    let began = Instant::now();
    assert_eq!(raw::drain(&mut wire).await, 0);
    assert_eq!(began.elapsed(), LIMIT);
}

/// An opening behind a link whose buffers take all that is sent.
async fn distant(fake: &Arc<Fake>, round_trip: Duration) -> (Server, OpenStream) {
    let server = start(Over::Memory, fake, ServerLimits::default()).await;
    let address = server.address.at_distance(round_trip);
    let stream = OpenStream::connect(address, &me(), &reference(), TIMEOUT).await.unwrap();
    (server, stream)
}

/// With the credit of its Open alone it would take 128.
#[tokio::test(start_paused = true)]
async fn a_distant_follower_has_32_mib_within_a_few_round_trips() {
    const ROUND_TRIP: Duration = Duration::from_millis(200);
    let fake = Fake::new(1);
    let feeder = fake.will_open();
    let (_server, mut stream) = distant(&fake, ROUND_TRIP).await;
    let began = Instant::now();
    let follow = async {
        for _ in 0..(32 << 20) / FRAME_BYTES {
            assert!(matches!(stream.next(TIMEOUT).await.unwrap(), Opened::Staged { .. }));
        }
    };
    tokio::select! {
        () = offer(&fake, &feeder) => unreachable!(),
        () = within(follow) => {}
    }
    let round_trips = began.elapsed().div_duration_f64(ROUND_TRIP);
    assert!(round_trips < 9.5, "{round_trips} round trips");
}
