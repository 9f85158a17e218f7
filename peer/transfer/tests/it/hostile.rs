use d7y_transfer::{Client, ClientError, Lane, OpenStream, ServerLimits, WireError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

use crate::fake::{
    Fake, Fetching, LIMIT, PACK, TIMEOUT, UNKNOWN, me, reference, serving, start, until, within,
};
use crate::raw::{self, BIND, CREDIT, FOLLOWING, FRAME, GET, HAVE, HELLO, HOLDING, MISSING, OPEN, VERSION};
use crate::wires::{Endpoint, Over, accept, on_both_wires};

on_both_wires!(
    clients_that_break_the_rules_are_cut_off,
    a_connection_begins_with_a_hello,
    a_client_of_another_version_is_told_this_one,
    connections_over_the_limit_are_closed_and_room_comes_back,
    cve_2025_59351_parents_that_break_the_rules_are_left,
    openings_that_break_the_rules_are_left,
    greetings_that_fail_say_why,
    a_pack_that_is_bound_again_is_announced_once,
);

async fn clients_that_break_the_rules_are_cut_off(over: Over) {
    let layer = serde_json::to_vec(&reference().content).unwrap();
    let bind = raw::message(BIND, 0, [0, 0], &raw::pack(PACK));
    let open = raw::message(OPEN, 0, [0, 0], &layer);
    let cases: &[(&str, Vec<u8>)] = &[
        ("noise", b"GET / HTTP/1.1\r\nHost: peer\r\n\r\n".to_vec()),
        ("kind 0", raw::header(0, 0, [0, 0, 0])),
        ("kind 255", raw::header(255, 0, [0, 0, 0])),
        ("lane 4", raw::header(GET, 4, [0, 0, 0])),
        ("a payload of 4 GiB", raw::header(GET, 0, [0, 0, u32::MAX])),
        ("a payload over the limit of requests", raw::header(GET, 0, [0, 0, (16 << 10) + 1])),
        ("a second hello", raw::hello()),
        ("a server's frame", raw::message(FRAME, 0, [0, 0], b"data")),
        ("an open that is not JSON", raw::message(OPEN, 0, [0, 0], b"{")),
        ("an open of nothing", raw::message(OPEN, 0, [0, 0], b"")),
        ("a short digest", raw::message(BIND, 0, [0, 0], &[7; 31])),
        ("a get without a bind", raw::get(0, [1])),
        ("half a number", [bind.clone(), raw::message(GET, 0, [0, 0], &[1, 0, 0])].concat()),
        ("a layer bound twice", [bind.clone(), bind.clone()].concat()),
        ("an open after a bind", [bind.clone(), open.clone()].concat()),
        ("credit without an open", raw::credit(1)),
        ("credit with a payload", [open.clone(), raw::message(CREDIT, 0, [0, 1], b"more")].concat()),
        ("two opens", [open.clone(), open.clone()].concat()),
        ("a bind after an open", [open.clone(), bind.clone()].concat()),
    ];
    let (_, server) = serving(over, 3).await;
    for (what, bytes) in cases {
        let mut socket = raw::greeted(&server.address).await;
        socket.write_all(bytes).await.unwrap();
        let cut = tokio::time::timeout(TIMEOUT, raw::drain(&mut socket)).await;
        assert!(cut.is_ok(), "{what} was borne");
    }
    Fetching::connect(server.at()).await;
}

async fn a_connection_begins_with_a_hello(over: Over) {
    let cases: &[(&str, Vec<u8>)] = &[
        ("noise", vec![0x16; 600]),
        ("a bind", raw::message(BIND, 0, [0, 0], &raw::pack(PACK))),
        ("a hello over the limit", raw::header(HELLO, 0, [0, 1, 1 << 20])),
    ];
    let (_, server) = serving(over, 3).await;
    for (what, bytes) in cases {
        let mut socket = server.address.narrow().await.unwrap();
        socket.write_all(bytes).await.unwrap();
        assert_eq!(raw::drain(&mut socket).await, 0, "{what} was answered");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hello_that_does_not_come_is_not_waited_for() {
    let cases: &[(&str, Vec<u8>)] = &[
        ("silence", Vec::new()),
        ("half a header", vec![HELLO; 7]),
        ("half a payload", raw::header(HELLO, 0, [0, 1, 8])),
    ];
    let fake = Fake::new(3);
    let server = start(Over::Memory, &fake, ServerLimits { hello: LIMIT, ..ServerLimits::default() }).await;
    for (what, bytes) in cases {
        let (mut socket, began) = (server.address.narrow().await.unwrap(), Instant::now());
        socket.write_all(bytes).await.unwrap();
        assert_eq!((raw::drain(&mut socket).await, began.elapsed()), (0, LIMIT), "{what}");
    }
}

async fn a_client_of_another_version_is_told_this_one(over: Over) {
    let (_, server) = serving(over, 3).await;
    let mut socket = server.address.narrow().await.unwrap();
    socket.write_all(&raw::message(HELLO, 0, [0, VERSION + 1], b"newer")).await.unwrap();
    let answer = raw::read(&mut socket).await;
    assert_eq!((answer.kind, answer.number), (HELLO, VERSION));
    assert_eq!(raw::drain(&mut socket).await, 0);
}

async fn connections_over_the_limit_are_closed_and_room_comes_back(over: Over) {
    let fake = Fake::new(3);
    let server = start(over, &fake, ServerLimits { connections: 1, ..ServerLimits::default() }).await;
    let first = raw::greeted(&server.address).await;
    let mut second = server.address.narrow().await.unwrap();
    assert_eq!(raw::drain(&mut second).await, 0);
    drop(first);
    within(async { while Client::connect(server.at(), &me(), TIMEOUT).await.is_err() {} }).await;
}

/// 4,096 of them shut the port to everybody.
#[tokio::test(start_paused = true)]
async fn who_greets_and_asks_for_nothing_does_not_stay_and_one_address_leaves_room() {
    let fake = Fake::new(3);
    let limits = ServerLimits { of_one_address: 2, first_request: LIMIT, ..ServerLimits::default() };
    let server = start(Over::Memory, &fake, limits).await;
    let idle = [raw::greeted(&server.address).await, raw::greeted(&server.address).await];
    let mut third = server.address.narrow().await.unwrap();
    assert_eq!(raw::drain(&mut third).await, 0);
    let began = Instant::now();
    for mut socket in idle {
        raw::drain(&mut socket).await;
        assert_eq!(began.elapsed(), LIMIT);
    }
    within(async { while Client::connect(server.at(), &me(), TIMEOUT).await.is_err() {} }).await;
}

/// Neither bits, nor haves, nor frames pile up for a client that takes nothing, and it does not stay.
#[tokio::test(start_paused = true)]
async fn a_client_that_never_reads_costs_little_and_is_cut_off() {
    const BITS_BYTES: usize = 200 << 10;
    const BINDS: u32 = 1000;
    /// 1 MiB queued, a batch, the wire, and one that waits for room.
    const MOST: usize = ((1 << 20) + (512 << 10) + (64 << 10)) / BITS_BYTES + 1;
    let fake = Fake::new(3);
    fake.held.lock().unwrap().insert(PACK, vec![0xff; BITS_BYTES]);
    let server = start(Over::Memory, &fake, ServerLimits { stall: LIMIT, ..ServerLimits::default() }).await;
    let mut socket = raw::greeted(&server.address).await;
    for stream in 0..BINDS {
        let _ = socket.write_all(&raw::message(BIND, 0, [stream, 0], &raw::pack(PACK))).await;
    }
    within(fake.asked_holdings.subscribe().wait_for(|n| *n > 0)).await.unwrap();
    within(fake.haves.unread()).await;
    let asked = *fake.asked_holdings.borrow();
    assert!(asked <= MOST, "the bits of {asked} layers were fetched for nobody");
    raw::drain(&mut socket).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_lane_stops_the_reading_of_requests() {
    let fake = Fake::new(3);
    let server = start(Over::Memory, &fake, ServerLimits { stall: LIMIT, ..ServerLimits::default() }).await;
    let mut socket = raw::greeted(&server.address).await;
    socket.write_all(&raw::message(BIND, 0, [0, 0], &raw::pack(PACK))).await.unwrap();
    for _ in 0..50 {
        let _ = socket.write_all(&raw::get(2, vec![0; 1000])).await;
    }
    within(fake.asked_frames.subscribe().wait_for(|n| *n > 0)).await.unwrap();
    within(fake.haves.unread()).await;
    let asked = *fake.asked_frames.borrow();
    assert!(asked < 5000, "{asked} frames were looked up for nobody");
}

/// A server that says what it is given to whoever connects.
async fn parent(over: Over, script: Vec<u8>) -> Endpoint {
    let (mut listener, address) = over.listen().await;
    tokio::spawn(async move {
        let mut socket = accept(&mut listener).await;
        let _ = socket.write_all(&script).await;
        raw::drain(&mut socket).await;
    });
    address
}

async fn cve_2025_59351_parents_that_break_the_rules_are_left(over: Over) {
    let bits = |bytes: usize| raw::message(HOLDING, 0, [0, 0], &vec![1; bytes]);
    let cases: &[(&str, Vec<u8>)] = &[
        ("noise", b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec()),
        ("a payload over the limit", raw::header(FRAME, 0, [0, 0, (17 << 20) + 1])),
        ("an answer about another stream", raw::message(MISSING, 0, [1, 0], &[])),
        ("a frame that nobody asked for", raw::message(FRAME, 0, [0, 4], b"data")),
        ("a frame sent twice", raw::message(FRAME, 0, [0, 3], b"data").repeat(3)),
        ("a missing that nobody asked for", raw::message(MISSING, 0, [0, 4], &[])),
        ("half a run", raw::message(HAVE, 0, [0, 0], &[1; 4])),
        ("an empty run", raw::have(&[[7, 0]])),
        ("a run of all numbers", raw::have(&[[0, u32::MAX]])),
        ("a run past the last number", raw::have(&[[u32::MAX, 2]])),
        ("runs that are too long together", raw::have(&[[0, 1024], [2000, 1]])),
        ("more bits than any layer has", bits(1 << 20).repeat(2)),
        ("an index on a fetching connection", raw::message(17, 0, [0, 0], b"index")),
        ("a request", raw::message(BIND, 0, [0, 0], &raw::pack(PACK))),
    ];
    for (what, bytes) in cases {
        let address = parent(over, [raw::hello(), bytes.clone()].concat()).await;
        let (client, connection) = Client::connect(address, &me(), TIMEOUT).await.unwrap();
        assert!(client.bind_with(PACK, None));
        // Asked twice, as when the first request is overdue.
        assert!(
            client.get_for(None, PACK, Lane::Demand, &[3]) && client.get_for(None, PACK, Lane::Demand, &[3])
        );
        let (events, mut received) = tokio::sync::mpsc::channel(16);
        let ended = within(connection.run(&events, |event, _| event)).await;
        assert!(matches!(ended, Err(WireError::Protocol(_))), "{what}: {ended:?}");
        received.close();
    }
}

/// The caller's queue has room for thousands of events, and their number says nothing about their size.
#[tokio::test(start_paused = true)]
async fn unprocessed_events_of_a_parent_are_bounded_in_bytes() {
    let holding = |bytes| raw::message(HOLDING, 0, [0, 0], &vec![1; bytes]);
    let cases = [
        ("frames", raw::message(FRAME, 0, [0, 3], &vec![0; 17 << 20]), 3, 1),
        ("bitmaps", [holding(1 << 20), holding(0)].concat(), 40, 31),
        ("announcements", raw::have(&[[0, 1024]]), 10_000, 8192),
    ];
    for (what, message, sent, most) in cases {
        let address = parent(Over::Memory, [raw::hello(), message.repeat(sent)].concat()).await;
        let (client, connection) = Client::connect(address, &me(), TIMEOUT).await.unwrap();
        assert!(client.bind_with(PACK, None) && client.get_for(None, PACK, Lane::Demand, &[3; 3]));
        let (events, mut received) = tokio::sync::mpsc::channel(sent);
        tokio::spawn(async move { connection.run(&events, |event, reservation| (event, reservation)).await });
        // The paused clock advances only when the connection can do no more.
        tokio::time::sleep(LIMIT).await;
        assert!((1..=most).contains(&received.len()), "{} {what} are queued", received.len());
        for _ in 0..sent {
            within(received.recv()).await.expect("the rest follows");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn bound_streams_of_a_host_are_bounded_in_bytes() {
    let (_, server) = serving(Over::Memory, 3).await;
    let unknown = raw::pack(UNKNOWN);
    let binds: Vec<u8> = (0..4096).flat_map(|stream| raw::message(BIND, 0, [stream, 0], &unknown)).collect();
    let mut served = Vec::new();
    loop {
        let mut socket = raw::greeted(&server.address).await;
        let _ = socket.write_all(&binds).await;
        if socket.read_exact(&mut vec![0; 4096 * 16]).await.is_err() {
            break;
        }
        served.push(socket);
        assert!(served.len() < 48, "each connection holds most of a MiB");
    }
    assert!(served.len() >= 32, "only {} connections were served", served.len());
    server.bound().await;
}

async fn openings_that_break_the_rules_are_left(over: Over) {
    let part = raw::message(17, 0, [0, 0], &vec![0; 1 << 20]);
    let cases: &[(&str, Vec<u8>)] = &[
        ("noise", b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec()),
        ("a staged chunk shorter than its record", raw::message(16, 0, [0, 0], &[0; 39])),
        ("an index over the limit", part.repeat(129)),
        (
            "a long list of peers",
            raw::message(FOLLOWING, 0, [0, 0], format!("[\"{}\"]", "a".repeat(16 << 10)).as_bytes()),
        ),
        ("a long failure", raw::message(raw::FAILED, 0, [0, 0], &[b'a'; 4097])),
        ("a frame", raw::message(FRAME, 0, [0, 0], b"data")),
    ];
    for (what, bytes) in cases {
        let address = parent(over, [raw::hello(), bytes.clone()].concat()).await;
        let mut stream = OpenStream::connect(address, &me(), &reference(), TIMEOUT).await.unwrap();
        let opened = stream.next(TIMEOUT).await;
        assert!(matches!(opened, Err(ClientError::Wire(_, WireError::Protocol(_)))), "{what}: {opened:?}");
    }
}

async fn greetings_that_fail_say_why(over: Over) {
    let me = me();
    let connect = |address| Client::connect(address, &me, TIMEOUT);
    let newer = parent(over, raw::message(HELLO, 0, [0, VERSION + 1], b"newer")).await;
    let error = connect(newer).await.unwrap_err();
    assert!(
        matches!(error, ClientError::Wire(_, WireError::Version(version)) if version == VERSION + 1),
        "{error:?}"
    );

    let (listener, nobody) = over.listen().await;
    drop(listener);
    let error = connect(nobody).await.unwrap_err();
    assert!(matches!(error, ClientError::Connect(..)), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn a_parent_that_is_or_falls_silent_is_left() {
    let began = Instant::now();
    let error = Client::connect(parent(Over::Memory, Vec::new()).await, &me(), LIMIT).await.unwrap_err();
    assert!(matches!(error, ClientError::Timeout(_)), "{error:?}");
    let address = parent(Over::Memory, raw::hello()).await;
    let mut stream = OpenStream::connect(address, &me(), &reference(), TIMEOUT).await.unwrap();
    let opened = stream.next(LIMIT).await;
    assert!(matches!(opened, Err(ClientError::Timeout(_))), "{opened:?}");
    assert_eq!(began.elapsed(), 2 * LIMIT);
}

#[tokio::test(start_paused = true)]
async fn frames_that_complete_nothing_are_no_sign_of_life() {
    for chatter in [raw::message(MISSING, 0, [0, 0], b""), raw::message(raw::INDEX, 0, [0, 0], b"x")] {
        let (mut listener, address) = Over::Memory.listen().await;
        tokio::spawn(async move {
            let mut socket = accept(&mut listener).await;
            socket.write_all(&raw::hello()).await.unwrap();
            while socket.write_all(&chatter).await.is_ok() {
                tokio::time::sleep(LIMIT / 3).await;
            }
        });
        let mut stream = OpenStream::connect(address, &me(), &reference(), TIMEOUT).await.unwrap();
        let opened = within(stream.next(LIMIT)).await;
        assert!(matches!(opened, Err(ClientError::Timeout(_))), "{opened:?}");
    }
}

async fn a_pack_that_is_bound_again_is_announced_once(over: Over) {
    let (fake, server) = serving(over, 3).await;
    let mut socket = raw::greeted(&server.address).await;
    for stream in 0..50 {
        socket.write_all(&raw::message(BIND, 0, [stream, 0], &raw::pack(PACK))).await.unwrap();
    }
    within(fake.asked_holdings.subscribe().wait_for(|asked| *asked == 50)).await.unwrap();
    until(|| fake.haves.reader_count() <= 1).await;
}
