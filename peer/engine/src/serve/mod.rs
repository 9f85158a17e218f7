//! Answers other peers. `peer/transfer` speaks the piece protocol, and calls [`Uploads`] for each request.
//!
//! A request for stored pieces is answered from the store. A request to open content goes to the `Opener`. While that opening runs, the
//! asker gets a place in the `line` of relays, and a `Follower` sends it a file's staged pieces and at last the index.

mod early;
mod follower;
mod line;
mod origin_request;

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_chassis::buffers::Buffer;
use d7y_chassis::quotas::Party;
use d7y_chassis::spans::{About, Spans};
use d7y_peer_core::policy::SLOW_READ;
use d7y_store::StoredTask;
use d7y_transfer::{
    AccessKey, Asker as Client, Channel, Feed, Feeder, FromMemory, Holding, Open, Opening, Provider, Purpose,
    Region, Served, Throttles, Ticket,
};
use d7y_types::{Lane, PackId, TaskId};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::early::EarlyRequest;
use self::follower::{Follower, region};
use self::origin_request::OriginRequest;
use crate::access::Access;
use crate::access::pass::Pass;
use crate::config::EngineParts;
use crate::documents::Documents;
use crate::failure::{declined, failed, internal, stopping};
use crate::fetch::downloader::Downloader;
use crate::index::Opener;
use crate::origin::cold::ColdReads;
use crate::origin::suppliers::Node;
use crate::origin::{OriginReads, is_local};
use crate::progress::{self, Progress};

#[derive(Clone)]
pub struct Uploads {
    parts: EngineParts,
    reads: Arc<OriginReads>,
    spans: Spans,
    access: Arc<Access>,
    opener: Arc<Opener>,
    downloader: Arc<Downloader>,
    documents: Arc<Documents>,
    cold: Arc<ColdReads>,
    /// Tasks for which a background task is already doing what another peer has requested: an origin read, or engaging the layer.
    promised: Arc<Mutex<HashSet<TaskId>>>,
}

impl Uploads {
    pub(crate) fn new(
        reads: &OriginReads,
        parts: &EngineParts,
        spans: Spans,
        opener: &Arc<Opener>,
        documents: Arc<Documents>,
    ) -> Arc<Self> {
        let (access, downloader) = opener.owners();
        Arc::new(Self {
            cold: ColdReads::new(reads, parts),
            parts: parts.clone(),
            reads: Arc::new(reads.clone()),
            spans,
            access,
            opener: opener.clone(),
            downloader,
            documents,
            promised: Arc::default(),
        })
    }

    /// The time during which this seed's uploads waited for its disk.
    pub fn disk_wait(&self) -> Duration {
        self.cold.waited()
    }

    /// Finds a frame again just before it is sent, so that a queue of uploads keeps no discarded piece in memory.
    fn find_later(&self, task: Arc<StoredTask>, number: u32, was_buffered: bool) -> FromMemory {
        let (cold, is_seed) = (self.cold.clone(), self.parts.config.seed);
        FromMemory(Arc::new(move || {
            if let Some(frame) = task.send_unwritten(number, is_seed) {
                return Ok(Some(frame));
            }
            let frame = task.frame(number).ok_or(io::ErrorKind::NotFound)?;
            if was_buffered {
                // The queued region may name another place.
                let mut bytes = Buffer::new(frame.length as usize);
                return frame.read_exact_at(&mut bytes, frame.offset).map(|()| Some(bytes.freeze()));
            }
            if is_seed { cold.read(&task, number, &frame) } else { Ok(None) }
        }))
    }

    /// The layer, when its chunks here are those that the other side means.
    fn known(&self, pack: PackId) -> Option<Arc<StoredTask>> {
        self.reads.store.task(pack.layer).filter(|it| it.pack() == pack && !is_local(it.reference()))
    }

