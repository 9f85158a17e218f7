//! Makes every image of this node complete, or every layer that this seed has published, and reports the layers for which that is not happening.
//!
//! containerd was told that these layers are on the node. Their first download may end early: the disk was full, the peer restarted, or
//! the seed and the registry were away. [`Completer`] therefore checks each incomplete layer every second. It opens a layer that has no index,
//! and tells the core that the rest of a layer is owed. The core's [`Completion`] decides when to try again and when a layer is at risk.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use d7y_peer_core::policy::{COMPLETION_EVERY, PULL_ABANDONED_AFTER};
use d7y_peer_core::{Completion, TaskEvent};
use d7y_store::{Shortage, Store, StoreError, StoredTask};
use d7y_types::{Content, FailureCode, Moment, OpenFailure, TaskId};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use super::images::{Images, blob_task};
use crate::clock;
use crate::config::EngineParts;
use crate::fetch::dedup::Urgency;
use crate::fetch::downloader::Downloader;
use crate::index::Opener;
use crate::origin::names::Asker;
use crate::progress::Outcome;

pub struct Completer {
    parts: EngineParts,
    store: Arc<Store>,
    opener: Arc<Opener>,
    downloader: Arc<Downloader>,
    images: Arc<Images>,
    /// The layers of this node's images. A snapshotter of an earlier release names only their tasks.
    layers: Mutex<BTreeMap<TaskId, Option<Content>>>,
    pulled: Mutex<Pulled>,
    incomplete: watch::Sender<Arc<[Incomplete]>>,
}

/// The layers that are fetched only for a pull, and that no snapshot names yet.
#[derive(Default)]
struct Pulled {
    layers: HashSet<TaskId>,
    /// Of any pull, because a request does not say which pull it belongs to.
    last_request: Moment,
}

/// A layer of an image that is not all on this node.
#[derive(Debug, Clone)]
pub struct Incomplete {
    pub task: TaskId,
    /// Its registry and repository.
    pub repository: String,
    /// Nothing arrives at present, and the disk has room: a local blob would help.
    pub is_stalled: bool,
    /// The reason why it is at risk, if it is.
    pub risk: Option<String>,
}

/// The state of one incomplete layer between two checks.
struct Watched {
    completion: Completion,
    /// The last failure since data of the layer arrived.
    failure: Option<OpenFailure>,
    /// The failure of the last opening has been noted.
    knows_failure: bool,
    checked: Moment,
    was_at_risk: bool,
}

impl Completer {
    pub(crate) fn new(store: &Arc<Store>, parts: &EngineParts, opener: &Arc<Opener>) -> Arc<Self> {
        let (opening, (_, downloader)) = (opener.clone(), opener.owners());
        let is_coming = move |layer| opening.openings().is_running(layer);
        let images = Arc::new(Images::open(store.clone(), opener.mirrored_blobs().clone(), is_coming));
        let (parts, store, opener) = (parts.clone(), store.clone(), opener.clone());
        let (layers, pulled, incomplete) = Default::default();
        Arc::new(Self { parts, store, opener, downloader, images, layers, pulled, incomplete })
    }

    pub fn layers(&self) -> BTreeSet<TaskId> {
        self.layers.lock().keys().copied().collect()
    }

    /// True when a snapshotter uses this peer, or has used it.
    pub fn has_snapshotter(&self) -> bool {
        self.images.has_snapshotter()
    }

    /// Replaces the list of layers. `contents` may leave out those that an earlier call described.
    /// Returns when the space of the layers that no image has any more is free.
    pub async fn set_layers(&self, mut tasks: BTreeSet<TaskId>, contents: Vec<Content>) {
        // A seed has its layers for other peers.
        if self.parts.config.seed {
            return;
        }
        tasks.extend(contents.iter().map(Content::task));
        let removed: Vec<_> = {
            let mut layers = self.layers.lock();
            let known: BTreeSet<_> = layers.keys().copied().collect();
            layers.extend(tasks.difference(&known).map(|task| (*task, None)));
            layers.extend(contents.into_iter().map(|content| (content.task(), Some(content))));
            known.difference(&tasks).copied().filter(|task| layers.remove(task).is_some()).collect()
        };
        self.pulled.lock().layers.retain(|task| !tasks.contains(task));
        removed.into_iter().for_each(|task| self.opener.openings().release(task));
        self.images.have(tasks).await.closed().await;
    }

    /// Notes that a local blob has supplied a layer, so that the layer is dropped if its image has been removed meanwhile.
    pub async fn adopt(&self, task: TaskId) {
        self.images.adopt(task).await;
    }

