//! The piece protocol's front: this peer as others see it.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_chassis::quotas::Party;
use d7y_chassis::spans::{About, Spans};
use d7y_chassis::tasks::{OnEnd, Tasks};
use d7y_store::{FrameLocation, Layer, Staging};
use d7y_transfer::{
    AccessKey, Asker as Client, Channel, Feed, Feeder, Holding, Open, Opening, Provider, Purpose, Region,
    Served, Throttles, Ticket,
};
use d7y_types::{Content, Lane, PackId, Sha256Digest};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::line::LinePlace;
use self::pass::Pass;
use crate::services::Services;
use d7y_peer_engine::failure::OpenFailure;
use d7y_peer_engine::openings::{self, Asker, Outcome, Progress, Taken, WORKING_EVERY};
use d7y_peer_engine::{is_local, may_be_staged};
use d7y_types::FailureCode;

/// A peer's read that was answered this late is in the log of an ordinary day.
const SLOW_ANSWER: Duration = Duration::from_secs(1);

pub struct Uploads {
    pub peer_id: Arc<str>,
    pub services: Arc<Services>,
    pub tasks: Tasks,
    pub spans: Spans,
    pub promised: Promised,
}

/// Layers that are being opened here and are to be read again afterwards, because another peer has asked for it.
pub type Promised = Arc<Mutex<HashSet<Sha256Digest>>>;

impl Uploads {
    /// The layer, when its chunks here are those that the other side means.
    fn known(&self, pack: PackId) -> Option<Arc<Layer>> {
        self.services
            .store
            .layer(pack.layer)
            .filter(|layer| layer.pack() == pack && !is_local(layer.reference()))
    }
}

impl Provider for Uploads {
    fn open(&self, open: Open, asker: Client) -> Feed {
        let (send, mut receive) = Feed::channel();
        receive.rates = self.services.rates.of_upload(open.content.task(), open.content.application());
        let (services, closing) = (self.services.clone(), self.tasks.shutdown().closing());
        let promised = self.promised.clone();
        self.tasks.spawn("serve an opening", OnEnd::Expected, async move {
            if let Some(grant) = &open.grant {
                services.engine.take_grant(&open.content, grant);
            }
            if open.keep_blob {
                services.engine.want_blob(&open.content);
            }
            let plea = Plea { asker: asker.peer_id.clone(), first: open.first_wanted() };
            let pass = Pass::new(&services, &open, asker.channel);
            let last = match open_within_share(&services, &open.content, &asker.party).await {
                Ok(openings::Open::Ready(ready)) => match open.purpose {
                    Purpose::Index => {
                        Follower::new(&open, asker.peer_id, pass, &send, closing).give(ready).await
                    }
                    Purpose::BackToSource => plea.answer(&services, ready).await,
                },
                Ok(openings::Open::Following(progress)) if open.purpose == Purpose::BackToSource => {
                    plea.clone().promise(&promised, &services, open.content.task(), progress.clone());
                    let answered = plea.answer_once_open(&services, progress, &send);
                    closing.run_until_cancelled(answered).await.unwrap_or_else(stopping)
                }
                Ok(openings::Open::Following(progress)) => {
                    match line::join(&services, &open, &progress, &send).await {
                        LinePlace::Elsewhere(relay) => Opening::Elsewhere(relay.to_string()),
                        place => {
                            let follower = Follower::new(&open, asker.peer_id, pass, &send, closing);
                            Follower { place, ..follower }.follow(progress).await
                        }
                    }
                }
                Err(failure) => failed(failure),
            };
            let last = match last {
                Opening::Index(sealed) => vouched(&services, sealed).await,
                last => last,
            };
            // An asker that went away needs no answer.
            let _ = send.send(last).await;
            Ok::<_, std::convert::Infallible>(())
        });
        receive
    }

    fn frame(&self, pack: PackId, number: u32) -> Option<Region> {
        self.known(pack)?.frame(number).map(region)
    }

    fn holding(&self, pack: PackId) -> Option<Holding> {
        let known = self.known(pack)?;
        self.services.engine.recheck(&known);
        // Listening first: what arrives in between is said twice rather than never.
        let haves = self.services.engine.arrivals(pack);
        Some(Holding { bits: known.shareable().to_bytes(), haves })
    }

    fn wanted(&self, pack: PackId, lane: Lane, chunks: Vec<u32>) {
        let Some(known) =
            self.known(pack).filter(|known| known.has_spans() && !self.services.engine.is_whole(known))
        else {
            return;
        };
        self.services.engine.want_for_another(known.clone(), lane, chunks);
        // After a restart nobody here has opened it.
        if !self.services.engine.is_engaged(&known) && self.promised.lock().insert(pack.layer) {
            let (services, promised) = (self.services.clone(), self.promised.clone());
            self.tasks.spawn("engage a layer for another peer", OnEnd::Expected, async move {
                services.engine.engage(&known).await;
                promised.lock().remove(&pack.layer);
                Ok::<_, std::convert::Infallible>(())
            });
        }
    }