    /// Serves an opening, and returns its last message.
    async fn serve(&self, open: Open, asker: Client, send: &Feeder) -> Opening {
        let (task, closing) = (open.content.task(), self.parts.tasks.shutdown().closing());
        if let Some(grant) = &open.grant {
            self.opener.take_grant(&open.content, grant);
        }
        if open.keep_blob {
            self.opener.keep_blob(&open.content);
        }
        if let Some(manifest) = open.image {
            self.opener.note_image(&open.content, manifest);
        }
        if open.from_blob {
            self.opener.build_from_blob(&open.content);
        }
        let request = OriginRequest { asker: asker.peer_id.clone(), first: open.first_wanted() };
        let pass = Pass::new(&self.access, &open, asker.channel);
        if open.early > 0 {
            let request = EarlyRequest { asker: asker.peer_id, pass, parts: &self.parts, send };
            return self.serve_early(request, &open, &asker.party).await;
        }
        let follower =
            Follower::new(&open, asker.peer_id, pass, send, closing.clone()).on_seed(self.parts.config.seed);
        match (self.opener.open_for_peer(&open.content, &asker.party).await, open.purpose) {
            (Err(failure), _) => failed(failure),
            (Ok(progress::Open::Ready(ready)), Purpose::Index) => {
                follower.give(ready, self.opener.openings().running(task)).await
            }
            (Ok(progress::Open::Ready(ready)), _) => request.answer(&self.downloader, ready).await,
            (Ok(progress::Open::Following(progress)), Purpose::Index) => {
                match line::join(self.downloader.fetcher(), &open, &progress, send).await {
                    Some(relay) => Opening::Elsewhere(relay.to_string()),
                    None => follower.follow(progress).await,
                }
            }
            (Ok(progress::Open::Following(progress)), _) => {
                self.promise(request.clone(), task, progress.clone());
                let answered = request.answer_once_open(&self.downloader, progress, send);
                closing.run_until_cancelled(answered).await.unwrap_or_else(stopping)
            }
        }
    }

    /// Early pieces are only for the followers of an opening that is running.
    async fn serve_early(&self, request: EarlyRequest<'_>, open: &Open, party: &Party) -> Opening {
        let over = || declined("this peer is not downloading the file");
        if !self.opener.openings().is_running(open.content.task()) {
            return over();
        }
        match self.opener.open_for_peer(&open.content, party).await {
            Ok(progress::Open::Following(progress)) => {
                let closing = self.parts.tasks.shutdown().closing();
                closing.run_until_cancelled(request.answer(open, progress)).await.unwrap_or_else(stopping)
            }
            Ok(progress::Open::Ready(_)) => over(),
            Err(failure) => failed(failure),
        }
    }

    /// Answers a request once the task is open, whether or not the asker is still there. All who ask share one task.
    fn promise(&self, request: OriginRequest, task: TaskId, progress: watch::Receiver<Progress>) {
        if !self.promised.lock().insert(task) {
            return;
        }
        let (promised, downloader) = (self.promised.clone(), self.downloader.clone());
        let closing = self.parts.tasks.shutdown().closing();
        self.parts.tasks.detach("back to source once open", async move {
            let outcome = closing.run_until_cancelled(progress::outcome(progress)).await;
            promised.lock().remove(&task);
            if let Some(Ok(ready)) = outcome
                && let Opening::Failed { message, .. } = request.answer(&downloader, ready).await
            {
                tracing::debug!(layer = %task, error = message, "cannot download missing pieces from the origin for another peer");
            }
        });
    }

    /// Signs an index on the blocking pool, because that takes as long as the index is.
    async fn vouched(&self, index_bytes: Bytes) -> Opening {
        let trust = self.parts.trust.clone();
        let signed = tokio::task::spawn_blocking(move || trust.vouch(index_bytes)).await;
        signed.map_err(internal).map_or_else(failed, Opening::Index)
    }
}

