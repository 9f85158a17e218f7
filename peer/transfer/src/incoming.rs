//! The client's side of joined connections: one stream of frames from a connection and from those that it joins to it.
//!
//! A connection is read directly until the first join. From then on each has a task, so that decryption spreads over the cores, and
//! [`Incoming`] merges their frames. Numbered batches are passed on in the order of their numbers.

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use d7y_concurrency::{JOINED_PER_PARENT, Limits};
use d7y_identity::Component;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::AbortOnDropHandle;

use crate::codec::{HEADER_BYTES, Header, JOINED, Kind, LEFT, WireError, frame};
use crate::connection::send;
use crate::greeting::greet;
use crate::ticket::Channel;
use crate::widening::{DECIDE_EVERY, Metered, ParentWidth, Traffic, WidthShare};
use crate::wire::{Address, Reader};

/// The frames of one connection that wait for the caller. The kernel holds more, and TCP holds the server back.
const QUEUED_BYTES: usize = 1 << 20;
/// However short a frame is, it counts for this much.
const MIN_FRAME_COST: usize = 256;
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
/// The time without joins after one has failed or was refused.
const REFUSED_FOR: Duration = Duration::from_secs(30);

pub(crate) enum Arrival {
    Frame(Header, Bytes),
    /// The number of joined connections has changed.
    Joined(usize),
}

#[derive(Default)]
pub(crate) struct Incoming {
    /// `None` once it is the first of `members`.
    only: Option<Metered>,
    members: Vec<Member>,
    /// The number that the server has given to the connection, and the proof that a client owns it.
    name: Option<(u32, Channel)>,
    joining: Option<Joining>,
    next_batch: u32,
    /// The connections over which the server receives what it relays.
    servers_width: usize,
    /// The end of the first connection, while the others deliver what the server has written to them.
    ended: Option<WireError>,
}

struct Joining {
    share: WidthShare,
    address: Arc<dyn Address>,
    not_before: Instant,
}

struct Member {
    items: mpsc::UnboundedReceiver<Item>,
    state: MemberState,
    /// The batch that its next frames belong to: its number, and the bytes that are left of it.
    batch: Option<(u32, u32)>,
    /// Dropping it makes a joined connection leave.
    stay: Option<DropGuard>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum MemberState {
    First,
    Dialling,
    Joined,
}

/// The permits of the frames bound the queue.
enum Item {
    Frame(Header, Bytes, OwnedSemaphorePermit),
    Joined,
    Left,
    Failed(WireError),
}

impl Incoming {
    pub fn new(reader: Reader, name: Option<(u32, Channel)>) -> Self {
        Self { only: Some(Metered::new(reader)), name, ..Self::default() }
    }

    /// The connection's reader, unless another connection was ever joined to it.
    pub fn into_reader(self) -> Option<Reader> {
        self.only.map(|only| only.reader)
    }

    /// Joins connections to the server at `address` while they raise the rate. Call it before the first frame is read.
    pub fn widen(&mut self, width: &ParentWidth, address: Arc<dyn Address>) -> Arc<Traffic> {
        let share = WidthShare::new(width);
        let traffic = share.traffic.clone();
        self.only.iter_mut().for_each(|only| only.traffic = Some(traffic.clone()));
        self.joining = self.name.map(|_| Joining { share, address, not_before: Instant::now() });
        traffic
    }

    /// Keeps at least this many connections to all parents together while the stream is busy. A relay's own trials begin only when those of the relay before it
    /// have succeeded, so a line would widen one peer at a time.
    pub fn set_servers_width(&mut self, connections: usize) {
        self.servers_width = connections.min(JOINED_PER_PARENT);
    }

    /// The connections that an ordered stream needs. It is 0 until more than those of a first trial are in use.
    pub fn width(&self) -> usize {
        let joined = self.members.iter().filter(|member| member.stay.is_some()).count();
        let is_proven = self.next_batch > 0 && joined > Limits::PARENTS.first_step;
        self.servers_width.max(if is_proven { joined } else { 0 })
    }

