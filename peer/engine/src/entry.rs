//! Every way in which this peer comes to a layer, behind one `open`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_chassis::DrainGuard;
use d7y_chassis::tasks::{OnEnd, Tasks};
use d7y_identity::Identity;
use d7y_origin::{FileAccess, Origin};
use d7y_peer_core::{Headway, Policy, TaskEvent};
use d7y_proto::scheduler::inventory::State;
use d7y_store::{Layer, Store};
use d7y_types::FailureCode;
use d7y_types::{Content, FileRef, Priority, Role, Sha256Digest};
use tokio::sync::{Semaphore, watch};

use crate::access::Access;
use crate::access::PrivateContent;
use crate::blocklist::Blocklist;
use crate::cluster::Cluster;
use crate::content::ranges::Ranges;
use crate::content::{OriginReads, RecentTasks, is_guarded};
use crate::decoding::Decoding;
use crate::dedup::Dedup;
use crate::failure::OpenFailure;
use crate::fetch::{self, Engaged, FetchContext, FetchLoop, Fetcher, inventory_state};
use crate::follow::Upstream;
use crate::haves::Haves;
use crate::metrics::{Metrics, opened};
use crate::names::Names;
use crate::openings::{Asker, Join, Open, Openings, Outcome, Progress, Reporter};
use crate::pipeline::Workers;
use crate::priorities::Priorities;
use crate::rates::Rates;
use crate::recheck::Rechecker;
use crate::seeds::SeedBook;
use crate::sequential::SequentialReads;
use crate::shown::Shown;
use crate::slots::ReadSlots;
use crate::trust::Trust;

pub struct EngineConfig {
    pub seed: bool,
    /// By the peers of other machines.
    pub reachable: bool,
    pub background: bool,
    pub origin_fallback_after: Duration,
    pub zstd_level: i32,
    pub layer_connections: usize,
    pub private_content: PrivateContent,
    pub proof_lifetime: Duration,
}

impl EngineConfig {
    pub fn policy(&self) -> Policy {
        Policy { patience: self.origin_fallback_after }
    }

    pub fn role(&self) -> Role {
        if self.seed { Role::Seed } else { Role::Node }
    }
}

pub struct Engine {
    pub(crate) config: EngineConfig,
    pub(crate) store: Arc<Store>,
    pub(crate) openings: Openings,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) fetcher: Fetcher,
    pub(crate) origin_reads: OriginReads,
    pub(crate) upstream: Upstream,
    pub(crate) rechecker: Rechecker,
    pub(crate) dedup: Dedup,
    pub(crate) haves: Arc<Haves>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) tasks: Tasks,
    pub(crate) slots: ReadSlots,
    pub(crate) names: Arc<Names>,
    pub(crate) shown: Shown,
    pub(crate) access: Arc<Access>,
    pub(crate) engaged: Arc<Engaged>,
    pub(crate) rates: Arc<Rates>,
    pub(crate) priorities: Priorities,
    pub(crate) blocklist: Blocklist,
    /// The blobs that clients of this node's mirror have requested. Those clients use the registry when the mirror fails.
    pub(crate) mirrored_blobs: RecentTasks,
    pub(crate) sequential_reads: SequentialReads,
}

/// The parts that [`Engine::new`] puts together.
pub struct EngineParts {
    pub config: EngineConfig,
    pub identity: Identity,
    pub store: Arc<Store>,
    pub trust: Arc<Trust>,
    pub origin: Arc<Origin>,
    pub cluster: Arc<Cluster>,
    pub seeds: Arc<SeedBook>,
    pub metrics: Arc<Metrics>,
    pub rates: Arc<Rates>,
    pub tasks: Tasks,
}

