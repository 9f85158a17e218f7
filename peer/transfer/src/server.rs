//! The server's side of the piece protocol.
//!
//! [`serve`] runs one task for each connection. After the Hellos, the first request decides whether the connection opens a task, fetches
//! chunks or joins another connection. A `Connection` reads requests, asks the [`Provider`], and queues the answers in its `Lanes`.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_identity::{Component, Identity, Party, Quota, Quotas};
use d7y_types::{Caller, Lane, PackId, advertised};
use futures_util::FutureExt;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cancelled::Cancellation;
use crate::codec::{Header, Kind, MAX_BINDS, MAX_REQUEST_BYTES, WireError, read_frame};
use crate::connection::{Hello, Undecided, read_hello, send_hello};
use crate::forward::forward;
use crate::haves::{send_have, send_haves, send_holding};
use crate::joins::Groups;
use crate::lanes::{Lanes, Memory, Stored, lanes};
use crate::paced::Paced;
use crate::pool::MAX_IDLE;
use crate::provider::{Asker, Feed, Provider};
use crate::request::Request;
use crate::serving::Serving;
use crate::supply::Pending;
use crate::table::TableQuota;
use crate::ticket::{Channel, Ticket};
use crate::upload::{Joined, Members, Output, write_lanes};
use crate::wire::{Accepted, Greeted, Listener, Reader, Wire, certified_name, exporter, for_sending};
use crate::zero_copy::DirectSocket;
use crate::{ServerLimits, Stop, UnderWay};

/// The time that a client has at the very end to take what is written and to close. Below `shutdown.stopTimeout`, after which the
/// connection is cut anyhow.
const LAST_CALL: Duration = Duration::from_secs(3);
/// The connections of all hosts that wait between two openings. They do not count against [`ServerLimits::connections`].
const MAX_IDLE_OF_ALL: usize = 1024;

/// Serves until told to stop, in two steps: see [`Stop`].
pub async fn serve<P: Provider>(
    listener: impl Into<Listener>,
    identity: Identity,
    provider: Arc<P>,
    limits: ServerLimits,
    stop: Stop,
) {
    let (mut listener, mut connections) = (listener.into(), JoinSet::new());

    let places = Quotas::new(limits.of_one_address).of_all(limits.connections);
    let idle_places = Quotas::new(MAX_IDLE).of_all(MAX_IDLE_OF_ALL);
    let (memory, groups) = Default::default();
    let server = Arc::new(Server { identity, provider, limits, places, idle_places, memory, groups });
    stop.closing.run_until_cancelled(server.accept(&mut listener, &mut connections, &stop)).await;
    drop((listener, stop));
    while let Some(ended) = connections.join_next().await {
        note(ended);
    }
}

fn note(ended: Result<(), JoinError>) {
    if let Err(panic) = ended {
        tracing::error!(error = &panic as &dyn std::error::Error, "a peer's connection was lost");
    }
}

/// The parts that all connections share.
struct Server<P> {
    identity: Identity,
    provider: Arc<P>,
    limits: ServerLimits,
    places: Quotas,
    idle_places: Quotas,
    memory: Memory,
    groups: Groups,
}

impl<P: Provider> Server<P> {
    async fn accept(self: Arc<Self>, listener: &mut Listener, connections: &mut JoinSet<()>, stop: &Stop) {
        loop {
            let (accepted, address) = tokio::select! {
                Some(ended) = connections.join_next() => {
                    note(ended);
                    continue;
                }
                accepted = listener.accept() => accepted,
            };
            let Some(place) = self.places.take(&address.into(), 1) else {
                tracing::debug!(%address, "refusing a connection from another peer, because too many are open");
                continue;
            };
            let (server, stop) = (self.clone(), stop.clone());
            connections.spawn(async move {
                if let Err(error) = server.serve_connection(accepted, address, place, stop).await {
                    let error = &error as &dyn std::error::Error;
                    tracing::debug!(%address, error, "a peer's connection ended");
                }
            });
        }
    }

