//! Whole layers on this peer's disk because the scheduler says so, before anybody reads them.
//!
//! One task takes the scheduler's orders; each job has a task of its own, which opens every layer as a reader would and
//! wants what is missing in the preheat lane. How far it is goes to the scheduler, now and then and at the end. An
//! order for a job that is under way is a question how far it is. Only pins are remembered over a restart: the scheduler
//! gives its orders again, and what is on disk by then is done.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::tasks::{OnEnd, Tasks};
use d7y_origin::{PullToken, TreeProtocol};
use d7y_peer_core::policy::{PREHEAT_ROUNDS, ROOM_COMES};
use d7y_peer_core::{Attempts, Lack, Login, Standstill, TaskEvent, is_preheat_over};
use d7y_proto::scheduler::{LayerProgress, Preheat, PreheatState, PullGrant};
use d7y_store::{Layer, NoSpace, Reservation, Shortage, Store, StoreError};
use d7y_types::{Content, FailureCode, Moment, Sha256Digest};
use futures_util::stream::{self, StreamExt};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::{listings, pins};
use crate::cluster::Order;
use crate::config::Role;
use crate::services::Services;
use d7y_peer_engine::Asker;
use d7y_peer_engine::clock;
use d7y_peer_engine::failure::{OpenFailure, chain};
use d7y_peer_engine::fetch::dedup::Urgency;
use d7y_peer_engine::progress::{Open, Outcome, Progress};

/// Jobs at once; the scheduler has as many for the whole cluster.
const MAX_JOBS: usize = 1024;
/// Layers of one job under way at once; the origin has a limit of its own.
const LAYERS_AT_ONCE: usize = 4;
/// The shortest interval between progress reports.
const TELL_EVERY: Duration = Duration::from_millis(300);
/// The interval between checks of a layer of which nothing arrives.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The interval between checks for preheats that ended while there was no session.
const ENDED_EVERY: Duration = Duration::from_secs(10);
const NO_ROOM: &str =
    "this peer's store is too small to hold all layers at once; raise store.limit, or preheat fewer images";
const NOT_HTTP: &str = "file://, hdfs:// and ftp:// are not preheated; run `d7y get` on a node";

/// The runner of this peer's preheat jobs.
pub struct Preheater {
    role: Role,
    services: Arc<Services>,
    store: Arc<Store>,
    tasks: Tasks,
    jobs: Mutex<HashMap<String, Arc<Job>>>,
}

/// A job under way.
struct Job {
    name: Arc<str>,
    login: Login,
    tasks: Vec<Sha256Digest>,
    /// In seconds since 1970, or 0 for no pin.
    pin_until: u64,
    cancelled: CancellationToken,
    /// The time at which it was last ordered.
    ordered: Mutex<Moment>,
    /// The time since which a scheduler could have ordered it again, after the loss of the session that had ordered it.
    orphaned: Mutex<Moment>,
    /// The progress last reported for each layer.
    told: Mutex<Vec<LayerProgress>>,
}

/// The reason why a layer is not here yet.
struct Missing {
    lack: Lack,
    why: String,
}

impl Missing {
    fn yet(why: impl Into<String>) -> Self {
        Self { lack: Lack::Passing, why: why.into() }
    }
}

impl Preheater {
    pub fn new(role: Role, services: &Arc<Services>, store: &Arc<Store>) -> Self {
        let services = services.clone();
        Self { role, tasks: services.tasks.clone(), services, store: store.clone(), jobs: Mutex::default() }
    }

    /// Takes orders for as long as the peer runs.
    pub async fn run(self: Arc<Self>, mut orders: mpsc::Receiver<Order>) {
        loop {
            match tokio::time::timeout(ENDED_EVERY, orders.recv()).await {
                Ok(Some(Order::Grant(grant))) => self.take(grant),
                Ok(Some(Order::Preheat(order))) => self.begin(order),
                Ok(Some(Order::End(end))) => self.end(|job| *job.name == *end.job),
                Ok(Some(Order::Anew(jobs))) => self.orphan(&jobs),
                Ok(None) => break,
                Err(_) => {}
            }
            self.end(|job| is_preheat_over(*job.ordered.lock(), *job.orphaned.lock(), clock::now()));
        }
        // Without a scheduler nobody orders anything.
        std::future::pending().await
    }