impl Engine {
    /// With the loop that fetches single chunks, for a task of its own.
    pub fn new(parts: EngineParts) -> (Arc<Self>, impl Future<Output = ()> + Send) {
        let EngineParts { config, identity, store, trust, origin, cluster, seeds, metrics, rates, tasks } =
            parts;
        let ((haves, engaged), names) = (<(Arc<Haves>, Arc<Engaged>)>::default(), Arc::new(Names::new()));
        let access = Access::new(&origin, &store, &names, config.private_content);
        let ranges = Ranges {
            origin,
            names: names.clone(),
            metrics: metrics.clone(),
            rates: rates.clone(),
            with_metadata: Arc::default(),
        };
        let ((fetcher, inbox), known_seeds) = (fetch::channel(), seeds.subscribe());
        let context = FetchContext {
            download: rates.download.clone(),
            ranges: ranges.clone(),
            workers: Workers::default(),
            policy: config.policy(),
            identity: identity.clone(),
            store: store.clone(),
            metrics: metrics.clone(),
            haves: haves.clone(),
            cluster: cluster.clone(),
            engaged: engaged.clone(),
            role: config.role(),
        };
        let upstream = Upstream {
            identity,
            store: store.clone(),
            trust,
            seeds,
            metrics: metrics.clone(),
            rates: rates.clone(),
            background: config.background,
            decoding: Decoding::default(),
            workers: context.workers.clone(),
            fetcher: fetcher.clone(),
            access: access.clone(),
            wanted_blobs: Arc::default(),
        };
        let rechecker = rechecker(&context, &upstream, &tasks);
        let this = Arc::new(Self {
            origin_reads: origin_reads(&config, ranges, &upstream),
            dedup: Dedup::new(store.clone(), upstream.trust.clone(), config.background),
            config,
            store,
            openings: Openings::default(),
            cluster,
            fetcher,
            upstream,
            rechecker,
            haves,
            metrics,
            tasks,
            slots: ReadSlots::default(),
            names,
            shown: Shown::new(),
            access,
            engaged,
            rates,
            priorities: Priorities::default(),
            blocklist: Blocklist::default(),
            mirrored_blobs: RecentTasks::default(),
            sequential_reads: SequentialReads::default(),
        });
        (this.clone(), this.fetch_loop(context).run(inbox, known_seeds))
    }

    fn fetch_loop(self: Arc<Self>, context: FetchContext) -> FetchLoop {
        let announce = |layer: &Arc<Layer>| self.cluster.announce(layer.digest(), inventory_state(layer));
        self.store.layers().iter().for_each(announce);
        self.verify_stored_replicas();
        FetchLoop::new(context, &self.fetcher.clone(), move |job| self.begin(job))
    }

    /// The layer, unless somebody has deleted its files: the disk may take its time to say so.
    async fn known(&self, digest: Sha256Digest) -> Option<Arc<Layer>> {
        let (known, store) = (self.stored(digest).await?, self.store.clone());
        let looked = known.clone();
        let look = move || store.forget_if_deleted(&looked) || store.forget_if_damaged(&looked);
        let deleted = tokio::task::spawn_blocking(look).await;
        Some(known).filter(|_| !deleted.unwrap_or(false))
    }

    /// True while a file of this priority is not begun. One that is here, or under way, is never shed.
    pub fn sheds(&self, file: &FileRef, priority: Priority) -> bool {
        priority < *self.priorities.least.borrow()
            && !self.store.has(file.task())
            && !self.openings.is_running(file.task())
    }

    /// Opens a file that somebody on this node may read with these headers.
    pub async fn open_file(
        self: &Arc<Self>,
        file: &Content,
        access: FileAccess,
    ) -> Result<Open, OpenFailure> {
        if self.names.note(file, Some(access)) {
            self.forget_expiry(file);
        }
        self.rates.charge(file.task(), file.application());
        self.open(file, Asker::Command).await
    }

    /// A signed URL that is new here may open the file that the last one no longer did.
    fn forget_expiry(&self, content: &Content) {
        if is_guarded(content) {
            self.openings.forget_denial(content.task());
        }
    }