    fn asks_for_tickets(&self) -> bool {
        self.services.engine.access().asks_for_tickets
    }

    fn admits(&self, pack: PackId, ticket: Option<Ticket>, channel: Channel) -> bool {
        if !self.asks_for_tickets() {
            return true;
        }
        let Some(known) = self.known(pack) else { return false };
        let is_right = |ticket| AccessKey(known.table_key()).has_made(ticket, pack.layer, channel);
        let is_admitted =
            self.services.engine.access().is_known_public(&known) || ticket.is_some_and(is_right);
        self.services.metrics.refused_tickets.inc_by((!is_admitted).into());
        is_admitted
    }

    fn upload_rates(&self, pack: PackId) -> Throttles {
        let of =
            |known: Arc<Layer>| self.services.rates.of_upload(pack.layer, known.reference().application());
        self.known(pack).map(of).unwrap_or_default()
    }

    fn uploaded(&self, bytes: u64) {
        self.services.metrics.uploaded_bytes.inc_by(bytes);
    }

    fn served(&self, served: &Served) {
        let Served { caller, asker, pack, began, chunks, missing, bytes } = served;
        let (request_id, layer, ms) = (caller.request, pack.layer, began.elapsed().as_millis() as u64);
        // Quoted in the log: it is what the other side says.
        let asker = asker.as_ref();
        if began.elapsed() >= SLOW_ANSWER {
            tracing::info!(%request_id, %layer, chunks, missing, bytes, ms, asker, "served another peer's read request slowly");
        } else {
            tracing::debug!(%request_id, %layer, chunks, missing, bytes, ms, asker, "served another peer's read request");
        }
        self.spans.end(self.spans.child(Some(*caller)).map(|span| span.at(*began)), || {
            About::new("serve chunks")
                .text("d7y.layer", layer)
                .text("d7y.asker", asker)
                .number("d7y.chunks", (*chunks).into())
                .number("d7y.missing", (*missing).into())
                .number("d7y.bytes", *bytes)
        });
    }

    fn peer_id(&self) -> String {
        self.peer_id.to_string()
    }
}

/// A host that has begun its share of openings still gets what is here or on its way.
async fn open_within_share(
    services: &Arc<Services>,
    content: &Content,
    party: &Party,
) -> Result<openings::Open, OpenFailure> {
    // It would need no ticket, and count as the place of the blob that it resembles.
    if !content.is_blob() && !content.repository().is_empty() {
        return Err(OpenFailure::new(FailureCode::NotFound, "the request does not name a valid blob"));
    }
    // On this code the asker reads the origin itself.
    if is_local(content) {
        return Err(OpenFailure::new(FailureCode::Unauthorized, "this file is not shared between peers"));
    }
    let task = content.task();
    let share = services.engine.share_of(party);
    if share.is_none() && !services.engine.is_opening(task) && !services.store.has(task) {
        let problem = "this peer is already opening too many layers for the requesting host; try again";
        return Err(OpenFailure::new(FailureCode::Unavailable, problem));
    }
    let opened = services.engine.open(content, Asker::Peer).await?;
    if let Some(share) = share {
        services.engine.charge(task, share);
    }
    Ok(opened)
}

/// A peer that follows an opening here.
struct Follower<'a> {
    asker: Arc<str>,
    pass: Pass,
    send: &'a Feeder,
    /// Staged chunks that it has, or was sent.
    sent: u32,
    /// Those of them that it knows to be proven.
    sealed: u32,
    /// The source of those. Another source's chunks need not be the same: after a change it gets no more of them.
    staging: Option<Arc<Staging>>,
    /// Its place as the one that gets chunks of a layer before the index from here.
    ahead: Option<Taken>,
    /// The address at which it passes them on, if it does.
    relay: Option<String>,
    place: LinePlace,
    /// It wants no chunks from here, or was told who gives them to it.
    is_provided: bool,
    /// Signs of life that it has seen.
    signs: u64,
    /// The [`Progress::headway`] that it knows of.
    known: u64,
    /// True when it knows that bytes come from the origin.
    supplied: bool,
    /// The peers that this one follows, as it was told.
    chain: Arc<[String]>,
    closing: CancellationToken,
}