    fn orphan(&self, names: &[String]) {
        let jobs = self.jobs.lock();
        names.iter().filter_map(|name| jobs.get(name)).for_each(|job| *job.orphaned.lock() = clock::now());
    }

    fn end(&self, is_over: impl Fn(&Job) -> bool) {
        self.jobs.lock().extract_if(|_, job| is_over(job)).for_each(|(_, job)| job.cancelled.cancel());
    }

    fn take(&self, grant: PullGrant) {
        let life = Duration::from_millis(u64::from(grant.lives_ms));
        let Some(token) = PullToken::new(&grant.authorization, life) else {
            tracing::warn!(registry = grant.registry, "ignoring a malformed registry token for a preheat");
            return;
        };
        self.services.origin.grant(&grant.registry, &grant.repository, token);
    }

    fn begin(self: &Arc<Self>, order: Preheat) {
        let parsed =
            order.layers.into_iter().map(|layer| d7y_proto::layer_from_wire(layer).map(Content::of_entry));
        let parsed = parsed
            .chain(order.files.into_iter().map(|file| d7y_proto::file_from_wire(file).map(Content::from)))
            .collect();
        let Ok(layers): Result<Vec<Content>, _> = parsed else {
            tracing::warn!(job = order.job, "ignoring a preheat request with a malformed layer");
            return;
        };
        let mut jobs = self.jobs.lock();
        if let Some(job) = jobs.get(&order.job) {
            *job.ordered.lock() = clock::now();
            return job.tell_again(&self.services);
        }
        if jobs.len() >= MAX_JOBS {
            tracing::warn!(job = order.job, "too many preheats are in progress; the scheduler will retry");
            return;
        }
        let told = (0..).zip(&layers).map(|(layer, _)| progress(layer, PreheatState::Fetching)).collect();
        let (name, cancelled) = (Arc::from(order.job.as_str()), CancellationToken::new());
        let login = if order.granted { Login::Renewed } else { Login::Own };
        let (ordered, orphaned, told) =
            (Mutex::new(clock::now()), Mutex::new(Moment::START), Mutex::new(told));
        let tasks = layers.iter().map(Content::task).collect();
        let job = Arc::new(Job {
            name,
            login,
            tasks,
            pin_until: order.pin_until,
            cancelled: cancelled.clone(),
            ordered,
            orphaned,
            told,
        });
        jobs.insert(order.job, job.clone());
        self.protect(&jobs);
        drop(jobs);
        tracing::info!(job = &*job.name, layers = layers.len(), "preheating");
        // Who waits for an index alone has nothing new to tell until then.
        job.tell_again(&self.services);
        let (this, stopping) = (self.clone(), self.tasks.shutdown().stopping());
        self.tasks.spawn("preheat", OnEnd::Expected, async move {
            let all = this.fetch_all(&job, layers);
            tokio::select! {
                () = all => {}
                () = cancelled.cancelled() => {}
                () = stopping.cancelled() => {}
            }
            let mut jobs = this.jobs.lock();
            jobs.remove(&*job.name);
            this.protect(&jobs);
            Ok::<_, Infallible>(())
        });
    }

    /// Keeps one layer of a job from evicting the next while the cache has older tasks.
    fn protect(&self, jobs: &HashMap<String, Arc<Job>>) {
        self.store.budget().set_preheated(jobs.values().flat_map(|job| job.tasks.iter().copied()));
    }