    /// Finds the layer here, joins the work on it, or starts that work.
    pub async fn open(self: &Arc<Self>, content: &Content, asker: Asker) -> Result<Open, OpenFailure> {
        let task = content.task();
        // An image can name any blob, and a client of the mirror any registry.
        let has_to_show = asker == Asker::Peer || content.claims_digest();
        let is_new_name =
            if asker == Asker::Peer { self.names.hear(content) } else { self.names.note(content, None) };
        if is_new_name {
            self.forget_expiry(content);
        }
        if let Some(known) = self.known(task).await {
            if !is_as_named(&known, content) {
                let problem = "the layer's content does not match the diff id in the image's config";
                return Err(OpenFailure::new(FailureCode::Misnamed, problem));
            }
            self.rechecker.start(&known);
            if asker != Asker::Peer {
                if is_new_name {
                    self.fetcher.tell(task, TaskEvent::Renewed).await;
                }
                self.engage(&known).await;
            }
            return Ok(match !has_to_show || self.shown.is_by(&known, content) {
                true => Open::Ready(known),
                false => Open::Following(self.have_it_shown(content, asker)),
            });
        }
        if has_to_show && self.openings.is_read_elsewhere(content) {
            return Ok(Open::Following(self.have_it_shown(content, asker)));
        }
        if asker == Asker::Peer && !self.config.seed {
            let running = self.openings.running(task).map(Open::Following);
            let absent =
                || OpenFailure::new(FailureCode::NotHeld, "this node does not have the layer or file");
            return running.ok_or_else(absent);
        }
        if asker == Asker::Peer && self.tasks.shutdown().has_begun() {
            return Err(OpenFailure::new(FailureCode::Unavailable, "this peer is stopping"));
        }
        match self.openings.join(content, asker)? {
            Join::Follow(progress) => Ok(Open::Following(progress)),
            Join::Lead(progress, reporter) => {
                let (this, content) = (self.clone(), content.clone());
                let stopping = self.tasks.shutdown().stopping();
                self.tasks.spawn("open layer", OnEnd::Expected, async move {
                    // It has some 60 KiB, which would be on the stack several times.
                    stopping.run_until_cancelled(Box::pin(this.lead(content, reporter))).await;
                    Ok::<_, std::convert::Infallible>(())
                });
                Ok(Open::Following(progress))
            }
        }
    }

    async fn lead(self: Arc<Self>, content: Content, reporter: Reporter) {
        let (began, task) = (Instant::now(), content.task());
        // Another opening may have ended since the store was asked.
        let fits = |known: &Arc<Layer>| is_as_named(known, &content) && self.shown.is_by(known, &content);
        if let Some(known) = self.store.layer(task).filter(fits) {
            return self.openings.end(task, &reporter, Outcome::Ready(known));
        }
        // Evicted, perhaps, since the inventory was looked at last. Whoever else opens the layer now must not be sent here:
        // peers that wait for each other read nothing.
        self.cluster.announce(task, State::None);
        self.rates.charge(task, content.application());
        self.make_room_in_quota(&content).await;
        let obtained = tokio::select! {
            obtained = self.obtain(&content, &reporter) => obtained,
            () = reporter.given_up() => {
                Err(OpenFailure::new(FailureCode::Unavailable, "no peer or registry supplied the layer in time, so it is pulled without d7y"))
            }
            () = reporter.deserted() => {
                Err(OpenFailure::new(FailureCode::Unavailable, "the download was cancelled because no client waits for it"))
            }
        };
        let outcome = match obtained {
            Ok(ready) => {
                tracing::info!(layer = %task, chunks = ready.chunk_count(), ms = began.elapsed().as_millis() as u64, "the layer's index is ready, so its data can be read on demand");
                self.cluster.announce(task, inventory_state(&ready));
                self.haves.announce_all(&ready);
                self.engage(&ready).await;
                self.classify_new(&ready, &content);
                if self.config.seed && !content.has_origin() {
                    self.verify_replica(&ready);
                }
                Outcome::Ready(ready)
            }
            Err(failure) => {
                tracing::warn!(layer = %task, code = ?failure.code, error = failure.message, "failed to get a layer or file from other peers or the origin");
                let stays = self.kind_of(&content).keeps_lease(self.config.role(), failure.code);
                let state = if stays { State::None } else { State::Failed };
                self.cluster.announce(task, state);
                self.metrics.opened(opened::FAILED);
                reporter.let_go().await;
                Outcome::Failed(failure)
            }
        };
        self.upstream.tell(task, Headway::Ended).await;
        self.openings.end(task, &reporter, outcome);
    }

