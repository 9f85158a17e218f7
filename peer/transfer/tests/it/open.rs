use bytes::Bytes;
use d7y_transfer::{Asker, FailureCode, Opened, Opening};

use crate::fake::{FRAME_BYTES, Fake, TIMEOUT, reference, serving, within};
use crate::wires::{Over, on_both_wires};

on_both_wires!(
    an_opening_yields_chunks_in_order_and_then_the_index,
    a_staged_chunk_that_the_disk_lost_is_left_out,
    who_has_nothing_to_send_can_say_that_it_is_at_work_or_whom_it_follows,
    failures_arrive_with_their_code,
    an_opening_that_ends_without_an_outcome_has_failed,
    an_asker_that_leaves_ends_the_opening,
);

fn staged(fake: &Fake, number: u32) -> Opening {
    Opening::Staged { number, record: [number as u8; 40], frame: fake.region(number) }
}

async fn an_opening_yields_chunks_in_order_and_then_the_index(over: Over) {
    let (fake, server) = serving(over, 4).await;
    let openings = fake.will_open();
    let mut stream = server.open().await;
    for number in 0..4 {
        openings.send(staged(&fake, number)).await.unwrap();
        match stream.next(TIMEOUT).await.unwrap() {
            Opened::Staged { number: n, record, frame } => {
                assert_eq!((n, record, frame.len()), (number, [number as u8; 40], FRAME_BYTES as usize));
                assert_eq!(frame[..4], number.to_le_bytes());
            }
            other => panic!("{other:?}"),
        }
    }
    // Three parts on the wire.
    let signed: Bytes = (0..700_000_u32).map(|n| n as u8).collect();
    openings.send(Opening::Index(signed.clone())).await.unwrap();
    match stream.next(TIMEOUT).await.unwrap() {
        Opened::Index(index) => assert_eq!(index, signed),
        other => panic!("{other:?}"),
    }
    let (open, Asker { peer_id, party, .. }) = fake.opened.borrow().clone().unwrap();
    assert_eq!(
        (open, &*peer_id, party.address),
        (reference(), "node-1", std::net::Ipv4Addr::LOCALHOST.into())
    );
    assert_eq!(&**stream.peer_id(), "seed-1");
}

async fn a_staged_chunk_that_the_disk_lost_is_left_out(over: Over) {
    let (fake, server) = serving(over, 2).await;
    let openings = fake.will_open();
    let mut stream = server.open().await;
    for number in [0, 2, 1] {
        openings.send(staged(&fake, number)).await.unwrap();
    }
    for expected in [0, 1] {
        match stream.next(TIMEOUT).await.unwrap() {
            Opened::Staged { number, .. } => assert_eq!(number, expected),
            other => panic!("{other:?}"),
        }
    }
}

async fn who_has_nothing_to_send_can_say_that_it_is_at_work_or_whom_it_follows(over: Over) {
    let (fake, server) = serving(over, 1).await;
    let openings = fake.will_open();
    let mut stream = server.open().await;
    for _ in 0..2 {
        openings.send(Opening::Working).await.unwrap();
        let opened = stream.next(TIMEOUT).await.unwrap();
        assert!(matches!(opened, Opened::Working), "{opened:?}");
    }
    let others = || vec!["one".to_owned(), "two\n\"".to_owned()];
    openings.send(Opening::Following(others())).await.unwrap();
    let opened = stream.next(TIMEOUT).await.unwrap();
    assert!(matches!(&opened, Opened::Following(chain) if *chain == others()), "{opened:?}");
}

async fn failures_arrive_with_their_code(over: Over) {
    let codes = [
        FailureCode::Internal,
        FailureCode::Unauthorized,
        FailureCode::NotFound,
        FailureCode::Misnamed,
        FailureCode::Unavailable,
        FailureCode::Untrusted,
        FailureCode::BadReply,
        FailureCode::NotTaken,
    ];
    let (fake, server) = serving(over, 1).await;
    for code in codes {
        let openings = fake.will_open();
        openings.send(Opening::Failed { code, message: "no é".repeat(2000) }).await.unwrap();
        match server.open().await.next(TIMEOUT).await.unwrap() {
            Opened::Failed { code: told, message } => {
                assert_eq!(told, code);
                assert!(message.starts_with("no é") && message.len() < 5000);
            }
            other => panic!("{other:?}"),
        }
    }
}

async fn an_opening_that_ends_without_an_outcome_has_failed(over: Over) {
    let (fake, server) = serving(over, 1).await;
    drop(fake.will_open());
    let opened = server.open().await.next(TIMEOUT).await.unwrap();
    assert!(matches!(opened, Opened::Failed { code: FailureCode::Unavailable, .. }), "{opened:?}");
}

async fn an_asker_that_leaves_ends_the_opening(over: Over) {
    let (fake, server) = serving(over, 1).await;
    let openings = fake.will_open();
    let stream = server.open().await;
    within(fake.opened.subscribe().wait_for(Option::is_some)).await.unwrap();
    drop(stream);
    within(openings.closed()).await;
}