    async fn serve_connection(
        &self,
        accepted: Accepted,
        seen: IpAddr,
        place: Quota,
        Stop { closing, stopping, under_way }: Stop,
    ) -> Result<(), WireError> {
        let undecided = match &accepted {
            Accepted::Tcp(socket) => Some(Undecided::new(socket)?),
            Accepted::Wire(_) => None,
        };
        // Who has said nothing yet has asked for nothing.
        let greeting = tokio::time::timeout(self.limits.hello, self.greet(accepted, seen, place));
        let Some(greeted) = closing.run_until_cancelled(greeting).await else { return Ok(()) };
        let (Greeted { mut reader, mut writer, hello, channel }, Admitted { party, mut place, direct }) =
            greeted.map_err(|_| WireError::Protocol("timed out waiting for the handshake"))??;
        let (Self { provider, limits, groups, .. }, greeted_at) = (self, Instant::now());
        let (mut group, mut slots, mut members) = groups.open(party.clone(), channel, direct.is_some());
        // A client of another version learns from the answer why it is not served.
        send_hello(&mut writer, &provider.peer_id(), provider.asks_for_tickets(), group.number).await?;
        hello.check_version()?;
        let mut output = Output { writer, direct, stall: limits.stall, upload: limits.upload.clone() };
        let first = first_kind(&mut reader, limits.first_request, &closing).await?;
        undecided.filter(|_| first != Some(Kind::Open as u8)).map_or(Ok(()), Undecided::for_readers)?;
        if first == Some(Kind::Join as u8) {
            drop((group, under_way));
            return tokio::select! {
                ended = groups.serve(&party, &mut reader, output, &**provider) => ended,
                () = async { stopping.cancelled().await; tokio::time::sleep(LAST_CALL).await } => Ok(()),
            };
        }
        let mut client = Requester { asker: Asker { peer_id: hello.name(), party, channel }, reader };
        // An idle connection must not delay the server's stop.
        let (weak, mut under_way) = (Arc::downgrade(&under_way), Some(under_way));
        while let Some(held) = under_way {
            // Without a first request, the order is kept in any case.
            let joined = Joined { slots, members, is_ordered: first != Some(Kind::Bind as u8) };
            let stop = Stop { closing: closing.clone(), stopping: stopping.clone(), under_way: held };
            let Some(kept) = self.serve_requests(&mut client, output, joined, stop).await? else {
                break;
            };
            drop((group, place));
            let Some(next) = self.next_open(&mut client, greeted_at, &closing).await else {
                break;
            };
            (output, place, under_way) = (kept, next, weak.upgrade());
            (group, slots, members) =
                groups.open(client.asker.party.clone(), channel, output.direct.is_some());
            send_hello(&mut output.writer, &provider.peer_id(), provider.asks_for_tickets(), group.number)
                .await?;
        }
        Ok(())
    }

    /// Waits for another Open, and returns the connection's new place. The limit counts from the handshake, which checked the certificate.
    async fn next_open(
        &self,
        Requester { asker: Asker { party, .. }, reader }: &mut Requester,
        greeted_at: Instant,
        closing: &CancellationToken,
    ) -> Option<Quota> {
        let _idle = self.idle_places.take(party, 1)?;
        let limit = self.limits.first_request.checked_sub(greeted_at.elapsed())?;
        first_kind(reader, limit, closing).await.ok()?.filter(|kind| *kind == Kind::Open as u8)?;
        self.places.take(party, 1)
    }