    /// Notes that a pull is about to open a layer. If that brings the layer here, it is removed again unless a snapshot names it in time.
    pub fn note_pull(&self, task: TaskId) {
        let is_new = !self.parts.config.seed && !self.opener.is_here_or_coming(task);
        let mut pulled = self.pulled.lock();
        pulled.last_request = clock::now();
        if is_new && !self.layers.lock().contains_key(&task) {
            pulled.layers.insert(task);
        }
    }

    /// Notes that a preheat wants a layer, which therefore outlasts an abandoned pull.
    pub fn note_preheat(&self, task: TaskId) {
        self.pulled.lock().layers.remove(&task);
    }

    /// The result of the last check.
    pub fn incomplete(&self) -> Arc<[Incomplete]> {
        self.incomplete.borrow().clone()
    }

    /// Waits until a layer is stalled, or until the store's count of `lacked_room` is another.
    pub async fn trouble(&self, lacked_room: u64) {
        let is_short = || self.store.usage().lacked_room != lacked_room;
        let mut checks = self.incomplete.subscribe();
        let _ = checks.wait_for(|layers| layers.iter().any(|it| it.is_stalled) || is_short()).await;
    }

    /// False with `fetch.background: false`. Layers then stay incomplete by the operator's choice, and are not at risk.
    pub fn is_enabled(&self) -> bool {
        self.parts.config.background
    }

