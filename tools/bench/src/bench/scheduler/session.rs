//! A stand-in for one peer. It sends its scheduler the messages of a peer in a rollout, and moves no content.

use std::collections::HashMap;
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use d7y_identity::{Component, Identity};
use d7y_proto::observe::Vitals;
use d7y_proto::scheduler::inventory::State;
use d7y_proto::scheduler::peer_message::Message;
use d7y_proto::scheduler::{self as wire, PeerMessage};
use futures_util::stream;
use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use tokio::net::TcpSocket;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;

use d7y_rig::dice::Dice;

/// The scheduler limits the connections of one address, so each session has its own, as each node does.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 1);
const SESSION: &str = "/d7y.scheduler.v1.Scheduler/Session";

/// The fields of a `SchedulerMessage` that a session needs. Decoding the parents too would make the sessions slower than the scheduler.
#[derive(prost::Message)]
struct Answer {
    #[prost(message, optional, tag = "1")]
    welcome: Option<wire::Welcome>,
    #[prost(message, optional, tag = "2")]
    assignment: Option<Assigned>,
}

#[derive(prost::Message)]
struct Assigned {
    #[prost(bytes = "vec", tag = "1")]
    task: Vec<u8>,
}

/// The steps of one peer, each with its time since the start of the rollout. The next one is last.
pub struct Script(Vec<(Duration, Step)>);

#[derive(Clone, Copy)]
enum Step {
    Hold(u8),
    Open(u8),
    Finish(u8),
}

impl Script {
    /// The seed has every layer from the start.
    pub fn of_seed(layers: u8) -> Self {
        Self((0..layers).map(|layer| (Duration::ZERO, Step::Hold(layer))).collect())
    }

    /// A node opens all layers at a random time, and completes each after a random time.
    pub fn of_node(layers: u8, length: Duration, dice: &mut Dice) -> Self {
        let begins = dice.pause(length);
        let mut steps: Vec<_> = (0..layers).map(|layer| (begins, Step::Open(layer))).collect();
        let mut ends = || begins + length / 10 + dice.pause(length * 9 / 10);
        steps.extend((0..layers).map(|layer| (ends(), Step::Finish(layer))));
        steps.sort_by_key(|(at, _)| std::cmp::Reverse(*at));
        Self(steps)
    }
}

#[derive(Default)]
pub struct Outcome {
    pub assignments: u64,
    /// For each layer, the time from opening it to its first assignment.
    pub first_answers_ms: Vec<f64>,
}

pub struct Session {
    /// The seed has number 0.
    number: u32,
    outbound: mpsc::UnboundedSender<Message>,
    inbound: Streaming<Answer>,
    heartbeat: Duration,
    /// The time at which each task was opened, until its first assignment arrives.
    unanswered: HashMap<Vec<u8>, Instant>,
    outcome: Outcome,
}

impl Session {
    /// Connects, announces the peer and waits for the welcome.
    pub async fn connect(identity: Arc<Identity>, scheduler: SocketAddr, number: u32) -> Result<Self> {
        let (outbound, mut inbound) = open::<Answer>(identity, scheduler, number).await?;
        // The scheduler's state comes first.
        let welcome = loop {
            let Some(answer) = inbound.message().await? else {
                bail!("the scheduler did not welcome session {number}");
            };
            if let Some(welcome) = answer.welcome {
                break welcome;
            }
        };
        let heartbeat = Duration::from_millis(u64::from(welcome.heartbeat_interval_ms));
        let (unanswered, outcome) = Default::default();
        Ok(Self { number, outbound, inbound, heartbeat, unanswered, outcome })
    }

    pub fn is_seed(&self) -> bool {
        self.number == 0
    }