    /// Fails if no byte comes for `silence`. After an error, or when it is cancelled, the stream is of no more use.
    pub async fn next(&mut self, silence: Duration) -> Result<Arrival, WireError> {
        self.decide();
        if let Some(only) = &mut self.only {
            let mut reading = std::pin::pin!(only.read_frame(silence));
            if let Some(Joining { share, .. }) = &mut self.joining
                && let Some(until) = share.busy_until()
            {
                tokio::select! {
                    biased;
                    read = &mut reading => return read.map(|(header, payload)| Arrival::Frame(header, payload)),
                    () = sleep_until(until) => share.set_busy(None),
                }
            }
            return reading.await.map(|(header, payload)| Arrival::Frame(header, payload));
        }
        let mut heard = (self.bytes(), Instant::now());
        loop {
            // Only joined connections need a timer, to leave when they are idle.
            let wait = if self.members.len() > 1 { DECIDE_EVERY } else { (silence / 4).min(REFUSED_FOR) };
            tokio::select! {
                biased;
                received = poll_fn(|cx| self.poll_members(cx)) => return received,
                () = sleep(wait) => self.decide(),
            }
            if self.bytes() != heard.0 {
                heard = (self.bytes(), Instant::now());
            } else if heard.1.elapsed() >= silence {
                return Err(io::Error::from(io::ErrorKind::TimedOut).into());
            }
        }
    }

    fn bytes(&self) -> u64 {
        self.joining.as_ref().map_or(0, |joining| joining.share.traffic.bytes())
    }

    /// Joins and leaves connections as the width says.
    fn decide(&mut self) {
        let (Some(joining), Some(name)) = (&mut self.joining, self.name) else { return };
        let Some(wanted) = joining.share.decide(self.servers_width) else { return };
        let wanted = if self.ended.is_some() { 0 } else { wanted };
        let mut staying: Vec<_> = self.members.iter_mut().filter(|member| member.stay.is_some()).collect();
        staying.iter_mut().skip(wanted).for_each(|member| member.stay = None);
        // A server that refuses costs one handshake, because the others wait for the first.
        let has_joined = staying.iter().any(|member| member.state == MemberState::Joined);
        let more = if has_joined { wanted } else { wanted.min(1) }.saturating_sub(staying.len());
        if more == 0 || Instant::now() < joining.not_before {
            return;
        }
        if let Some(only) = self.only.take() {
            let read = async |items: mpsc::UnboundedSender<Item>| {
                let ended =
                    pass_on(only, &items).await.and(Err(WireError::Protocol("an unexpected end of a join")));
                ended.unwrap_or_else(|error| drop(items.send(Item::Failed(error))));
            };
            self.members.push(Member::spawn(MemberState::First, None, read));
        }
        for _ in 0..more {
            let leave = CancellationToken::new();
            let (traffic, address) = (joining.share.traffic.clone(), joining.address.clone());
            let join = Join { traffic, address, name, leave: leave.clone() };
            self.members.push(Member::spawn(MemberState::Dialling, Some(leave.drop_guard()), |items| {
                join.run(items)
            }));
        }
    }

    /// The first connection comes first, because it carries what readers wait for. The server spreads batches evenly over the others.
    fn poll_members(&mut self, cx: &mut Context<'_>) -> Poll<Result<Arrival, WireError>> {
        let mut at = 0;
        while let Some(member) = self.members.get_mut(at) {
            let is_due = member.batch.is_none_or(|(number, _)| number == self.next_batch);
            let Poll::Ready(item) = (if is_due { member.items.poll_recv(cx) } else { Poll::Pending }) else {
                at += 1;
                continue;
            };
            match item.unwrap_or(Item::Failed(WireError::Protocol("a connection's task has ended"))) {
                Item::Frame(header, ..) if header.kind == Kind::Batch => {
                    if member.batch.replace((header.number, header.stream)).is_some() {
                        return Poll::Ready(Err(WireError::Protocol("a batch within a batch")));
                    }
                }
                Item::Frame(header, payload, _permit) => {
                    if let Some((_, left)) = &mut member.batch {
                        *left = left.saturating_sub(header.length + HEADER_BYTES as u32);
                    }
                    if member.batch.take_if(|(_, left)| *left == 0).is_some() {
                        self.next_batch = self.next_batch.wrapping_add(1);
                    }
                    if at > 0 {
                        self.members[at..].rotate_left(1);
                    }
                    return Poll::Ready(Ok(Arrival::Frame(header, payload)));
                }
                Item::Joined => {
                    member.state = MemberState::Joined;
                    return Poll::Ready(Ok(self.count_joined()));
                }
                Item::Left => {
                    let was_refused = self.members.remove(at).state == MemberState::Dialling;
                    if let Some(joining) = self.joining.as_mut().filter(|_| was_refused) {
                        joining.not_before = Instant::now() + REFUSED_FOR;
                    }
                    return Poll::Ready(Ok(self.count_joined()));
                }
                // Numbered batches have an order, in which this end has its place.
                Item::Failed(error)
                    if member.state == MemberState::First
                        && member.batch.is_none()
                        && self.next_batch == 0 =>
                {
                    self.members.remove(at);
                    self.ended = Some(error);
                }
                Item::Failed(error) => return Poll::Ready(Err(error)),
            }
        }
        self.ended.take_if(|_| self.members.is_empty()).map_or(Poll::Pending, |error| Poll::Ready(Err(error)))
    }

