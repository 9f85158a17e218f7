//! Joined connections, on a network in memory that limits each flow and the link. The clock is paused.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use d7y_identity::{Component, Identity};
use d7y_transfer::{
    Address, Client, Dialing, Event, Lane, Open, OpenStream, Opened, Opening, ParentWidth, Region, Wire,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

use crate::fake::{FRAME_BYTES, Fetching, PACK, Server, TIMEOUT, me, reference, serving};
use crate::raw;
use crate::wires::{Endpoint, Over};

const CHUNKS: u32 = 2000;
const JOIN: u8 = 10;

/// Rates are in MB/s.
#[derive(Clone)]
struct Network {
    server: Endpoint,
    flow: f64,
    link: f64,
    /// Delays the requests of joined connections, and paces their slow start.
    round_trip: Duration,
    link_free: Arc<Mutex<Instant>>,
    /// One for each connection that was dialled.
    flows: Arc<Mutex<Vec<AbortHandle>>>,
    /// The bytes that all connections but the first have carried to the client.
    joined_bytes: Arc<Mutex<usize>>,
}

impl Network {
    fn new(server: &Server, flow: f64, link: f64) -> Self {
        let link_free = Arc::new(Mutex::new(Instant::now()));
        Self {
            server: server.at(),
            flow,
            link,
            round_trip: Duration::ZERO,
            link_free,
            flows: Arc::default(),
            joined_bytes: Arc::default(),
        }
    }

    async fn carry(
        self,
        mut near: tokio::io::DuplexStream,
        far: Box<dyn Wire>,
        is_joined: bool,
    ) -> std::io::Result<()> {
        let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
            (tokio::io::split(&mut near), tokio::io::split(far));
        let round_trip = if is_joined { self.round_trip } else { Duration::ZERO };
        let up = async {
            let mut buffer = vec![0; 8 << 10];
            while let bytes @ 1.. = from_client.read(&mut buffer).await? {
                if !round_trip.is_zero() {
                    tokio::time::sleep(round_trip).await;
                }
                to_server.write_all(&buffer[..bytes]).await?;
            }
            Ok(())
        };
        let down = async {
            let (mut buffer, mut window) = (vec![0; 64 << 10], 14_600.0);
            while let bytes @ 1.. = from_server.read(&mut buffer).await? {
                let flow = self.flow.min(window / 1e6 / round_trip.as_secs_f64());
                window += bytes as f64 * 0.7;
                let (now, time) = (Instant::now(), |rate| Duration::from_secs_f64(bytes as f64 / 1e6 / rate));
                let sent = {
                    let mut free = self.link_free.lock().unwrap();
                    *free = now.max(*free) + time(self.link);
                    *free
                };
                // The clock's step is a millisecond, which short frames would pay each time.
                if bytes > 1024 {
                    sleep_until(sent.max(now + time(flow))).await;
                }
                *self.joined_bytes.lock().unwrap() += if is_joined { bytes } else { 0 };
                to_client.write_all(&buffer[..bytes]).await?;
            }
            Ok(())
        };
        tokio::select! {
            ended = down => ended,
            ended = up => ended,
        }
    }

    async fn fetching(&self) -> Fetching {
        let (client, connection) = Client::connect(self.clone(), &me(), TIMEOUT).await.unwrap();
        let connection = connection.widened(&ParentWidth::new(me()), self.clone());
        let (send, events) = mpsc::channel(16);
        let ended = tokio::spawn(async move { connection.run(&send, |event, _| event).await });
        assert!(
            client.bind_with(PACK, None)
                && client.get_for(None, PACK, Lane::Preheat, &Vec::from_iter(1..CHUNKS))
        );
        Fetching { client, events, ended }
    }
}

impl Address for Network {
    fn dial<'a>(&'a self, me: &'a Identity, to: Component) -> Dialing<'a> {
        Box::pin(async move {
            let ((client, near), far) = (tokio::io::duplex(64 << 10), self.server.dial(me, to).await?);
            let mut flows = self.flows.lock().unwrap();
            let flow = tokio::spawn(self.clone().carry(near, far, !flows.is_empty()));
            flows.push(flow.abort_handle());
            Ok(Box::new(client) as Box<dyn Wire>)
        })
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("network")
    }
}

fn rate_since(began: Instant) -> f64 {
    f64::from(CHUNKS) * f64::from(FRAME_BYTES) / 1e6 / began.elapsed().as_secs_f64()
}

#[tokio::test(start_paused = true)]
async fn requested_chunks_fill_the_link_and_a_demand_waits_behind_none() {
    let (_, server) = serving(Over::Memory, CHUNKS).await;
    let (began, mut fetching) = (Instant::now(), Network::new(&server, 8.0, 32.0).fetching().await);
    let (mut numbers, mut demanded_at) = (Vec::new(), began);
    while numbers.len() < CHUNKS as usize {
        let Event::Frame { number, frame, .. } = fetching.event().await else { continue };
        assert_eq!(frame[..4], number.to_le_bytes());
        numbers.push(number);
        if numbers.len() == 1500 {
            demanded_at = Instant::now();
            assert!(fetching.client.get_for(None, PACK, Lane::Demand, &[0]));
        }
        // A batch of four chunks would take 32 ms on its flow.
        assert!(
            number > 0 || demanded_at.elapsed() < Duration::from_millis(32),
            "{:?}",
            demanded_at.elapsed()
        );
    }
    assert!(rate_since(began) > 24.0, "{} MB/s", rate_since(began));
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..CHUNKS));
    while !matches!(fetching.event().await, Event::Connections(1)) {}
}