    /// Runs for as long as the peer does.
    pub async fn run(self: Arc<Self>) {
        let (mut every, mut watched) = (tokio::time::interval(COMPLETION_EVERY), HashMap::new());
        every.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            every.tick().await;
            self.drop_abandoned().await;
            self.images.look_again().await;
            let incomplete = self.check_all(&mut watched).await;
            let at_risk = incomplete.iter().filter(|layer| layer.risk.is_some()).count();
            self.parts.metrics.incomplete_image_layers.set(incomplete.len() as i64);
            self.parts.metrics.image_layers_at_risk.set(at_risk as i64);
            self.incomplete.send_replace(incomplete.into());
        }
    }

    /// Treats the layers of a pull that was cancelled, or that containerd has done itself, as those of a removed image.
    async fn drop_abandoned(&self) {
        let is_busy = |task| self.opener.openings().is_running(task) || self.store.budget().is_lacked(task);
        let abandoned: Vec<_> = {
            let mut pulled = self.pulled.lock();
            if clock::now().since(pulled.last_request) < PULL_ABANDONED_AFTER {
                return;
            }
            pulled.layers.iter().for_each(|task| self.opener.openings().release(*task));
            pulled.layers.extract_if(|task| !is_busy(*task) && !is_busy(blob_task(*task))).collect()
        };
        for task in abandoned {
            self.images.adopt(task).await;
        }
    }

    async fn check_all(&self, watched: &mut HashMap<TaskId, Watched>) -> Vec<Incomplete> {
        let (missing, mut before) = (self.missing(), std::mem::take(watched));
        if missing.is_empty() {
            self.store.budget().set_incomplete_bytes(0);
            return Vec::new();
        }
        let store = self.store.clone();
        let room = tokio::task::spawn_blocking(move || store.budget().room_for_images()).await;
        let (mut room_bytes, bound) = room.map_or((0, Shortage::Disk), |room| (room.bytes, room.bound));
        let (mut incomplete, all_room_bytes) = (Vec::new(), room_bytes);
        for (content, stored) in missing {
            let (task_id, now) = (content.task(), clock::now());
            let mut state = before.remove(&task_id).unwrap_or_else(|| Watched {
                completion: Completion::new(self.parts.config.policy(), now),
                failure: None,
                knows_failure: false,
                checked: now,
                was_at_risk: false,
            });
            // A layer that does not fit would be downloaded and discarded, or evict another image's layer, again and again.
            let whole_bytes = || self.store.least_bytes(&content);
            let left =
                room_bytes.checked_sub(stored.as_deref().map_or_else(whole_bytes, StoredTask::missing_bytes));
            room_bytes = left.unwrap_or(room_bytes);
            let shortage = left.is_none().then_some(bound);
            match &stored {
                Some(task) => self.fetch_rest(task, &mut state, shortage).await,
                None => self.open(&content, &mut state, shortage).await,
            }
            incomplete.push(self.report(&content, &mut state, shortage));
            watched.insert(task_id, Watched { checked: now, ..state });
        }
        self.store.budget().set_incomplete_bytes(if self.is_enabled() {
            all_room_bytes - room_bytes
        } else {
            0
        });
        incomplete
    }

    /// The incomplete layers, each with the part that the store has.
    fn missing(&self) -> Vec<(Content, Option<Arc<StoredTask>>)> {
        if self.parts.config.seed {
            let incomplete = self.store.tasks().into_iter().filter(|layer| self.is_incomplete_at_seed(layer));
            return incomplete.map(|layer| (layer.reference().clone(), Some(layer))).collect();
        }
        let layers = self.layers.lock();
        // `Store::task` would count as a use, and keep the tables of idle layers in memory.
        let missing = layers.iter().filter_map(|(task, content)| match self.store.peek(*task) {
            Some(layer) => (layer.missing_chunks() > 0).then(|| (layer.reference().clone(), Some(layer))),
            None => Some((content.clone()?, None)),
        });
        missing.collect()
    }

    /// A layer with spans is read by range when it is wanted, so its gaps cost the registry no further copy. The compressed frames
    /// of an older layer may come out differently when they are rebuilt, and would then be downloaded again and again.
    fn is_incomplete_at_seed(&self, task: &StoredTask) -> bool {
        task.is_uncompressed()
            && !(task.has_spans() || task.is_writing())
            && task.missing_chunks() > 0
            && self.store.budget().could_keep(task.device_bytes())
    }

    async fn fetch_rest(&self, layer: &Arc<StoredTask>, state: &mut Watched, shortage: Option<Shortage>) {
        let (downloader, task, now) = (&self.downloader, layer.digest(), clock::now());
        // Unverified chunks do not count. If they turn out to be lost, their download must show as progress.
        state.note_progress(u64::MAX / 2 - u64::from(layer.chunk_count()) + u64::from(layer.progress()), now);
        if !self.is_enabled() {
            return;
        }
        if !downloader.is_engaged(layer) {
            let Ok(_table) = downloader.wake(layer).await else { return };
            match shortage {
                None => downloader.engage(layer).await,
                // The connection to the seed alone makes it evict the layer last.
                Some(_) => downloader.fetcher().engage(layer.clone(), false).await,
            }
        }
        if shortage.is_some() || state.completion.is_paused(now) {
            return;
        }
        downloader.fetcher().tell(task, TaskEvent::Incomplete).await;
        if let Some(failure) = downloader.fetcher().origin_failure(task, state.checked).await {
            // The chunks that did arrive are kept. No image waits for a seed, and it may have no login, so it soon pauses for long.
            state.completion.note_failure(failure.code, self.parts.config.seed, now);
            state.failure = Some(failure);
        }
        if state.completion.take_attempt(now) {
            // The core does not fetch chunks that other layers hold, and copying them ends when the disk is full.
            downloader.dedup().look_and_take(layer, Urgency::AfterStarts).await;
        }
    }

    async fn open(&self, content: &Content, state: &mut Watched, shortage: Option<Shortage>) {
        let now = clock::now();
        let progress = self.opener.openings().running(content.task()).map(|it| it.borrow().clone());
        match progress.map(|progress| (progress.headway(), progress.outcome)) {
            Some((headway, None)) => return state.note_progress(headway, now),
            Some((headway, Some(Outcome::Failed(failure)))) if !state.knows_failure => {
                state.knows_failure = true;
                state.completion.note_failure(failure.code, headway > 0, now);
                state.failure = Some(failure);
            }
            _ => {}
        }
        if self.is_enabled() && shortage.is_none() && state.completion.take_attempt(now) {
            state.knows_failure = false;
            if let Err(failure) = self.opener.open(content, Asker::Local).await {
                state.failure = Some(failure);
            }
        }
    }

    fn report(&self, content: &Content, state: &mut Watched, shortage: Option<Shortage>) -> Incomplete {
        let (task, now) = (content.task(), clock::now());
        let failure = state.failure.as_ref();
        let is_unsupported = failure.is_some_and(|failure| failure.code == FailureCode::NotTaken);
        let cause = shortage.map(|shortage| StoreError::Full(shortage).to_string());
        let cause = cause.or(failure.map(|failure| failure.message.clone()));
        let is_at_risk =
            self.is_enabled() && !self.parts.config.seed && state.completion.is_at_risk(cause.is_some(), now);
        let risk =
            is_at_risk.then(|| cause.unwrap_or_else(|| "no peer or registry sends its data".to_owned()));
        let repository = format!("{}/{}", content.host(), content.repository());
        if let Some(risk) = risk.as_ref().filter(|_| !state.was_at_risk) {
            tracing::warn!(layer = %task, repository, "an image is at risk because the download of its layer is stuck: {risk}");
        }
        state.was_at_risk = is_at_risk;
        Incomplete {
            task,
            repository,
            is_stalled: shortage.is_none() && !is_unsupported && state.completion.is_stalled(now),
            risk,
        }
    }
}

impl Watched {
    fn note_progress(&mut self, progress: u64, now: Moment) {
        if self.completion.note_progress(progress, now) {
            self.failure = None;
        }
    }
}