    fn count_joined(&self) -> Arrival {
        let count = self.members.iter().filter(|member| member.state == MemberState::Joined).count();
        self.joining.iter().for_each(|joining| joining.share.traffic.set_joined(count));
        Arrival::Joined(count)
    }
}

impl fmt::Debug for Incoming {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} connections", self.members.len().max(1))
    }
}

impl Member {
    fn spawn<F: Future<Output = ()> + Send + 'static>(
        state: MemberState,
        stay: Option<DropGuard>,
        read: impl FnOnce(mpsc::UnboundedSender<Item>) -> F,
    ) -> Self {
        let (send, items) = mpsc::unbounded_channel();
        Self { items, state, batch: None, stay, _task: AbortOnDropHandle::new(tokio::spawn(read(send))) }
    }
}

/// The life of one joined connection.
struct Join {
    traffic: Arc<Traffic>,
    address: Arc<dyn Address>,
    name: (u32, Channel),
    leave: CancellationToken,
}

impl Join {
    async fn run(self, items: mpsc::UnboundedSender<Item>) {
        let joining = async {
            let greeted = greet(&*self.address, self.traffic.identity(), Component::Peer, JOIN_TIMEOUT).await;
            let (mut greeted, (number, channel)) = (greeted.ok()?.0, self.name);
            let (proof, asked) = (channel.proof(), Instant::now());
            send(&mut greeted.writer, &frame(Header::new(Kind::Join, number, JOINED, proof.len()), &proof))
                .await
                .ok()?;
            let mut reader = Metered::joined(greeted.reader, self.traffic.clone());
            let (answer, _) = reader.read_frame(JOIN_TIMEOUT).await.ok()?;
            ((answer.kind, answer.number) == (Kind::Join, JOINED)).then(|| {
                self.traffic.note_round_trip(asked.elapsed());
                (reader, greeted.writer)
            })
        };
        let Some((reader, mut writer)) = joining.await else { return drop(items.send(Item::Left)) };
        let _ = items.send(Item::Joined);
        let leaving = async {
            self.leave.cancelled().await;
            // If this fails, reading ends too, after the bytes that the server has sent.
            let _ = send(&mut writer, &Header::new(Kind::Join, 0, LEFT, 0).encode()).await;
            std::future::pending().await
        };
        let ended = tokio::select! {
            ended = pass_on(reader, &items) => ended,
            never = leaving => never,
        };
        let _ = items.send(ended.map_or_else(Item::Failed, |()| Item::Left));
    }
}

/// Queues the frames of a connection, until the server ends its join.
async fn pass_on(mut reader: Metered, items: &mpsc::UnboundedSender<Item>) -> Result<(), WireError> {
    let room = Arc::new(Semaphore::new(QUEUED_BYTES));
    loop {
        let (header, payload) = reader.read_frame(Duration::MAX).await?;
        if header.kind == Kind::Join {
            return Ok(());
        }
        let cost = payload.len().clamp(MIN_FRAME_COST, QUEUED_BYTES) as u32;
        let permit = room.clone().acquire_many_owned(cost).await.expect("it is never closed");
        let _ = items.send(Item::Frame(header, payload, permit));
    }
}