impl<'a> Follower<'a> {
    fn new(open: &Open, asker: Arc<str>, pass: Pass, send: &'a Feeder, closing: CancellationToken) -> Self {
        Self {
            asker,
            pass,
            send,
            sent: open.from,
            sealed: 0,
            staging: None,
            ahead: None,
            relay: open.relay.clone(),
            place: LinePlace::Open,
            is_provided: open.index_only,
            signs: 0,
            known: 0,
            supplied: false,
            chain: Arc::default(),
            closing,
        }
    }

    /// Passes staged chunks and signs of life on as they are made, until the index is known.
    async fn follow(mut self, mut progress: watch::Receiver<Progress>) -> Opening {
        // At the pace of the signs themselves a look could just miss one, and the asker would hear nothing for twice as long.
        let mut every = tokio::time::interval(WORKING_EVERY / 2);
        loop {
            let now = progress.borrow_and_update().clone();
            if let Some(outcome) = now.outcome {
                return match outcome {
                    Outcome::Ready(layer) => self.give(layer).await,
                    Outcome::Failed(failure) => failed(failure),
                };
            }
            // What is read here from its origin is finished; what only passes through here comes from elsewhere too.
            let closing = self.closing.is_cancelled();
            if closing && !now.reads_origin() {
                return stopping();
            }
            if now.chain.iter().any(|peer| **peer == *self.asker) {
                return unavailable("this peer is itself waiting to get the layer from the requesting peer");
            }
            if self.chain != now.chain {
                self.chain = now.chain.clone();
                if self.send.send(Opening::Following(now.chain.to_vec())).await.is_err() {
                    return unavailable("the requesting peer disconnected");
                }
            }
            if now.supplied && !std::mem::replace(&mut self.supplied, true) {
                // Who gets pieces sees it by them, and this may be all that another one gets.
                if self.send.send(Opening::Supplied).await.is_err() {
                    return unavailable("the requesting peer disconnected");
                }
            }
            let pieces = now.provenance.as_ref().filter(|_| now.staging.is_some() && now.staged_chunks > 0);
            let may_have = match self.pass.check_staged(pieces, &progress, self.send).await {
                Ok(may_have) => may_have,
                Err(refusal) => return refusal,
            };
            // A piece that waited for credit here would keep signs of life and the index waiting, too.
            let has_room = self.send.has_room();
            let passed_on = match (has_room && may_have).then(|| self.next_staged(&now)).flatten() {
                Some(staged) => self.send.send(staged).await.is_ok(),
                None => tokio::select! {
                    changed = progress.changed() => match changed {
                        Ok(()) => true,
                        Err(_) => return stopping(),
                    },
                    () = self.closing.cancelled(), if !closing => true,
                    () = self.send.closed() => false,
                    is_there = self.send.room(), if !has_room => is_there,
                    _ = every.tick() => self.show_signs(&now).await,
                },
            };
            if !passed_on {
                return unavailable("the requesting peer disconnected");
            }
        }
    }

    /// The last word on a task that is here.
    async fn give(self, layer: Arc<Layer>) -> Opening {
        if let Err(refusal) = self.pass.check_task(&layer, self.send).await {
            return refusal;
        }
        send_small(&layer, self.send, self.sent, self.relay.as_deref()).await;
        index_of(layer).await
    }

    fn next_staged(&mut self, now: &Progress) -> Option<Opening> {
        if let Some((&pieces, &seal)) = now.seals.lock().range(..=self.sent).next_back()
            && pieces > self.sealed
        {
            self.sealed = pieces;
            return Some(Opening::Seal { pieces, seal });
        }
        let is_due = self.sent < now.staged_chunks && !self.is_provided && !now.withholds_chunks;
        let staging = now.staging.as_ref().filter(|_| is_due)?;
        // What has come of a file is of use before the rest.
        if !staging.reference().is_verbatim() && self.ahead.is_none() {
            let bytes = staging.reference().bytes().unwrap_or_default();
            let before;
            (self.ahead, before) = self.place.at_first_piece(self.relay.as_deref(), bytes, now);
            if self.ahead.is_none() {
                self.is_provided = before.is_some();
                return before.map(|relay| Opening::PiecesAt(relay.to_string()));
            }
        }
        if !Arc::ptr_eq(self.staging.get_or_insert_with(|| staging.clone()), staging) {
            return None;
        }
        let number = self.sent;
        let (chunk, location) =
            staging.chunk(number).filter(|(chunk, _)| may_be_staged(staging.reference(), chunk))?;
        self.sent += 1;
        Some(Opening::Staged { number, record: chunk.encode(), frame: region(location) })
    }

    /// False when the asker is gone.
    async fn show_signs(&mut self, now: &Progress) -> bool {
        let seen = std::mem::replace(&mut self.signs, now.signs);
        let known = std::mem::replace(&mut self.known, now.headway());
        // Who gets no chunks hears that some have come: a peer may be at work for hours, and get nowhere.
        let sign = if known < now.headway() { Opening::Supplied } else { Opening::Working };
        seen == now.signs || self.send.send(sign).await.is_ok()
    }
}

