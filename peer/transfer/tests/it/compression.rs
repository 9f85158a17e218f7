//! Chunks that are stored uncompressed travel compressed to the clients that ask for it.

use std::sync::atomic::Ordering;

use d7y_transfer::{Event, Lane};
use tokio::io::AsyncWriteExt;

use crate::fake::{FRAME_BYTES, PACK, serving};
use crate::raw;
use crate::wires::{Over, on_both_wires};

on_both_wires!(only_compressible_frames_shrink_on_the_wire, a_client_that_does_not_ask_gets_the_stored_frame,);

fn content(number: u32) -> Vec<u8> {
    let mut content = vec![0; FRAME_BYTES as usize];
    content[..4].copy_from_slice(&number.to_le_bytes());
    content
}

async fn only_compressible_frames_shrink_on_the_wire(over: Over) {
    let (fake, server) = serving(over, 3).await;
    let mut fetching = server.bound().await;
    for (is_compressible, expected) in [(false, FRAME_BYTES..=FRAME_BYTES), (true, 1..=100)] {
        fake.is_compressible.store(is_compressible, Ordering::Relaxed);
        fetching.client.get_for(None, PACK, Lane::Demand, &[2, 3, 1]);
        for number in [2, 3, 1] {
            match fetching.event().await {
                Event::Frame { frame, wire_bytes, .. } => {
                    assert!(frame == content(number) && expected.contains(&wire_bytes), "{wire_bytes}");
                }
                // The disk does not give it.
                other => assert!(number == 3 && matches!(other, Event::Missing { .. }), "{other:?}"),
            }
        }
    }
}

/// As release 7c55f28 does.
async fn a_client_that_does_not_ask_gets_the_stored_frame(over: Over) {
    let (fake, server) = serving(over, 3).await;
    fake.is_compressible.store(true, Ordering::Relaxed);
    let mut wire = raw::greeted(&server.at()).await;
    let requests = [raw::message(raw::BIND, 0, [0, 0], &raw::pack(PACK)), raw::get(0, [2])];
    wire.write_all(&requests.concat()).await.unwrap();
    let mut answer = raw::read(&mut wire).await;
    while answer.kind == raw::HOLDING {
        answer = raw::read(&mut wire).await;
    }
    assert!(answer.kind == raw::FRAME && answer.payload == content(2));
}