    async fn make_room_in_quota(&self, content: &Content) {
        if self.store.quota_of(content.application()).is_none() {
            return;
        }
        let (store, content) = (self.store.clone(), content.clone());
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || store.make_room_in_quota(&content)).await
        {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "failed to evict files to meet an application's quota"
            );
        }
    }

    /// Has the registry by whose name another peer asks for a layer show that it has it. Many who ask cost it one look.
    pub(super) fn have_it_shown(
        self: &Arc<Self>,
        content: &Content,
        asker: Asker,
    ) -> watch::Receiver<Progress> {
        let (progress, reporter) = self.shown.look(content);
        if let Some(reporter) = reporter {
            let (this, content, stopping) = (self.clone(), content.clone(), self.tasks.shutdown().stopping());
            self.tasks.spawn("have a layer shown", OnEnd::Expected, async move {
                let looking = this.look_at_registry(&content, asker, &reporter);
                let ended = || {
                    OpenFailure::new(
                        FailureCode::Unavailable,
                        "the check that the registry has the layer was interrupted",
                    )
                };
                let looked = tokio::select! {
                    looked = stopping.run_until_cancelled(looking) => looked.unwrap_or_else(|| Err(ended())),
                    () = reporter.deserted() => Err(ended()),
                };
                this.shown.end(&content, &reporter, looked.map_or_else(Outcome::Failed, Outcome::Ready));
                Ok::<_, std::convert::Infallible>(())
            });
        }
        progress
    }

    async fn look_at_registry(
        &self,
        content: &Content,
        asker: Asker,
        reporter: &Reporter,
    ) -> Result<Arc<Layer>, OpenFailure> {
        let task = content.task();
        if let Some(progress) = self.openings.running(task) {
            reporter.follow(progress).await;
        }
        let gone = || {
            let problem = "a concurrent download of the same layer from another repository failed; try again";
            OpenFailure { passing: true, ..OpenFailure::new(FailureCode::Unavailable, problem) }
        };
        let known =
            self.known(task).await.filter(|known| content.is_of_kind(known.reference())).ok_or_else(gone)?;
        let reads = self.reads_for(asker);
        let looking = reads.look_at(&known, content, self.shown.choice(content));
        if !reporter.while_working(looking).await? {
            let (store, known) = (self.store.clone(), known.clone());
            if self.config.seed {
                let _ = tokio::task::spawn_blocking(move || store.drop_damaged(&known)).await;
            }
            let problem = "an older d7y version cached this layer, so it cannot be checked against the registry; try again";
            return Err(OpenFailure::new(FailureCode::Unavailable, problem));
        }
        tracing::info!(layer = %task, registry = content.host(), "verified that the image's registry has a layer that was cached from another registry");
        Ok(known)
    }

    /// A registry that only another machine has named leads to nothing that only this one reaches.
    pub(super) fn reads_for(&self, named_by: Asker) -> OriginReads {
        let mut reads = self.origin_reads.clone();
        if named_by == Asker::Peer && self.config.reachable {
            reads.origin = Arc::new(reads.origin.for_strangers());
        }
        reads
    }

    /// Tells the core that a task is about to be read. Waits for nobody but the loop, and may be dropped half-way.
    pub async fn engage(&self, layer: &Arc<Layer>) {
        self.rechecker.start(layer);
        if self.is_whole(layer) || self.engaged.has(layer) {
            return;
        }
        self.dedup.look(layer).await;
        // A task that may only come slowly comes when it is asked for.
        let background = self.config.background && self.rates.portion(layer.digest()).is_none();
        self.fetcher.engage(layer.clone(), background).await;
    }

    /// Holds the end of this peer up for a read of an origin that has begun before: a part of it is of no use to the next
    /// process.
    pub fn under_way(&self) -> Option<DrainGuard> {
        let shutdown = self.tasks.shutdown();
        (!shutdown.has_begun()).then(|| shutdown.drain_guard())
    }

    /// True when the layer is complete in the form that this peer keeps: frames on a seed, readable data on a node.
    pub fn is_whole(&self, layer: &Layer) -> bool {
        let bits = if self.config.seed { layer.shareable() } else { layer.readable() };
        bits.is_full()
    }
}

fn rechecker(context: &FetchContext, upstream: &Upstream, tasks: &Tasks) -> Rechecker {
    Rechecker {
        store: context.store.clone(),
        fetcher: upstream.fetcher.clone(),
        haves: context.haves.clone(),
        cluster: context.cluster.clone(),
        tasks: tasks.clone(),
        background: upstream.background,
        turn: Arc::new(Semaphore::new(1)),
    }
}

fn origin_reads(config: &EngineConfig, ranges: Ranges, upstream: &Upstream) -> OriginReads {
    let Ranges { origin, metrics, rates, .. } = ranges.clone();
    let Upstream { store, trust, workers, .. } = upstream.clone();
    let EngineConfig { zstd_level, layer_connections, .. } = *config;
    OriginReads {
        origin,
        store,
        trust,
        metrics,
        rates,
        ranges,
        workers,
        zstd_level,
        layer_connections,
        devices: !config.seed,
        blob_copy: None,
    }
}

/// True when a task that is here has the kind and the digest that this name for it claims.
fn is_as_named(known: &Layer, content: &Content) -> bool {
    content.accepts(known.content_digest()) && content.is_of_kind(known.reference())
}