    /// A layer is done when all are: one that is fetched may evict one that was.
    async fn fetch_all(&self, job: &Job, layers: Vec<Content>) {
        let teller = |number| Teller { job, number, services: &self.services };
        let sizes = layers.iter().map(|layer| match self.role {
            Role::Seed => layer.bytes().unwrap_or(0),
            Role::Node => self.store.least_bytes(layer),
        });
        let bytes = sizes.fold(0, u64::saturating_add);
        let refusal = pins::refusal(&self.store, &layers, &job.tasks, bytes).await;
        let listings = listings::fetch(&self.services, &layers).await;
        let (mut wanted, refused): (Vec<(u32, Content)>, Vec<_>) =
            (0..).zip(layers).partition(|(_, layer)| refusal.is_none() || self.is_here(layer));
        for (number, _) in refused {
            teller(number).tell(PreheatState::Failed, 0, 0, refusal.as_deref().unwrap_or_default());
        }
        let mut fetched: HashMap<u32, (Content, u64)> = HashMap::new();
        for _ in 0..PREHEAT_ROUNDS {
            let fetches = stream::iter(wanted).map(|(number, layer)| async move {
                let total = self.fetch(&layer, &teller(number)).await;
                (number, layer, total)
            });
            let mut fetches = fetches.buffer_unordered(LAYERS_AT_ONCE);
            while let Some((number, layer, total)) = fetches.next().await {
                match total {
                    Some(total) => drop(fetched.insert(number, (layer, total))),
                    None => drop(fetched.remove(&number)),
                }
            }
            let evicted = fetched.iter().filter(|(_, (layer, _))| !self.is_here(layer));
            wanted = evicted.map(|(number, (layer, _))| (*number, layer.clone())).collect();
            if wanted.is_empty() {
                break;
            }
            // Perhaps what no container uses can go: who keeps it mounted hears of it, and has a moment.
            self.store.budget().lacks_room();
            tokio::time::sleep(ROOM_COMES).await;
        }
        let pinned = match job.pin_until > 0 && !fetched.is_empty() {
            true => pins::set(&self.store, &[&job.tasks[..], &listings].concat(), job.pin_until)
                .await
                .map(|()| true),
            false => Ok(false),
        };
        for (number, (layer, total)) in fetched {
            match self.is_here(&layer) {
                true => teller(number).report(LayerProgress {
                    bytes_done: total,
                    bytes_total: total,
                    pinned: pinned == Ok(true),
                    error: pinned.clone().err().unwrap_or_default(),
                    ..progress(number, PreheatState::Done)
                }),
                false => teller(number).tell(PreheatState::Failed, 0, total, NO_ROOM),
            }
        }
    }

    fn is_here(&self, layer: &Content) -> bool {
        match self.store.layer(layer.task()) {
            Some(layer) => (0..layer.chunk_count()).all(|number| self.has(&layer, number)),
            None => self.store.is_in_segment(layer.task()),
        }
    }

    /// Until the layer is here: how many bytes that are; nothing when it never will be.
    async fn fetch(&self, layer: &Content, teller: &Teller<'_>) -> Option<u64> {
        // It would be read with this peer's own rights, for somebody who is not on its machine.
        if layer.url().and_then(TreeProtocol::of).is_some() {
            teller.tell(PreheatState::Failed, 0, 0, NOT_HTTP);
            return None;
        }
        let mut attempts = Attempts::new(teller.job.login);
        self.services.engine.downloader.tell(layer.task(), TaskEvent::Renewed).await;
        loop {
            let Missing { lack, why } = match self.attempt(layer, teller).await {
                Ok(total) => return Some(total),
                Err(missing) => missing,
            };
            let Some(pause) = attempts.next(lack, clock::now()) else {
                teller.tell(PreheatState::Failed, 0, 0, &why);
                return None;
            };
            tracing::debug!(layer = %layer.task(), why, "a layer that is to be preheated is not available yet");
            let (done, total) = teller.bytes();
            teller.tell(PreheatState::Fetching, done, total, &why);
            tokio::time::sleep(pause).await;
        }
    }

    /// Opens the layer and waits for all of it; returns how many bytes that are.
    async fn attempt(&self, layer: &Content, teller: &Teller<'_>) -> Result<u64, Missing> {
        self.services.engine.access.blocklist().admit(layer)?;
        let Some(_reservation) = self.reserve(layer).await else {
            return Err(Missing { lack: Lack::Lasting, why: StoreError::Full(Shortage::Floor).to_string() });
        };
        self.services.engine.completer.note_preheat(layer.task());
        self.services.engine.opener.expect_blob(layer);
        let ready =
            match self.services.engine.opener.open(layer, Asker::Local).await.map_err(Missing::from)? {
                Open::Ready(ready) => ready,
                Open::Following(progress) => follow(progress, teller).await?,
            };
        // While the job's token lasts: the node may have no login of its own.
        if self.role == Role::Node
            && let Err(failure) = self.services.engine.access.admit_layer(&ready, layer).await
        {
            tracing::warn!(layer = %layer.task(), error = failure.message, "failed to confirm that this node may read a preheated layer from its image's repository");
        }
        self.complete(&ready, teller).await
    }