impl Provider for Uploads {
    fn open(&self, open: Open, asker: Client) -> Feed {
        let (this, (send, mut receive)) = (self.clone(), Feed::channel());
        receive.rates = self.parts.rates.of_upload(open.content.task(), open.content.application());
        self.parts.tasks.detach("serve an opening", async move {
            if matches!(open.purpose, Purpose::Document | Purpose::KeepDocument) {
                tokio::select! {
                    answer = Box::pin(this.documents.answer(&open)) => drop(send.send(answer).await),
                    () = send.closed() => {}
                }
                return;
            }
            let (task, suppliers) = (open.content.task(), &this.reads.suppliers);
            if open.for_pod {
                this.reads.names.hear_of_pod(&open.content);
            }
            if open.supplies {
                let name = asker.party.name.clone().unwrap_or_else(|| asker.peer_id.clone());
                let node = Node { name, supplier: send.supplier(), samples: Arc::default() };
                suppliers.offer(&open.content, node, open.grant.is_some());
            }
            let last = match this.serve(open, asker, &send).await {
                Opening::Index(index_bytes) => this.vouched(index_bytes).await,
                last => last,
            };
            // An asker that went away needs no answer.
            let _ = send.send(last).await;
            suppliers.withdraw(task, &send.supplier());
        });
        receive
    }

    fn frame(&self, pack: PackId, number: u32) -> Option<Region> {
        let known = self.known(pack)?;
        let frame = known.frame(number)?;
        let may_be_cold = self.parts.config.seed && frame.length > 0 && !known.is_small();
        let memory =
            (may_be_cold || !frame.is_in_file()).then(|| self.find_later(known, number, !frame.is_in_file()));
        Some(Region { memory, ..region(frame) })
    }

    fn holding(&self, pack: PackId) -> Option<Holding> {
        let known = self.known(pack)?;
        self.downloader.recheck(&known);
        // Listening first: what arrives in between is said twice rather than never.
        let haves = self.downloader.arrivals(pack);
        Some(Holding { bits: known.offered(), haves })
    }

    fn wanted(&self, pack: PackId, lane: Lane, chunks: Vec<u32>) {
        if lane == Lane::Demand && self.is_file(pack) {
            return self.cold.reader_waits();
        }
        let Some(known) =
            self.known(pack).filter(|known| known.has_spans() && !self.reads.store.present(known).is_full())
        else {
            return;
        };
        self.downloader.fetcher().want_for_another(known.clone(), lane, chunks);
        // After a restart nobody here has opened it.
        if !self.downloader.is_engaged(&known) && self.promised.lock().insert(pack.layer) {
            let (downloader, promised) = (self.downloader.clone(), self.promised.clone());
            self.parts.tasks.detach("engage a layer for another peer", async move {
                downloader.engage(&known).await;
                promised.lock().remove(&pack.layer);
            });
        }
    }

    fn asks_for_tickets(&self) -> bool {
        self.access.asks_for_tickets()
    }

    fn admits(&self, pack: PackId, ticket: Option<Ticket>, channel: Channel) -> bool {
        if !self.asks_for_tickets() {
            return true;
        }
        let Some(known) = self.known(pack) else { return false };
        let is_right = |ticket| AccessKey(known.table_key()).has_made(ticket, pack.layer, channel);
        let is_admitted = self.access.is_known_public(&known) || ticket.is_some_and(is_right);
        self.parts.metrics.refused_tickets.inc_by((!is_admitted).into());
        is_admitted
    }

    fn is_file(&self, pack: PackId) -> bool {
        self.known(pack).is_some_and(|known| known.reference().is_verbatim())
    }

    fn upload_rates(&self, pack: PackId) -> Throttles {
        let of =
            |known: Arc<StoredTask>| self.parts.rates.of_upload(pack.layer, known.reference().application());
        self.known(pack).map(of).unwrap_or_default()
    }

    fn uploaded(&self, bytes: u64) {
        self.parts.metrics.uploaded_bytes.inc_by(bytes);
    }

    fn served(&self, served: &Served) {
        let Served { caller, asker, pack, began, chunks, missing, bytes } = served;
        let (request_id, layer, ms) = (caller.request, pack.layer, began.elapsed().as_millis() as u64);
        // Quoted in the log: it is what the other side says.
        let asker = asker.as_ref();
        if began.elapsed() >= SLOW_READ {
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
        self.parts.identity.name().to_string()
    }
}