/// A seed that fills its link from the origin has such round trips, because the acknowledgements wait in the link's queue.
#[tokio::test(start_paused = true)]
async fn long_round_trips_do_not_keep_one_connection() {
    let (_, server) = serving(Over::Memory, CHUNKS).await;
    for millis in [60, 100, 150] {
        let network =
            Network { round_trip: Duration::from_millis(millis), ..Network::new(&server, 8.0, 40.0) };
        let (began, mut fetching) = (Instant::now(), network.fetching().await);
        for _ in 1..CHUNKS {
            while !matches!(fetching.event().await, Event::Frame { .. }) {}
        }
        assert!(rate_since(began) > 16.0, "{millis} ms: {} MB/s", rate_since(began));
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_link_keeps_one_connection() {
    let (_, server) = serving(Over::Memory, CHUNKS).await;
    let mut fetching = Network::new(&server, 1000.0, 4.0).fetching().await;
    let (mut connections, mut with_several) = (1, 0);
    for _ in 1..CHUNKS {
        while let Event::Connections(count) = fetching.event().await {
            connections = count;
        }
        with_several += u32::from(connections > 1);
    }
    assert!((1..CHUNKS / 6).contains(&with_several), "{with_several} chunks");
}

#[tokio::test(start_paused = true)]
async fn staged_pieces_and_their_signatures_keep_their_order() {
    let (fake, server) = serving(Over::Memory, CHUNKS).await;
    let (network, openings, began) = (Network::new(&server, 8.0, 32.0), fake.will_open(), Instant::now());
    let mut stream = OpenStream::connect(network.clone(), &me(), &reference(), TIMEOUT).await.unwrap();
    stream.widen(&ParentWidth::new(me()), network.clone());
    let send = async {
        for number in 0..CHUNKS {
            openings
                .send(Opening::Staged { number, record: [0; 40], frame: fake.region(number) })
                .await
                .unwrap();
            openings.send(Opening::Signature { pieces: number + 1, signature: [0; 96] }).await.unwrap();
        }
    };
    let receive = async {
        for expected in 0..CHUNKS {
            let (piece, signature) =
                (stream.next(TIMEOUT).await.unwrap(), stream.next(TIMEOUT).await.unwrap());
            assert!(matches!(piece, Opened::Staged { frame, .. } if frame[..4] == expected.to_le_bytes()));
            assert!(matches!(signature, Opened::Signature { pieces, .. } if pieces == expected + 1));
        }
    };
    tokio::join!(send, receive);
    assert!(rate_since(began) > 22.0, "{} MB/s", rate_since(began));
    openings.send(Opening::Index("index".into())).await.unwrap();
    assert!(matches!(stream.next(TIMEOUT).await.unwrap(), Opened::Index(index) if index == "index"));
}

/// Relays 100 MB of a file that arrive at `rate`, after 6 MB that the follower has missed. Returns the share that joined connections carry.
/// The timer rounds each part up to a millisecond, so a link of 8 MB/s carries 7.3.
async fn relay(flow: f64, link: f64, rate: f64) -> f64 {
    const PIECES: u32 = 200;
    let (fake, server) = serving(Over::Memory, CHUNKS).await;
    let (network, openings) = (Network::new(&server, flow, link), fake.will_open());
    let file = serde_json::json!({ "url": "http://origin.test/model", "version": d7y_types::FileVersion::default() });
    let file = Open::new(serde_json::from_value::<d7y_types::FileRef>(file).unwrap());
    let mut stream = OpenStream::connect(network.clone(), &me(), &file, TIMEOUT).await.unwrap();
    stream.widen(&ParentWidth::new(me()), network.clone());
    let send = async {
        let (began, length) = (Instant::now(), FRAME_BYTES * 8);
        for number in 0..PIECES {
            let arrived = f64::from(number.saturating_sub(12) * length) / 1e6 / rate;
            sleep_until(began + Duration::from_secs_f64(arrived)).await;
            let frame = Region { length, ..fake.region(number) };
            openings.send(Opening::Staged { number, record: [0; 40], frame }).await.unwrap();
        }
    };
    let receive = async {
        for _ in 0..PIECES {
            assert!(matches!(stream.next(TIMEOUT).await.unwrap(), Opened::Staged { .. }));
        }
    };
    tokio::join!(send, receive);
    assert!(network.flows.lock().unwrap().len() > 1, "the client has tried more connections");
    *network.joined_bytes.lock().unwrap() as f64 / f64::from(PIECES * FRAME_BYTES * 8)
}

#[tokio::test(start_paused = true)]
async fn a_relayed_file_uses_joined_connections_only_when_it_falls_behind() {
    let (on_a_full_link, on_a_slow_flow) = (relay(1000.0, 8.0, 7.0).await, relay(8.0, 32.0, 20.0).await);
    assert!(on_a_full_link < 0.001 && on_a_slow_flow > 0.85, "{on_a_full_link} {on_a_slow_flow}");
}

/// The seconds until the last of a line of followers has 100 pieces of 1 MiB, which reach the first server at 14 MB/s.
async fn line(followers: usize, tells_width: bool) -> f64 {
    const PIECES: u32 = 100;
    let file = serde_json::json!({ "url": "http://origin.test/model", "version": d7y_types::FileVersion::default() });
    let file = Open::new(serde_json::from_value::<d7y_types::FileRef>(file).unwrap());
    let ((source, mut arrived), began) = (mpsc::unbounded_channel(), Instant::now());
    tokio::spawn(async move {
        for number in 0..PIECES {
            sleep_until(began + Duration::from_millis(75) * number).await;
            source.send(0).unwrap();
        }
    });
    let mut servers = Vec::new();
    for _ in 0..followers {
        let (fake, server) = serving(Over::Memory, 16).await;
        let (network, openings) = (Network::new(&server, 3.0, 16.0), fake.will_open());
        servers.push(server);
        let mut stream = OpenStream::connect(network.clone(), &me(), &file, TIMEOUT).await.unwrap();
        stream.widen(&ParentWidth::new(me()), network);
        let (received, next) = mpsc::unbounded_channel();
        let mut widths = std::mem::replace(&mut arrived, next);
        tokio::spawn(async move {
            let mut told = 0;
            for number in 0..PIECES {
                let width = widths.recv().await.unwrap();
                if tells_width && std::mem::replace(&mut told, width) != width {
                    openings.send(Opening::Width(width)).await.unwrap();
                }
                let frame = Region { length: FRAME_BYTES * 16, ..fake.region(0) };
                openings.send(Opening::Staged { number, record: [0; 40], frame }).await.unwrap();
            }
            openings.closed().await;
        });
        tokio::spawn(async move {
            for _ in 0..PIECES {
                assert!(matches!(stream.next(TIMEOUT).await.unwrap(), Opened::Staged { .. }));
                received.send(stream.width()).unwrap();
            }
        });
    }
    for _ in 0..PIECES {
        arrived.recv().await.unwrap();
    }
    began.elapsed().as_secs_f64()
}

/// The pieces take 7.5 s to arrive, and the follower tries more connections and closes them again meanwhile.
#[tokio::test(start_paused = true)]
async fn connections_that_have_left_hold_up_no_piece() {
    let seconds = line(1, false).await;
    eprintln!("{seconds} s");
    assert!(seconds < 10.5);
}

#[tokio::test(start_paused = true)]
async fn a_line_of_relays_widens_at_once() {
    let (one_by_one, at_once) = (line(8, false).await, line(8, true).await);
    eprintln!("{one_by_one} s and {at_once} s");
    assert!(at_once < one_by_one);
}

#[tokio::test(start_paused = true)]
async fn a_joined_connection_that_breaks_ends_the_others() {
    let (_, server) = serving(Over::Memory, CHUNKS).await;
    let network = Network::new(&server, 8.0, 32.0);
    let mut fetching = network.fetching().await;
    while !matches!(fetching.event().await, Event::Connections(2..)) {}
    network.flows.lock().unwrap()[1].abort();
    while fetching.events.recv().await.is_some() {}
    assert!(fetching.ended.await.unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_server_that_stops_delivers_what_was_requested() {
    let (_, server) = serving(Over::Memory, CHUNKS).await;
    let mut fetching = Network::new(&server, 8.0, 32.0).fetching().await;
    while !matches!(fetching.event().await, Event::Connections(2..)) {}
    let receive = async {
        let mut numbers = Vec::new();
        while let Some(event) = fetching.events.recv().await {
            numbers.extend(if let Event::Frame { number, .. } = event { Some(number) } else { None });
        }
        numbers
    };
    let ((), numbers) = tokio::join!(server.drain(), receive);
    assert!((CHUNKS - 100..CHUNKS).all(|number| numbers.contains(&number)));
}

#[tokio::test(start_paused = true)]
async fn a_server_accepts_only_so_many_joins() {
    let (_, server) = serving(Over::Memory, CHUNKS).await;
    let follow = async |_| {
        let (mut fetching, mut counts) = (Network::new(&server, 3.0, 1000.0).fetching().await, Vec::new());
        let end = Instant::now() + Duration::from_millis(2600);
        while let Ok(event) = tokio::time::timeout_at(end, fetching.events.recv()).await {
            counts.extend(if let Event::Connections(count) = event.unwrap() { Some(count) } else { None });
        }
        (counts.last().copied().unwrap_or_default(), fetching)
    };
    let clients = futures_util::future::join_all((0..5).map(follow)).await;
    assert_eq!(clients.iter().map(|(count, _)| count).sum::<u32>(), 64);
}

#[tokio::test(start_paused = true)]
async fn a_join_without_the_connections_proof_is_refused() {
    let (_, server) = serving(Over::Memory, 1).await;
    let _first = server.bound().await;
    let mut socket = raw::greeted(&server.at()).await;
    socket.write_all(&raw::message(JOIN, 0, [1, 1], &[0; 32])).await.unwrap();
    let answer = raw::read(&mut socket).await;
    assert_eq!((answer.kind, answer.number), (JOIN, 0));
    assert!(raw::next(&mut socket).await.is_none());
}