    /// Reserves space above the floor before a layer is opened, because a node that reads a layer from its registry stores all of it.
    async fn reserve(&self, content: &Content) -> Option<Reservation> {
        let (task, least) = (content.task(), self.store.least_bytes(content));
        while content.bytes().is_some() && !self.store.has(task) {
            let store = self.store.clone();
            match tokio::task::spawn_blocking(move || store.budget().reserve_above_floor(task, least)).await {
                Ok(Err(NoSpace::Reserved)) => tokio::time::sleep(LOOK_EVERY).await,
                reserved => return reserved.ok()?.ok(),
            }
        }
        Some(Reservation::default())
    }

    /// Wants what is missing, and waits for it.
    async fn complete(&self, layer: &Arc<Layer>, teller: &Teller<'_>) -> Result<u64, Missing> {
        let mut arrivals = self.services.engine.downloader.arrivals(layer.pack());
        // A seed uploads borrowed chunks already, and their copy would slow the starts that follow the preheat.
        // A pin protects only the layer's own chunks.
        if teller.job.pin_until > 0 || layer.borrowed_chunks() == 0 || !self.missing(layer).is_empty() {
            self.recover(layer).await;
            self.services.engine.downloader.dedup().look_and_take(layer, Urgency::Now).await;
        }
        self.services.engine.downloader.complete(layer.clone(), self.missing(layer)).await;
        let patience = self.services.origin_fallback_after;
        let full_before = self.services.metrics.store_full.get();
        let asked = clock::now();
        let mut stands = Standstill::new(0, asked);
        loop {
            let (done, total) = self.bytes(layer)?;
            teller.tell(PreheatState::Fetching, done, total, "");
            // What is being fetched is in use: others are evicted first.
            let held = self.store.layer(layer.digest());
            if !held.is_some_and(|held| Arc::ptr_eq(&held, layer)) {
                return Err(Missing::yet("the layer was evicted from this peer's store"));
            }
            if done == total {
                return Ok(total);
            }
            let failure = self.services.engine.downloader.origin_failure(layer.digest(), asked).await;
            if let Some(failure) = failure.clone().filter(|failure| failure.code != FailureCode::Changed) {
                return Err(failure.into());
            }
            match stands.note(done, clock::now()) {
                Duration::ZERO => {}
                lasts if lasts >= patience => return Err(self.stalled(full_before, failure)),
                // What a reader wanted besides and gave up waiting for stands behind all else by now.
                _ => self.services.engine.downloader.complete(layer.clone(), self.missing(layer)).await,
            }
            self.services.engine.downloader.tell(layer.digest(), TaskEvent::Awaited(asked)).await;
            // Whatever arrives, a look now and then is enough.
            let _ = tokio::time::timeout(patience.min(LOOK_EVERY), arrivals.next(usize::MAX)).await;
            tokio::time::sleep(TELL_EVERY).await;
            arrivals = self.services.engine.downloader.arrivals(layer.pack());
        }
    }

    /// Nothing has come for long: the disk does not take it, or nobody has it any more. Whoever reads the origin again has
    /// not come to it yet, or has found other chunks there: then only who held the layer could help, and nobody has come back.
    fn stalled(&self, full_before: u64, failure: Option<OpenFailure>) -> Missing {
        let why = match failure {
            _ if self.services.metrics.store_full.get() > full_before => {
                match self.store.budget().last_shortage() {
                    Shortage::Limit => NO_ROOM.to_owned(),
                    shortage => StoreError::Full(shortage).to_string(),
                }
            }
            Some(failure) => failure.message,
            None => return Missing::yet("no peer supplies the rest of the layer or file"),
        };
        Missing { lack: Lack::Lasting, why }
    }

    /// Recovers chunks that are here as frames, or from an earlier boot: they need no network.
    async fn recover(&self, layer: &Arc<Layer>) {
        let (role, layer, store) = (self.role, layer.clone(), self.store.clone());
        let recover = move || {
            let here = (0..layer.chunk_count()).filter(|number| layer.may_be_here(*number));
            for number in here {
                // What cannot be recovered is fetched like all else.
                match role {
                    Role::Seed => drop(
                        layer.recheck().chunk(number).and_then(|()| store.take_duplicate(&layer, number)),
                    ),
                    Role::Node if layer.readable().get(number) => {}
                    Role::Node => drop(store.recover(&layer, number)),
                }
            }
        };
        let _ = tokio::task::spawn_blocking(recover).await;
    }