    /// Serves one opening, or requests for chunks. Returns the socket if the client keeps it for another opening.
    async fn serve_requests(
        &self,
        Requester { asker, reader }: &mut Requester,
        output: Output,
        joined: Joined,
        Stop { closing, stopping, under_way }: Stop,
    ) -> Result<Option<Output>, WireError> {
        let Self { provider, limits, memory, .. } = self;
        let (lanes, receivers) = lanes(memory, &asker.party, limits.memory.clone());
        let members = joined.members.clone();
        let mut sending = std::pin::pin!(write_lanes(receivers, output, joined, provider.clone()));
        let connection = Connection {
            provider: provider.clone(),
            binds_quota: TableQuota::of::<(u32, Bound)>(&memory.binds, &asker.party),
            cancellations_quota: TableQuota::of::<Cancellation>(&memory.cancellations, &asker.party),
            asker: asker.clone(),
            lanes,
            members,
            paced: Paced::default(),
            binds: HashMap::new(),
            announcers: HashMap::new(),
            requests: 0,
            tasks: JoinSet::new(),
            closing,
            under_way: Some(under_way),
        };
        // Whichever half ends first ends the other: dropping the connection aborts its tasks.
        tokio::select! {
            ended = connection.read_requests(reader, limits) => {
                ended?;
                // Pieces that are still queued would delay the next opening, so the connection is closed then.
                return sending.as_mut().now_or_never().transpose();
            }
            result = &mut sending => return result.map(|_| None),
            () = stopping.cancelled() => {}
        }
        // What is queued is written and the end said. With something of the client's unread here, closing at once would take back
        // what it has not received yet.
        let last_call = async {
            sending.await?.close().await?;
            tokio::io::copy(reader, &mut tokio::io::sink()).await?;
            Ok(None)
        };
        tokio::time::timeout(LAST_CALL, last_call).await.unwrap_or(Err(WireError::Stalled))
    }

    async fn greet(
        &self,
        accepted: Accepted,
        address: IpAddr,
        place: Quota,
    ) -> Result<(Greeted, Admitted), WireError> {
        let (wire, admitted, hello, channel) = match accepted {
            Accepted::Tcp(socket) => {
                let (mut stream, caller) = self.identity.accept(socket).await?;
                if !caller.may_act_as(Component::Peer) {
                    return Err(WireError::Protocol("a certificate without the role of a peer"));
                }
                let (admitted, hello, channel) = self.admit(&mut stream, address, place).await?;
                let (wire, direct) = for_sending(stream, self.limits.kernel_tls)?;
                (wire, Admitted { direct, ..admitted }, hello, channel)
            }
            Accepted::Wire(mut wire) => {
                let (admitted, hello, channel) = self.admit(&mut *wire, address, place).await?;
                (wire, admitted, hello, channel)
            }
        };
        let (reader, writer) = tokio::io::split(wire);
        Ok((Greeted { reader: BufReader::new(reader), writer, hello, channel }, admitted))
    }

    /// Counts the connection against its host's limit, and reads the client's hello.
    async fn admit(
        &self,
        mut wire: &mut dyn Wire,
        address: IpAddr,
        place: Quota,
    ) -> Result<(Admitted, Hello, Channel), WireError> {
        let (exporter, certified) = (exporter(wire)?, certified_name(wire));
        let party = Party { address, name: certified.as_deref().map(Arc::from) };
        // It may have a name now.
        drop(place);
        let place =
            self.places.take(&party, 1).ok_or(WireError::Protocol("too many connections from one host"))?;
        let hello = read_hello(&mut wire).await?;
        hello.check_name(certified.as_deref())?;
        let channel = exporter.between(&hello.name(), &self.provider.peer_id());
        Ok((Admitted { party, place, direct: None }, hello, channel))
    }
}

/// The kind of the first request, which stays unread. `None` if the connection ends or the server closes before it.
async fn first_kind(
    reader: &mut Reader,
    limit: Duration,
    closing: &CancellationToken,
) -> Result<Option<u8>, WireError> {
    let peeking = closing.run_until_cancelled(reader.fill_buf());
    let peeked = tokio::time::timeout(limit, peeking).await;
    let peeked = peeked.map_err(|_| WireError::Protocol("timed out waiting for a request"))?;
    Ok(peeked.transpose()?.and_then(|bytes| bytes.first().copied()))
}

/// What the server alone holds of a connection.
struct Admitted {
    party: Party,
    place: Quota,
    direct: Option<DirectSocket>,
}

struct Requester {
    asker: Asker,
    reader: Reader,
}

