//! Gets the index of a layer or file. Content with an index is *open*: it can be mounted or read, and `fetch` gets its chunks.
//!
//! [`Opener::open`] finds the index in the store, joins the opening that is running, or leads a new one. `openings` is the table of
//! running openings. The leader carries out the core's orders (`obtain`): it follows a parent (`follow`) or reads the origin.
//!
//! A node that does not trust another peer's index builds its own from the layer's blob (`shared_blob`, `inherited`). It reads that blob
//! as a file of the cluster, which is the one place where this group uses `read`. `blob_copy` keeps the blob for such readers.
//! `import` and `local_blob` open content from a file on this host. `unshared` lists the repositories that a seed has failed to share.

mod blob_copy;
mod early;
mod follow;
mod import;
mod inherited;
mod local_blob;
mod obtain;
mod openings;
mod shared_blob;
pub mod unshared;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use d7y_chassis::quotas::Party;
use d7y_origin::FileAccess;
use d7y_peer_core::policy::REUSE_CONNECTION_FOR;
use d7y_peer_core::{Headway, Kind, Signs, TaskEvent};
use d7y_proto::scheduler::inventory::State;
use d7y_store::{Store, StoredTask};
use d7y_transfer::OpenPool;
use d7y_types::{Content, FailureCode, Sha256Digest, TaskId};

use self::follow::Upstream;
use self::openings::{Join, Openings};
use self::unshared::Unshared;
use crate::access::Access;
use crate::config::EngineParts;
use crate::failure::{OpenFailure, passing, unavailable};
use crate::fetch::downloader::Downloader;
use crate::metrics::opened;
use crate::origin::names::Asker;
use crate::origin::{IsAlive, OriginReads, RecentTasks, blob_of, is_guarded, is_local};
use crate::progress::reporter::Reporter;
use crate::progress::{Open, Outcome, RunningOpening, Supply};
use crate::stored;

pub struct Opener {
    parts: EngineParts,
    store: Arc<Store>,
    access: Arc<Access>,
    downloader: Arc<Downloader>,
    origin_reads: OriginReads,
    upstream: Upstream,
    openings: Openings,
    /// The blobs that clients of this node's mirror have requested. Those clients use the registry when the mirror fails.
    mirrored_blobs: Arc<RecentTasks>,
    /// The layers whose `Progress::had_one_connection` was set.
    had_one_connection: RecentTasks,
    has_runtime_wanted_blob: AtomicBool,
    unshared: Unshared,
}

impl Opener {
    pub(crate) fn new(
        parts: &EngineParts,
        reads: &OriginReads,
        access: &Arc<Access>,
        downloader: &Arc<Downloader>,
    ) -> Arc<Self> {
        let upstream = Upstream {
            parts: parts.clone(),
            pool: OpenPool::new(parts.identity.clone(), REUSE_CONNECTION_FOR),
            downloader: downloader.clone(),
            access: access.clone(),
            reads: reads.clone(),
            wanted_blobs: RecentTasks::default(),
            built_from_blobs: RecentTasks::default(),
            images: Default::default(),
        };
        let this = Arc::new(Self {
            parts: parts.clone(),
            store: reads.store.clone(),
            access: access.clone(),
            downloader: downloader.clone(),
            origin_reads: reads.clone(),
            upstream,
            openings: Openings::default(),
            mirrored_blobs: Arc::default(),
            had_one_connection: RecentTasks::default(),
            has_runtime_wanted_blob: AtomicBool::new(false),
            unshared: Unshared::default(),
        });
        this.verify_stored_replicas();
        this
    }