    fn missing(&self, layer: &Layer) -> Vec<u32> {
        (0..layer.chunk_count()).filter(|number| !self.has(layer, *number)).collect()
    }

    /// Seeds pass frames on; nodes mount what is unpacked.
    fn has(&self, layer: &Layer, number: u32) -> bool {
        match self.role {
            Role::Seed => layer.frame(number).is_some() || layer.shareable().get(number),
            Role::Node => layer.readable().get(number),
        }
    }

    /// Of the layer as it is transferred: what is here, and all.
    fn bytes(&self, layer: &Layer) -> Result<(u64, u64), Missing> {
        let chunks = layer.chunks().map_err(|error| Missing::yet(chain(&error)))?;
        let sizes = (0u32..).zip(&*chunks).map(|(number, chunk)| {
            let bytes = u64::from(chunk.frame_bytes);
            (if self.has(layer, number) { bytes } else { 0 }, bytes)
        });
        Ok(sizes.fold((0, 0), |(done, total), (here, bytes)| (done + here, total + bytes)))
    }
}

/// Tells how far an opening is until its layer is here.
async fn follow(mut progress: watch::Receiver<Progress>, teller: &Teller<'_>) -> Result<Arc<Layer>, Missing> {
    loop {
        let now = progress.borrow_and_update().clone();
        match now.outcome {
            Some(Outcome::Ready(ready)) => return Ok(ready),
            Some(Outcome::Failed(failure)) => return Err(failure.into()),
            None => {}
        }
        teller.tell(PreheatState::Fetching, now.staged_bytes(), 0, "");
        if progress.changed().await.is_err() {
            return Err(Missing::yet("the peer is stopping"));
        }
        // An ending is never waited out: it is looked at first.
        if progress.borrow().outcome.is_none() {
            let ended = progress.wait_for(|progress| progress.outcome.is_some());
            let _ = tokio::time::timeout(TELL_EVERY, ended).await;
        }
    }
}

/// Says how far one layer of a job is.
struct Teller<'a> {
    job: &'a Job,
    number: u32,
    services: &'a Services,
}

impl Teller<'_> {
    fn tell(&self, state: PreheatState, bytes_done: u64, bytes_total: u64, error: &str) {
        let error = error.to_owned();
        self.report(LayerProgress { bytes_done, bytes_total, error, ..progress(self.number, state) });
    }

    fn report(&self, now: LayerProgress) {
        let mut told = self.job.told.lock();
        let Some(before) = told.get_mut(self.number as usize).filter(|before| **before != now) else {
            return;
        };
        *before = now.clone();
        drop(told);
        self.job.say(self.services, now);
    }

    fn bytes(&self) -> (u64, u64) {
        let told = self.job.told.lock();
        told.get(self.number as usize).map_or((0, 0), |told| (told.bytes_done, told.bytes_total))
    }
}

impl Job {
    fn tell_again(&self, services: &Services) {
        let told = self.told.lock().clone();
        told.into_iter().for_each(|progress| self.say(services, progress));
    }

    fn say(&self, services: &Services, progress: LayerProgress) {
        services.cluster.preheat_progress(&self.name, progress);
    }
}

fn progress(layer: u32, state: PreheatState) -> LayerProgress {
    LayerProgress { layer, state: state.into(), ..LayerProgress::default() }
}

impl From<OpenFailure> for Missing {
    fn from(failure: OpenFailure) -> Self {
        let lack = match failure.code {
            FailureCode::Unauthorized => Lack::Refused,
            // Bad replies have been asked for again by then: somebody has to look.
            FailureCode::NotFound | FailureCode::BadReply | FailureCode::Misnamed | FailureCode::NotTaken => {
                Lack::Lasting
            }
            FailureCode::Internal
            | FailureCode::Unavailable
            | FailureCode::Untrusted
            | FailureCode::NotHeld
            | FailureCode::Changed => Lack::Passing,
        };
        Self { lack, why: failure.message }
    }
}
