//! The client's side of the piece protocol.
//!
//! [`OpenStream`] sends one Open, and returns the server's answers up to the index. [`Client`] queues requests for chunks, and its
//! [`Connection`] sends them and turns the answers into [`Event`]s. `answers` checks each answer against the requests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_identity::{Component, Identity};
use d7y_types::{Caller, Lane, PackId};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Instant;

use crate::answers::{Binding, Event, OpenAnswers, Questions};
use crate::codec::{
    GET_BATCH, Header, Kind, MAX_PAYLOAD_BYTES, PART_BYTES, WIDTH, WireError, encode_numbers,
    encode_numbers_for, frame, read_frame,
};
use crate::compression::decode;
use crate::connection::{Hello, send};
use crate::credit::{Window, cost};
use crate::greeting::{ClientError, greet};
use crate::incoming::{Arrival, Incoming};
use crate::provider::Opened;
use crate::request::Open;
use crate::supplier::SupplyRequest;
use crate::supply::Supply;
use crate::throttle::Throttle;
use crate::ticket::{AccessKey, Channel};
use crate::widening::{ParentWidth, Traffic};
use crate::wire::{Address, Greeted, Reader, Writer};

/// Requests that wait for the socket; each is at most a Get of [`GET_BATCH`] chunks.
const SEND_QUEUE: usize = 1024;
/// The events of one connection that the caller has not finished with. It is more than the largest frame, and more than a peer
/// requests from a nearby parent at once, so only a flood or a stalled disk pauses the connection.
const BACKLOG_BYTES: usize = 32 << 20;

/// The id of the peer at an address.
pub async fn identify(
    address: impl Address,
    me: &Identity,
    timeout: Duration,
) -> Result<Arc<str>, ClientError> {
    let (greeted, _) = greet(&address, me, Component::Peer, timeout).await?;
    Ok(greeted.hello.name())
}

/// Asks for chunks over a [`Connection`]. Cheap to clone; the last clone closes it.
#[derive(Debug, Clone)]
pub struct Client {
    send: mpsc::Sender<Bytes>,
    questions: Arc<Mutex<Questions>>,
    peer_id: Arc<str>,
    /// Nothing where the parent asks for no tickets.
    channel: Option<Channel>,
}

/// The work of a connection for fetching chunks: nothing moves unless it is run.
#[derive(Debug)]
pub struct Connection {
    queue: mpsc::Receiver<Bytes>,
    questions: Arc<Mutex<Questions>>,
    incoming: Incoming,
    traffic: Option<Arc<Traffic>>,
    writer: Writer,
    download: Throttle,
}

/// An event's part of its connection's backlog. Keep it for as long as the event's data is in memory.
#[derive(Debug)]
pub struct Reservation {
    _bytes: OwnedSemaphorePermit,
}

impl Client {
    /// Connects and exchanges hellos. The caller runs the connection in a task of its own.
    pub async fn connect(
        address: impl Address,
        me: &Identity,
        timeout: Duration,
    ) -> Result<(Self, Connection), ClientError> {
        let (Greeted { reader, writer, hello, channel }, _) =
            greet(&address, me, Component::Peer, timeout).await?;
        let incoming = Incoming::new(reader, hello.connection_number.map(|number| (number, channel)));
        let (peer_id, channel) = (hello.name(), hello.asks_for_tickets.then_some(channel));
        let (send, queue) = mpsc::channel(SEND_QUEUE);
        let questions = Arc::<Mutex<Questions>>::default();
        let connection = Connection {
            queue,
            questions: questions.clone(),
            incoming,
            traffic: None,
            writer,
            download: Throttle::default(),
        };
        Ok((Self { send, questions, peer_id, channel }, connection))
    }

    pub fn peer_id(&self) -> &str {
        &self.peer_id
    }