/// Another peer's wish that this one goes back to source.
#[derive(Clone)]
struct Plea {
    asker: Arc<str>,
    /// The piece that its readers wait for.
    first: Option<u32>,
}

impl Plea {
    async fn answer(self, services: &Services, layer: Arc<Layer>) -> Opening {
        services
            .engine
            .asked_to_read(layer, self.asker, self.first)
            .await
            .map_or_else(failed, |()| Opening::Working)
    }

    /// Sees to a task once it is open, whether or not the asker is still there: one task for all who ask.
    fn promise(
        self,
        promised: &Promised,
        services: &Arc<Services>,
        task: Sha256Digest,
        progress: watch::Receiver<Progress>,
    ) {
        if !promised.lock().insert(task) {
            return;
        }
        let (promised, this, closing) =
            (promised.clone(), services.clone(), services.tasks.shutdown().closing());
        services.tasks.spawn("back to source once open", OnEnd::Expected, async move {
            let outcome = closing.run_until_cancelled(openings::outcome(progress)).await;
            promised.lock().remove(&task);
            if let Some(Outcome::Ready(ready)) = outcome
                && let Opening::Failed { message, .. } = self.answer(&this, ready).await
            {
                tracing::debug!(layer = %task, error = message, "cannot download missing pieces from the origin for another peer");
            }
            Ok::<_, std::convert::Infallible>(())
        });
    }

    /// The asker hears once that this peer is at work and follows nothing: it has the index. The task may come here without
    /// pieces, from a peer that has no more of it than the asker.
    async fn answer_once_open(
        self,
        services: &Services,
        mut progress: watch::Receiver<Progress>,
        send: &Feeder,
    ) -> Opening {
        let mut told = false;
        loop {
            let now = progress.borrow_and_update().clone();
            match now.outcome {
                Some(Outcome::Ready(ready)) => return self.answer(services, ready).await,
                Some(Outcome::Failed(failure)) => return failed(failure),
                None => {}
            }
            if !told && now.signs > 0 {
                told = true;
                // The task is seen to whether or not the asker is still there.
                let _ = send.send(Opening::Working).await;
            }
            tokio::select! {
                changed = progress.changed() => if changed.is_err() {
                    return stopping();
                },
                () = send.closed() => return unavailable("the requesting peer disconnected"),
            }
        }
    }
}

fn stopping() -> Opening {
    unavailable("the peer is stopping")
}

fn unavailable(why: &str) -> Opening {
    failed(OpenFailure::new(FailureCode::Unavailable, why))
}

/// Sends the piece of a small file ahead of its index, which spares the asker a second connection: unless it has the piece, or names
/// no address as a relay, and so takes nothing that it has not asked for.
async fn send_small(file: &Layer, send: &Feeder, has: u32, relay: Option<&str>) {
    if file.is_small()
        && has == 0
        && relay.is_some()
        && let Some(record) = file.held_chunks().and_then(|chunks| Some(chunks.first()?.encode()))
        && let Some(location) = file.frame(0)
    {
        // An asker that went away needs no piece.
        let _ = send.send(Opening::Staged { number: 0, record, frame: region(location) }).await;
    }
}

/// Read and hashed on the blocking pool: an index may be as large as 128 MiB. A thousand nodes that start one image share it.
async fn index_of(layer: Arc<Layer>) -> Opening {
    struct Shared(Arc<Vec<u8>>);
    impl AsRef<[u8]> for Shared {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    match tokio::task::spawn_blocking(move || layer.shared_index()).await {
        Ok(Ok(sealed)) => Opening::Index(Bytes::from_owner(Shared(sealed))),
        Ok(Err(error)) => failed(OpenFailure::internal(&error)),
        Err(panic) => failed(OpenFailure::internal(&panic)),
    }
}

/// Signing takes as long as the index is.
async fn vouched(services: &Arc<Services>, sealed: Bytes) -> Opening {
    let trust = services.trust.clone();
    match tokio::task::spawn_blocking(move || trust.vouch(sealed)).await {
        Ok(sealed) => Opening::Index(sealed),
        Err(panic) => failed(OpenFailure::internal(&panic)),
    }
}

fn failed(failure: OpenFailure) -> Opening {
    Opening::Failed { code: failure.code, message: failure.message }
}

fn region(location: FrameLocation) -> Region {
    let FrameLocation { file, offset, length, is_compressible } = location;
    Region { file, offset, length, is_compressible }
}

mod line;
mod pass;
#[cfg(test)]
mod tests;