struct Connection<P> {
    provider: Arc<P>,
    asker: Asker,
    lanes: Lanes,
    members: watch::Receiver<Members>,
    paced: Paced,
    binds: HashMap<u32, Bound>,
    binds_quota: TableQuota,
    cancellations_quota: TableQuota,
    /// The task that sends the haves of a pack: on its newest stream alone.
    announcers: HashMap<PackId, AbortHandle>,
    /// Requests for chunks so far.
    requests: u64,
    tasks: JoinSet<()>,
    closing: CancellationToken,
    /// Until the server closes and all that was asked for before is on its way.
    under_way: Option<UnderWay>,
}

#[derive(Clone, Copy)]
struct Bound {
    pack: PackId,
    known: bool,
    ticket: Option<Ticket>,
    is_admitted: bool,
}

impl<P: Provider> Connection<P> {
    /// Succeeds when the client has ended an opening with a Hello, and so may send another Open.
    async fn read_requests(mut self, reader: &mut Reader, limits: &ServerLimits) -> Result<(), WireError> {
        let mut timeout = limits.first_request;
        loop {
            let request = tokio::time::timeout(timeout, self.next_request(reader)).await;
            timeout = Duration::MAX;
            let (header, payload) =
                request.map_err(|_| WireError::Protocol("timed out waiting for a request"))??;
            match Request::parse(header, &payload)? {
                Request::Open(_) if !self.binds.is_empty() => {
                    return Err(WireError::Protocol(
                        "an open request on a connection that is used for chunk requests",
                    ));
                }
                Request::Open(mut open) => {
                    open.relay =
                        open.relay.and_then(|relay| advertised(&relay, Some(self.asker.party.address)).ok());
                    let feed = self.provider.open(*open, self.asker.clone());
                    return self.open(feed, reader, limits.stall).await;
                }
                Request::Credit { .. } | Request::Supply => {
                    return Err(WireError::Protocol("a flow control frame before any open request"));
                }
                Request::Bind { stream, pack, ticket } => self.bind(stream, pack, ticket).await?,
                Request::Get { chunks, caller } => self.get(header, &chunks, caller).await?,
                Request::Want { stream, lane, chunks } => {
                    if let Some(pack) = self.admitted(stream)? {
                        self.provider.wanted(pack, lane, chunks);
                    }
                }
                Request::Cancel { stream, chunks } => {
                    self.lanes.cancelled.note(stream, &chunks, self.requests, &mut self.cancellations_quota);
                }
            }
        }
    }

    /// When the server closes meanwhile, what was asked for so far is followed by a mark in each lane.
    async fn next_request(&mut self, reader: &mut Reader) -> Result<(Header, Bytes), WireError> {
        let mut next = std::pin::pin!(read_frame(reader, MAX_REQUEST_BYTES));
        if self.under_way.is_some() {
            tokio::select! {
                request = &mut next => return request,
                () = self.closing.cancelled() => {}
            }
            if let Some(under_way) = self.under_way.take() {
                self.lanes.mark(&under_way).await;
            }
        }
        next.await
    }

    /// Serves an opening until the client sends a Hello. Any other end is an error.
    async fn open(mut self, mut feed: Feed, reader: &mut Reader, stall: Duration) -> Result<(), WireError> {
        let (under_way, supply) = (self.under_way.take(), Pending::default());
        let requests = feed.supply.take().expect("a feed is served once");
        let forwarding = async {
            forward(feed, &self.lanes, stall).await?;
            if let Some(under_way) = under_way {
                self.lanes.mark(&under_way).await;
            }
            // The client closes or sends a Hello when it has read all of it.
            std::future::pending().await
        };
        let granting = async {
            loop {
                let (header, payload) = read_frame(reader, MAX_REQUEST_BYTES).await?;
                if header.kind == Kind::Hello {
                    return Ok(());
                }
                match Request::parse(header, &payload)? {
                    Request::Credit { bytes } => self.lanes.credit.grant(bytes),
                    Request::Supply => supply.receive(header, payload).await,
                    _ => return Err(WireError::Protocol("a further request after an open request")),
                }
            }
        };
        tokio::select! {
            stalled = forwarding => stalled,
            ended = granting => ended,
            never = supply.send_requests(requests, &self.lanes) => match never {},
        }
    }