    /// Opens a layer for this node's snapshotter, and waits for its index.
    pub async fn open_layer(self: &Arc<Self>, layer: &Content) -> Result<Arc<StoredTask>, OpenFailure> {
        loop {
            match self.open(layer, Asker::Local).await?.ready().await {
                Ok(ready) if layer.accepts(ready.content_digest()) => return Ok(ready),
                // It was opened for another image, whose config has another diff ID.
                Ok(_) => {}
                // The opening was already running, for another registry.
                Err(_) if self.openings.failed_elsewhere(layer) => {}
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Opens content for another peer. A host that has begun its share of openings still gets what is here or on its way.
    pub(crate) async fn open_for_peer(
        self: &Arc<Self>,
        content: &Content,
        party: &Party,
    ) -> Result<Open, OpenFailure> {
        // It would need no ticket, and count as the place of the blob that it resembles.
        if !content.is_blob() && !content.repository().is_empty() {
            return Err(OpenFailure::new(FailureCode::NotFound, "the request does not name a valid blob"));
        }
        // On this code the asker reads the origin itself.
        if is_local(content) {
            return Err(OpenFailure::new(FailureCode::Unauthorized, "this file is not shared between peers"));
        }
        let (task, share) = (content.task(), self.openings.share_of(party));
        if share.is_none() && !self.is_here_or_coming(task) {
            let problem = "this peer is already opening too many layers for the requesting host; try again";
            return Err(unavailable(problem));
        }
        let opened = self.open(content, Asker::Peer).await?;
        if let Some(share) = share {
            self.openings.charge(task, share);
        }
        Ok(opened)
    }

    /// Opens a file that somebody on this node may read with these headers.
    pub(crate) async fn open_file(
        self: &Arc<Self>,
        file: &Content,
        access: FileAccess,
    ) -> Result<Open, OpenFailure> {
        if self.origin_reads.names.note(file, Some(access)) {
            self.forget_expiry(file);
            // A refusal of an earlier URL or login says nothing about this one.
            if self.store.peek(file.task()).is_some_and(|known| !known.readable().is_full()) {
                self.downloader.fetcher().tell(file.task(), TaskEvent::Renewed).await;
            }
        }
        self.parts.rates.charge(file.task(), file.application());
        self.open(file, Asker::Command).await
    }

    /// True if this peer has recently waited for a layer whose one connection to its registry was the limit.
    pub fn had_one_connection(&self, layer: TaskId) -> bool {
        self.had_one_connection.has(layer)
    }

    /// A signed URL that is new here may open the file that the last one no longer did.
    fn forget_expiry(&self, content: &Content) {
        if is_guarded(content) {
            self.openings.forget_denial(content.task());
        }
    }

    /// Notes the image for which a layer is about to be opened, so that its download waits for no other image's.
    pub fn note_image(&self, layer: &Content, manifest: Sha256Digest) {
        self.upstream.images.lock().put(layer.task(), manifest);
    }

    /// Finds the layer here, joins the work on it, or starts that work.
    pub async fn open(self: &Arc<Self>, content: &Content, asker: Asker) -> Result<Open, OpenFailure> {
        let task = content.task();
        // An image can name any blob, and a client of the mirror any registry.
        let has_to_show = asker == Asker::Peer || content.claims_digest();
        let names = &self.origin_reads.names;
        let is_new_name = if asker == Asker::Peer { names.hear(content) } else { names.note(content, None) };
        if is_new_name {
            self.forget_expiry(content);
        }
        let check =
            || Open::Following(self.access.check_registry(content, asker, self.openings.running(task)));
        if let Some(known) = stored::load_intact(&self.store, task).await {
            if !is_as_named(&known, content) {
                let problem = "the layer's content does not match the diff id in the image's config";
                return Err(OpenFailure::new(FailureCode::Misnamed, problem));
            }
            self.downloader.recheck(&known);
            if asker != Asker::Peer {
                if is_new_name {
                    self.access.classify_cached(&known, content);
                    self.downloader.fetcher().tell(task, TaskEvent::Renewed).await;
                }
                self.downloader.engage(&known).await;
            }
            let is_shown = !has_to_show || self.access.is_at_registry(&known, content);
            return Ok(if is_shown { Open::Ready(known) } else { check() });
        }
        if has_to_show && self.openings.is_read_elsewhere(content) {
            return Ok(check());
        }
        if asker == Asker::Peer && !self.parts.config.seed {
            let running = self.openings.running(task).map(Open::Following);
            let absent =
                || OpenFailure::new(FailureCode::NotHeld, "this node does not have the layer or file");
            return running.ok_or_else(absent);
        }
        if asker == Asker::Peer && self.parts.tasks.shutdown().has_begun() {
            return Err(unavailable("this peer is stopping"));
        }
        match self.openings.join(content, asker)? {
            Join::Follow(progress) => Ok(Open::Following(progress)),
            Join::Lead(progress, reporter) => {
                let (this, content) = (self.clone(), content.clone());
                // It has some 60 KiB, which would be on the stack several times.
                let leading = async move { Box::pin(this.lead(content, reporter)).await };
                self.parts.tasks.background("open layer", leading);
                Ok(Open::Following(progress))
            }
        }
    }

    async fn lead(self: Arc<Self>, content: Content, reporter: Reporter) {
        let (began, task) = (Instant::now(), content.task());
        // Another opening may have ended since the store was asked.
        let fits = |known: &Arc<StoredTask>| {
            is_as_named(known, &content) && self.access.is_at_registry(known, &content)
        };
        if let Some(known) = self.store.task(task).filter(fits) {
            return self.openings.end(task, &reporter, Outcome::Ready(known));
        }
        // Evicted, perhaps, since the inventory was looked at last. Whoever else opens the layer now must not be sent here:
        // peers that wait for each other read nothing.
        self.parts.cluster.announce(task, State::None);
        self.parts.rates.charge(task, content.application());
        self.make_room_in_quota(&content).await;
        let mut is_cancelled = false;
        let obtained = tokio::select! {
            obtained = self.obtain(&content, &reporter) => obtained,
            () = reporter.given_up.cancelled() => {
                Err(unavailable("no peer or registry supplied the layer in time, so it is pulled without d7y"))
            }
            () = reporter.deserted() => {
                is_cancelled = true;
                Err(passing("the download was cancelled because no client waits for it"))
            }
        };
        let outcome = match obtained {
            Ok(ready) => {
                tracing::info!(layer = %task, chunks = ready.chunk_count(), ms = began.elapsed().as_millis() as u64, "the layer's index is ready, so its data can be read on demand");
                self.count_plain_pull(&content);
                if reporter.current().had_one_connection {
                    self.had_one_connection.add(task);
                }
                self.downloader.announce(&ready);
                self.downloader.engage(&ready).await;
                self.downloader.refill_after_discards(&ready);
                self.access.note_arrival(&ready, &content).await;
                self.access.classify_new(&ready, &content);
                if self.parts.config.seed && !content.has_origin() {
                    self.verify_replica(&ready);
                }
                Outcome::Ready(ready)
            }
            Err(failure) => {
                let kind = self.kind_of(&content);
                // Seeds usually have no login. If the node has no access either, it logs the warning.
                if self.parts.config.seed && failure.code == FailureCode::Unauthorized && kind == Kind::Layer
                {
                    tracing::info!(layer = %task, error = failure.message, "this seed has no access to a layer; no action is needed if the node that pulls it has access");
                } else {
                    tracing::warn!(layer = %task, code = ?failure.code, error = failure.message, "failed to get a layer or file from other peers or the origin");
                }
                let stays = kind.keeps_lease(self.parts.config.role(), failure.code);
                let state = if stays { State::None } else { State::Failed };
                self.parts.cluster.announce(task, state);
                self.parts.metrics.opened(opened::FAILED);
                reporter.let_go().await;
                Outcome::Failed(failure)
            }
        };
        self.upstream.tell(task, Headway::Ended).await;
        match is_cancelled {
            true => self.openings.cancel(task, &reporter, outcome),
            false => self.openings.end(task, &reporter, outcome),
        }
    }

    /// Counts content that a node has opened, and did not have before.
    fn count_plain_pull(&self, content: &Content) {
        let is_new = |blob| self.parts.metrics.tally.is_new_pull(blob, content.task());
        if !self.parts.config.seed
            && content.has_origin()
            && blob_of(content).is_none_or(|blob| is_new(blob.digest))
        {
            self.parts.metrics.plain_pull_bytes.inc_by(content.bytes().unwrap_or(0));
        }
    }

    async fn make_room_in_quota(&self, content: &Content) {
        if self.store.budget().quota_of(content.application()).is_none() {
            return;
        }
        let (store, content) = (self.store.clone(), content.clone());
        if let Err(failure) = stored::on_disk(move || store.budget().make_room_in_quota(&content)).await {
            tracing::warn!(error = failure.message, "failed to evict files to meet an application's quota");
        }
    }
}

/// The state of the openings.
impl Opener {
    /// Waits at most `within` to learn whether a source supplies the content.
    pub async fn supply(&self, content: &Content, within: Duration) -> Supply {
        self.openings.supply(content, within).await
    }

    /// True while the failure of the task's last opening stands, if that failure is for good.
    pub fn is_lost(&self, task: TaskId) -> bool {
        let refusals = self.openings.running(task).map_or(0, |progress| progress.borrow().refused.0);
        let has_seeds = !self.parts.seeds.of(task).is_empty();
        self.openings.failure(task).is_some_and(|failure| Signs::is_lost(failure.code, refusals, has_seeds))
    }

    pub(crate) fn openings(&self) -> &Openings {
        &self.openings
    }

    /// The downloads whose index is not in the store yet.
    pub fn downloads(&self) -> Vec<RunningOpening> {
        self.openings.downloads()
    }

    pub(crate) fn is_here_or_coming(&self, task: TaskId) -> bool {
        self.openings.is_running(task) || self.store.has(task)
    }

    /// Takes the token that another peer lends, and forgets a denial that it may end.
    pub(crate) fn take_grant(&self, content: &Content, grant: &d7y_transfer::Grant) {
        if self.access.take_grant(content, grant) {
            self.openings.forget_denial(content.task());
        }
    }

    pub fn unshared(&self) -> &Unshared {
        &self.unshared
    }

    pub(crate) fn mirrored_blobs(&self) -> &Arc<RecentTasks> {
        &self.mirrored_blobs
    }

    /// Asks the task's seeds in turn to open it, until `replicas` of them have.
    pub(crate) async fn open_on_seeds(&self, content: &Content, mut replicas: u8) {
        for seed in self.parts.seeds.of(content.task()) {
            if replicas > 0 && self.upstream.have_opened(&seed.address, content).await {
                replicas -= 1;
            }
        }
    }

    /// The owners below this one, for the groups above it.
    pub(crate) fn owners(&self) -> (Arc<Access>, Arc<Downloader>) {
        (self.access.clone(), self.downloader.clone())
    }

    /// Signs of life of a task: the reader of its origin may serve others first but reports work; once the table is here, any piece counts.
    pub(crate) fn signs_of(self: &Arc<Self>, task: TaskId) -> IsAlive {
        let (this, mut seen) = (self.clone(), (0, 0));
        Box::new(move || {
            let running = this.openings.running(task);
            let fetched = this.store.task(task).map_or(0, |task| task.progress());
            let now = running.map_or((0, fetched), |progress| {
                let progress = progress.borrow();
                (progress.signs, progress.staged_chunks)
            });
            std::mem::replace(&mut seen, now) != now
        })
    }
}

/// True when a task that is here has the kind and the digest that this name for it claims.
fn is_as_named(known: &StoredTask, content: &Content) -> bool {
    content.accepts(known.content_digest()) && content.is_of_kind(known.reference())
}
