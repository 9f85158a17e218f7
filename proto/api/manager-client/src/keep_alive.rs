use std::pin::Pin;
use std::time::Duration;

use d7y_identity::Identity;
use d7y_proto::manager::manager_client::ManagerClient;
use d7y_proto::manager::member_message::Message;
use d7y_proto::manager::{
    Beat, ManagerMessage, MemberMessage, Peer, Peers, Register, Welcome, manager_message,
};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::config::ManagerConfig;
use crate::connect::{backoff, chain, connect};

/// Messages that wait for the stream; one is said at a time.
const OUTBOUND_QUEUE: usize = 4;
/// Until the manager has said how often.
const FIRST_INTERVAL: Duration = Duration::from_secs(5);
/// How soon the manager hears that peers came or went.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// A scheduler or seed peer.
pub struct Member<C> {
    pub register: Register,
    /// Whom it has sessions with.
    pub crowd: C,
}

/// The peers of a scheduler; `()` for members that have none.
pub trait Crowd: Send {
    /// All of them, unless nobody came or went since the last call with the same stream. The first call of a stream has
    /// `fresh` set.
    fn peers(&mut self, fresh: bool) -> Option<Vec<Peer>>;
}

impl Crowd for () {
    fn peers(&mut self, _fresh: bool) -> Option<Vec<Peer>> {
        None
    }
}

/// Keeps the member alive with the manager for as long as it runs.
pub async fn keep_alive<C: Crowd>(config: ManagerConfig, identity: Identity, mut member: Member<C>) {
    let mut backoff = backoff();
    let mut reported = false;
    loop {
        let began = Instant::now();
        let ended = stream(&config, &identity, &mut member).await;
        let why = ended.err().unwrap_or_else(|| "the manager closed the connection".to_owned());
        // Once for each way of failing that lasts: the log of a night without a manager is one line.
        if !reported || began.elapsed() > FIRST_INTERVAL {
            tracing::warn!(
                manager = config.address,
                "not connected to the manager; continuing without it: {why}"
            );
            reported = true;
        }
        if began.elapsed() > FIRST_INTERVAL {
            backoff.reset();
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

async fn stream<C: Crowd>(
    config: &ManagerConfig,
    identity: &Identity,
    member: &mut Member<C>,
) -> Result<(), String> {
    let register = member.register.clone();
    let mut link = Registration::open(config, identity, &register).await?;
    tracing::info!(manager = config.address, "registered with the manager");
    let mut look = tokio::time::interval(link.interval.min(LOOK_EVERY));
    let (mut fresh, mut last_word) = (true, Instant::now());
    let mut next: Option<Pin<Box<dyn Future<Output = Registration> + Send + '_>>> = None;
    loop {
        tokio::select! {
            message = link.heard.message() => match message.map_err(|status| chain(&status))? {
                Some(ManagerMessage { message: Some(manager_message::Message::Unnoted(_)) }) if next.is_none() => {
                    next = Some(Box::pin(Registration::open_at_last(config, identity, &register)));
                }
                Some(_) => {}
                None => return Ok(()),
            },
            Some(opened) = async { Some(next.as_mut()?.await) } => (link, fresh, next) = (opened, true, None),
            _ = look.tick() => {
                let peers = member.crowd.peers(std::mem::take(&mut fresh));
                match peers {
                    Some(peers) => tell(&link.say, Message::Peers(Peers { peers })).await?,
                    None if last_word.elapsed() >= link.interval => tell(&link.say, Message::Beat(Beat {})).await?,
                    None => continue,
                }
                last_word = Instant::now();
            }
        }
    }
}

/// A stream on which the member was welcomed, so one to a replica that could write to the database then.
///
/// A replica that cannot any more says `Unnoted`. The member then looks for another stream, and keeps to this one until it has
/// that: all replicas may be without their database.
struct Registration {
    say: mpsc::Sender<MemberMessage>,
    heard: Streaming<ManagerMessage>,
    interval: Duration,
}

impl Registration {
    async fn open(config: &ManagerConfig, identity: &Identity, register: &Register) -> Result<Self, String> {
        let mut client = ManagerClient::new(connect(&config.address, identity).await?);
        let (say, said) = mpsc::channel(OUTBOUND_QUEUE);
        tell(&say, Message::Register(register.clone())).await?;
        let heard = client.keep_alive(ReceiverStream::new(said)).await.map_err(|status| chain(&status))?;
        let mut heard = heard.into_inner();
        Ok(Self { say, interval: welcome(&mut heard).await?, heard })
    }

    /// Each attempt has a connection of its own, which a balancer may lead elsewhere.
    async fn open_at_last(config: &ManagerConfig, identity: &Identity, register: &Register) -> Self {
        let mut backoff = backoff();
        loop {
            match Self::open(config, identity, register).await {
                Ok(opened) => return opened,
                Err(_) => tokio::time::sleep(backoff.next_delay()).await,
            }
        }
    }
}

async fn tell(say: &mpsc::Sender<MemberMessage>, message: Message) -> Result<(), String> {
    say.send(MemberMessage { message: Some(message) })
        .await
        .map_err(|_| "the connection to the manager broke".to_owned())
}

async fn welcome(heard: &mut Streaming<ManagerMessage>) -> Result<Duration, String> {
    match heard.message().await.map_err(|status| chain(&status))? {
        Some(ManagerMessage {
            message: Some(manager_message::Message::Welcome(Welcome { interval_ms })),
        }) => Ok(Duration::from_millis(u64::from(interval_ms.max(10)))),
        Some(_) => Ok(FIRST_INTERVAL),
        None => Err("the manager closed the connection immediately".to_owned()),
    }
}