    async fn bind(&mut self, stream: u32, pack: PackId, ticket: Option<Ticket>) -> Result<(), WireError> {
        match self.binds.get(&stream) {
            None if self.binds.len() >= MAX_BINDS || !self.binds_quota.allows(self.binds.len() + 1) => {
                return Err(WireError::Protocol("too many layers on one connection"));
            }
            Some(bound) if bound.known || bound.pack != pack => {
                return Err(WireError::Protocol("a stream id that is already bound to a layer"));
            }
            // What was unknown may have come since.
            _ => {}
        }
        let is_admitted = self.provider.admits(pack, ticket, self.asker.channel);
        let holding = is_admitted.then(|| self.provider.holding(pack)).flatten();
        self.binds.insert(stream, Bound { pack, known: holding.is_some(), ticket, is_admitted });
        let bits = holding.as_ref().map_or(&[][..], |holding| &holding.bits);
        send_holding(&self.lanes, stream, bits).await;
        if let Some(holding) = holding {
            let haves = send_haves(self.provider.clone(), self.lanes.clone(), stream, pack, holding.haves);
            let announcer = self.tasks.spawn(haves);
            self.announcers.insert(pack, announcer).inspect(AbortHandle::abort);
            while self.tasks.try_join_next().is_some() {}
        }
        Ok(())
    }

    /// The pack of a stream, if the client may have it. The ticket for one that was unknown is looked at again.
    fn admitted(&mut self, stream: u32) -> Result<Option<PackId>, WireError> {
        let bound = self.binds.get_mut(&stream);
        let bound = bound.ok_or(WireError::Protocol("a stream that no layer was bound to"))?;
        bound.is_admitted =
            bound.is_admitted || self.provider.admits(bound.pack, bound.ticket, self.asker.channel);
        Ok(bound.is_admitted.then_some(bound.pack))
    }

    async fn get(
        &mut self,
        request: Header,
        chunks: &[u32],
        caller: Option<Caller>,
    ) -> Result<(), WireError> {
        let Header { stream, lane, coding, .. } = request;
        let missing = |number| Header::new(Kind::Missing, stream, number, 0);
        let Some(pack) = self.admitted(stream)? else {
            // Answers as for a layer that is not here.
            for &number in chunks {
                self.lanes.send(Lane::Demand, missing(number), &[]).await;
            }
            return Ok(());
        };
        self.requests += 1;
        let rates = self.provider.upload_rates(pack);
        // The pieces of a file travel on the joined connections, and leave this one to containers.
        let is_bulk = self.members.borrow().count > 0 && self.provider.is_file(pack);
        let lane = if is_bulk { lane.max(Lane::Prefetch) } else { lane };
        let serving =
            caller.map(|caller| Arc::new(Serving::new(caller, &self.asker.peer_id, pack, chunks.len())));
        for &number in chunks {
            match self.provider.frame(pack, number) {
                Some(region) => {
                    let header = Header::new(Kind::Frame, stream, number, region.length as usize);
                    let header = Header { coding: coding.of_answer(region.is_compressible), ..header };
                    let (request, serving) = (self.requests, serving.clone());
                    let stored = Stored { header, prefix: Bytes::new(), region, request, serving };
                    self.paced.send(&self.lanes, (pack, lane), stored, &rates).await;
                }
                None => {
                    // In the lane of the haves: what arrived in between must not be heard of before.
                    self.lanes.send(Lane::Demand, missing(number), &[]).await;
                    if self.provider.frame(pack, number).is_some() {
                        send_have(&self.lanes, stream, vec![number]).await;
                    }
                    let served = serving.as_ref().and_then(|serving| serving.answered(None));
                    served.iter().for_each(|served| self.provider.served(served));
                }
            }
        }
        Ok(())
    }
}