    /// Asks what the parent holds of a layer, now and from now on; asks again when it did not know the layer. False
    /// when the connection is gone, clogged or has too many layers: then it is of no more use.
    ///
    /// It shows a ticket of `key` where the parent asks for tickets.
    pub fn bind_with(&self, pack: PackId, key: Option<AccessKey>) -> bool {
        match self.questions.lock().bind(pack) {
            Binding::Done => true,
            Binding::Full => false,
            Binding::Ask(stream) => {
                let ticket = key.zip(self.channel).map(|(key, channel)| key.ticket(pack.layer, channel).0);
                let id: Vec<u8> = [pack.layer.0, pack.table.0].into_iter().chain(ticket).flatten().collect();
                self.send.try_send(frame(Header::new(Kind::Bind, stream, 0, id.len()), &id)).is_ok()
            }
        }
    }

    /// Forgets that the layer was bound: the next [`Self::bind_with`] asks anew. What was asked for still comes.
    pub fn unbind(&self, pack: PackId) {
        self.questions.lock().unbind(pack);
    }

    /// Asks for chunks of a bound layer; they come as events. The parent is told the `caller`. False as for [`Self::bind_with`].
    pub fn get_for(&self, caller: Option<Caller>, pack: PackId, lane: Lane, chunks: &[u32]) -> bool {
        let Some((stream, coding)) = self.questions.lock().ask(pack, chunks) else { return false };
        chunks.chunks(GET_BATCH).all(|batch| {
            let (kind, payload) = match caller {
                Some(caller) => (Kind::GetFor, encode_numbers_for(caller, batch)),
                None => (Kind::Get, encode_numbers(batch)),
            };
            let header = Header { lane, coding, ..Header::new(kind, stream, 0, payload.len()) };
            self.send.try_send(frame(header, &payload)).is_ok()
        })
    }

    /// Tells the parent of chunks of a bound layer that nobody holds. It leaves half of the queue to requests, and drops the rest.
    pub fn want(&self, pack: PackId, lane: Lane, chunks: &[u32]) {
        let Some(stream) = self.questions.lock().stream_of(pack) else { return };
        for batch in chunks.chunks(GET_BATCH).take(self.send.capacity().saturating_sub(SEND_QUEUE / 2)) {
            let payload = encode_numbers(batch);
            let header = Header { lane, ..Header::new(Kind::Want, stream, 0, payload.len()) };
            let _ = self.send.try_send(frame(header, &payload));
        }
    }

    /// Takes back what was asked for of these chunks and has not come. What the parent does not send any more comes as
    /// [`Event::TakenBack`].
    pub fn cancel(&self, pack: PackId, chunks: &[u32]) {
        let Some((stream, unanswered)) = self.questions.lock().cancel(pack, chunks) else { return };
        for batch in unanswered.chunks(GET_BATCH) {
            let payload = encode_numbers(batch);
            // A connection that does not take it brings the chunks in vain.
            let _ = self.send.try_send(frame(Header::new(Kind::Cancel, stream, 0, payload.len()), &payload));
        }
    }
}

impl Connection {
    /// Takes frames no faster than this allows; TCP holds the parent back.
    pub fn within(self, download: Throttle) -> Self {
        Self { download, ..self }
    }

    /// Joins more connections to the parent at `address` while they raise the rate. [`Event::Connections`] reports their number.
    pub fn widened(mut self, width: &ParentWidth, address: impl Address + 'static) -> Self {
        self.traffic = Some(self.incoming.widen(width, Arc::new(address)));
        self
    }