    /// Follows the script from the time in `start`, sends the outcome to `done`, and then stays connected.
    ///
    /// # Errors
    /// It returns only when the session ends.
    pub async fn run(
        mut self,
        Script(mut steps): Script,
        mut start: watch::Receiver<Option<Instant>>,
        done: mpsc::UnboundedSender<Outcome>,
    ) -> Result<Infallible> {
        let mut beats = tokio::time::interval_at(Instant::now() + self.heartbeat, self.heartbeat);
        let mut done = Some(done);
        loop {
            let began = *start.borrow();
            let next = began.zip(steps.last().copied());
            let due = next.map_or_else(Instant::now, |(began, (at, _))| began + at);
            tokio::select! {
                changed = start.changed(), if began.is_none() => changed?,
                _ = beats.tick() => self.outbound.send(heartbeat())?,
                () = tokio::time::sleep_until(due), if next.is_some() => {
                    while let Some((_, step)) = steps.pop_if(|(at, _)| began.is_some_and(|began| began + *at <= due)) {
                        self.take(step)?;
                    }
                }
                message = self.inbound.message() => self.hear(message?.context("the scheduler ended a session")?)?,
            }
            if let Some(done) = done.take_if(|_| steps.is_empty() && self.unanswered.is_empty()) {
                let _ = done.send(std::mem::take(&mut self.outcome));
            }
        }
    }

    fn take(&mut self, step: Step) -> Result<()> {
        let task = |layer: u8| blake3::hash(&[layer]).as_bytes().to_vec();
        match step {
            Step::Hold(layer) => self.report(task(layer), State::Complete),
            Step::Open(layer) => {
                self.unanswered.insert(task(layer), Instant::now());
                Ok(self.outbound.send(Message::Open(wire::OpenTask { task: task(layer) }))?)
            }
            Step::Finish(layer) => {
                self.report(task(layer), State::Complete)?;
                Ok(self.outbound.send(Message::Close(wire::CloseTask { task: task(layer) }))?)
            }
        }
    }

    /// A peer holds a part of a layer as soon as a parent has given it the index.
    fn hear(&mut self, message: Answer) -> Result<()> {
        let Some(assignment) = message.assignment else { return Ok(()) };
        self.outcome.assignments += 1;
        let Some(opened) = self.unanswered.remove(&assignment.task) else { return Ok(()) };
        self.outcome.first_answers_ms.push(opened.elapsed().as_secs_f64() * 1e3);
        self.report(assignment.task, State::Partial)
    }

    fn report(&self, task: Vec<u8>, state: State) -> Result<()> {
        Ok(self.outbound.send(Message::Inventory(wire::Inventory { task, state: state.into() }))?)
    }
}

/// Connects and announces the peer of this number. Returns both directions of its session.
pub async fn open<T: prost::Message + Default + 'static>(
    identity: Arc<Identity>,
    scheduler: SocketAddr,
    number: u32,
) -> Result<(mpsc::UnboundedSender<Message>, Streaming<T>)> {
    let from = Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + number);
    let channel = channel(identity, from, scheduler).await;
    let channel = channel.with_context(|| format!("failed to connect session {number}"))?;
    let (outbound, mut queued) = mpsc::unbounded_channel();
    outbound.send(Message::Announce(wire::Announce {
        peer_id: format!("node-{number:06}"),
        role: if number == 0 { wire::Role::Seed } else { wire::Role::Node }.into(),
        address: format!("{from}:4000"),
        ..wire::Announce::default()
    }))?;
    let messages = stream::poll_fn(move |context| {
        queued.poll_recv(context).map(|next| next.map(|message| PeerMessage { message: Some(message) }))
    });
    let (mut client, path) = (tonic::client::Grpc::new(channel), PathAndQuery::from_static(SESSION));
    client.ready().await?;
    let response = client.streaming(Request::new(messages), path, ProstCodec::default()).await?;
    Ok((outbound, response.into_inner()))
}

fn heartbeat() -> Message {
    let vitals = Vitals { version: env!("CARGO_PKG_VERSION").to_owned(), ..Vitals::default() };
    Message::Heartbeat(wire::Heartbeat { vitals: Some(vitals), ..wire::Heartbeat::default() })
}

async fn channel(identity: Arc<Identity>, from: Ipv4Addr, to: SocketAddr) -> Result<Channel> {
    let dial = move || async move {
        let socket = TcpSocket::new_v4()?;
        socket.bind((from, 0).into())?;
        let stream = socket.connect(to).await?;
        stream.set_nodelay(true).map(|()| stream)
    };
    let connector = tower::service_fn(move |_| {
        let identity = identity.clone();
        async move { identity.connect(Component::Scheduler, dial).await.map(TokioIo::new) }
    });
    Ok(Endpoint::from_shared(format!("http://{to}"))?.connect_with_connector(connector).await?)
}