    /// Sends what the client asks and passes on what the parent says, until the client or the receiver of the events
    /// is gone, or with an error when the connection is.
    ///
    /// Reading pauses while the reservations that the caller holds add up to 32 MiB. Requests are still sent meanwhile, and other
    /// connections are not affected.
    pub async fn run<T>(
        self,
        events: &mpsc::Sender<T>,
        wrap: impl Fn(Event, Reservation) -> T,
    ) -> Result<(), WireError> {
        let Self { mut queue, questions, mut incoming, traffic, mut writer, download } = self;
        let count_open = || traffic.iter().for_each(|it| it.set_open_chunks(questions.lock().open_chunks));
        let sending = async {
            while let Some(bytes) = queue.recv().await {
                count_open();
                send(&mut writer, &bytes).await?;
            }
            Ok(())
        };
        let backlog = Arc::new(Semaphore::new(BACKLOG_BYTES));
        let receiving = async {
            loop {
                let event = match incoming.next(Duration::MAX).await? {
                    Arrival::Frame(header, payload) => {
                        download.pay(payload.len()).await;
                        let (_, payload) = decode(header, payload)?;
                        let Some(event) = questions.lock().answer(header, payload)? else { continue };
                        count_open();
                        event
                    }
                    Arrival::Joined(count) => Event::Connections(count.max(1) as u32),
                };
                let bytes = (size_of::<T>() + event.heap_bytes()).min(BACKLOG_BYTES) as u32;
                let _bytes = backlog.clone().acquire_many_owned(bytes).await.expect("it is never closed");
                if events.send(wrap(event, Reservation { _bytes })).await.is_err() {
                    return Ok(());
                }
            }
        };
        tokio::select! {
            biased;
            result = sending => result,
            result = receiving => result,
        }
    }
}

/// A connection that opens one task. Pieces are sent to it about as fast as [`Self::next`] is called.
#[derive(Debug)]
pub struct OpenStream {
    link: PeerSocket,
    incoming: Incoming,
    /// The server's last request for the blob. `None` unless the Open supplies it, and the server's certificate is a seed's.
    supply: Option<watch::Sender<(u32, SupplyRequest)>>,
    answers: OpenAnswers,
    window: Window,
    asks_for_tickets: bool,
    silence: Duration,
    has_outcome: bool,
}

impl OpenStream {
    pub async fn connect(
        address: impl Address,
        me: &Identity,
        open: &Open,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        Self::connect_with(address, me, open, None, timeout).await
    }

    /// The same with a ticket of this key.
    pub async fn connect_with(
        address: impl Address,
        me: &Identity,
        open: &Open,
        key: Option<AccessKey>,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        let to = open.server_role();
        let (Greeted { reader, writer, hello, channel }, is_seed) = greet(&address, me, to, timeout).await?;
        let (address, peer_id, writer) = (address.to_string(), hello.name(), Arc::new(writer.into()));
        let link = PeerSocket { address, to, peer_id, is_seed, channel, connected: Instant::now(), writer };
        link.send_open(open, key).await.map_err(|error| ClientError::Wire(link.address.clone(), error))?;
        Ok(Self::new(link, reader, &hello, open))
    }

    fn new(link: PeerSocket, reader: Reader, hello: &Hello, open: &Open) -> Self {
        Self {
            incoming: Incoming::new(reader, hello.connection_number.map(|number| (number, link.channel))),
            supply: (open.supplies && link.is_seed).then(watch::Sender::default),
            link,
            answers: OpenAnswers::default(),
            window: Window::new(Instant::now()),
            asks_for_tickets: hello.asks_for_tickets,
            silence: Duration::MAX,
            has_outcome: false,
        }
    }

    /// The connection, if both directions are between two frames. An answer to a request for the blob may have stopped within one.
    pub(crate) fn into_idle(self) -> Option<(PeerSocket, Reader)> {
        let is_idle = self.has_outcome && self.supply.is_none_or(|request| request.borrow().0 == 0);
        is_idle.then_some(self.link).zip(self.incoming.into_reader())
    }

    /// Joins more connections to the server at `address` while they raise the rate. Call it before [`Self::next`].
    pub fn widen(&mut self, width: &ParentWidth, address: impl Address + 'static) {
        self.incoming.widen(width, Arc::new(address));
    }

    /// The number for an [`Opening::Width`](crate::Opening::Width) to the peers that this one passes the pieces on to.
    pub fn width(&self) -> u32 {
        self.incoming.width() as u32
    }

    /// The end at which the server's requests for the blob are answered, if it may make any.
    pub fn supply(&self) -> Option<Supply> {
        Some(Supply { requests: self.supply.as_ref()?.subscribe(), writer: self.link.writer.clone() })
    }

    /// True when the server says that it gives nothing private without a ticket.
    pub fn asks_for_tickets(&self) -> bool {
        self.asks_for_tickets
    }

    pub fn peer_id(&self) -> &Arc<str> {
        &self.link.peer_id
    }

    /// From now on [`Self::next`] also fails when not one byte comes for this long.
    pub fn limit_silence(&mut self, most: Duration) {
        self.silence = most;
    }

    /// The next chunk or sign of life, or the outcome. `idle` bounds the time until then, or until the next full part of an index; after an error, or when cancelled, the
    /// stream is of no more use.
    pub async fn next(&mut self, idle: Duration) -> Result<Opened, ClientError> {
        let mut deadline = Instant::now() + idle;
        loop {
            let read = tokio::time::timeout_at(deadline, self.take_frame()).await;
            let wire = |error| ClientError::Wire(self.link.address.clone(), error);
            let (header, payload) =
                read.map_err(|_| ClientError::Timeout(self.link.address.clone()))?.map_err(wire)?;
            // Other frames that complete nothing could come for ever.
            if header.kind == Kind::Index && payload.len() >= PART_BYTES {
                deadline = Instant::now() + idle;
            }
            if let (Kind::SupplyWanted, Some(supply)) = (header.kind, &self.supply) {
                supply.send_replace((header.stream, SupplyRequest::parse(header, &payload).map_err(wire)?));
            } else if (header.kind, header.number) == (Kind::Working, WIDTH) {
                self.incoming.set_servers_width(header.stream as usize);
            } else if let Some(opened) = self.answers.answer(header, payload).map_err(wire)? {
                self.has_outcome = matches!(header.kind, Kind::IndexEnd | Kind::Failed | Kind::Elsewhere);
                return Ok(opened);
            }
        }
    }

    /// Grants before the caller works on a piece: the next one travels meanwhile.
    async fn take_frame(&mut self) -> Result<(Header, Bytes), WireError> {
        let (header, payload) = loop {
            if let Arrival::Frame(header, payload) = self.incoming.next(self.silence).await? {
                break (header, payload);
            }
        };
        if header.kind == Kind::Staged
            && let Some(bytes) = self.window.take(cost(&header), Instant::now())
        {
            // A server that has closed may have sent its outcome before; if not, the next read fails.
            let credit = Header::new(Kind::Credit, 0, bytes, 0).encode();
            let _ = send(&mut *self.link.writer.lock().await, &credit).await;
        }
        Ok((header, payload))
    }
}

/// The part of a connection that outlasts an opening. It holds no ticket, key or grant.
#[derive(Debug)]
pub(crate) struct PeerSocket {
    pub address: String,
    pub to: Component,
    peer_id: Arc<str>,
    is_seed: bool,
    channel: Channel,
    pub connected: Instant,
    pub writer: Arc<tokio::sync::Mutex<Writer>>,
}

impl PeerSocket {
    async fn send_open(&self, open: &Open, key: Option<AccessKey>) -> Result<(), WireError> {
        let ticket = key.map(|key| key.ticket(open.content.task(), self.channel)).or(open.ticket);
        let request = Open { ticket, supplies: open.supplies && self.is_seed, ..open.clone() }.encode();
        send(&mut *self.writer.lock().await, &request).await
    }

    /// Frames before the server's Hello belong to the last opening: its outcome has overtaken them.
    pub async fn reopen(
        self,
        mut reader: Reader,
        open: &Open,
        key: Option<AccessKey>,
    ) -> Result<OpenStream, WireError> {
        self.send_open(open, key).await?;
        loop {
            let (header, payload) = read_frame(&mut reader, MAX_PAYLOAD_BYTES).await?;
            if header.kind == Kind::Hello {
                return Ok(OpenStream::new(self, reader, &Hello::new(header, payload), open));
            }
        }
    }
}
