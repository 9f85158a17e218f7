//! Downloads one task of a preheat: it opens the task as a reader would, and requests the missing chunks in the preheat lane.

use std::sync::Arc;
use std::time::Duration;

use d7y_origin::TreeProtocol;
use d7y_peer_core::policy::ROOM_COMES;
use d7y_peer_core::{Attempts, Lack, Login, Standstill, TaskEvent};
use d7y_peer_engine::access::cached::Cached;
use d7y_peer_engine::access::user::Requester;
use d7y_peer_engine::failure::{OpenFailure, chain};
use d7y_peer_engine::fetch::dedup::Urgency;
use d7y_peer_engine::progress::{Open, Outcome, Progress};
use d7y_peer_engine::{Asker, clock};
use d7y_store::{Hold, NoSpace, Reservation, Shortage, StoredTask};
use d7y_types::{Content, FailureCode};
use tokio::sync::watch;

use super::holdings::Holdings;
use super::job::Job;
use super::room;
use crate::config::Role;
use crate::services::{Forms, Services};

/// The shortest interval between progress reports.
const REPORT_EVERY: Duration = Duration::from_millis(300);
/// The interval between checks of a task of which nothing arrives.
const POLL_EVERY: Duration = Duration::from_secs(1);
const NOT_HTTP: &str = "file://, hdfs:// and ftp:// are not preheated; run `d7y get` on a node";

pub(super) struct TaskDownload<'a> {
    pub services: &'a Services,
    pub holdings: &'a Holdings,
    pub job: &'a Job,
    pub hold: &'a Hold,
    pub content: &'a Content,
    pub report: &'a (dyn Fn(DownloadEvent<'_>) + Sync),
}

/// A change in the state of a download.
pub(super) enum DownloadEvent<'a> {
    /// The bytes that have reached this peer and its parent before the index.
    Opening { here: u64, at_parent: u64 },
    /// The bytes of the pieces that are here, and of all pieces.
    Pieces(u64, u64),
    /// An attempt has failed for this reason, and another will follow.
    Retry(&'a str),
}

/// The reason why a task is not here yet.
struct Missing {
    lack: Lack,
    why: String,
}

impl TaskDownload<'_> {
    /// Returns when the task is here, or with the reason why it never will be.
    pub async fn run(&self) -> Result<(), String> {
        // The peer would read it with its own permissions, for a user of another host.
        if self.content.url().and_then(TreeProtocol::of).is_some() {
            return Err(NOT_HTTP.to_owned());
        }
        let task = self.content.task();
        let mut attempts = Attempts::new(if self.job.order.granted { Login::Renewed } else { Login::Own });
        self.services.engine.downloader.fetcher().tell(task, TaskEvent::Renewed).await;
        let mut may_get_room = !self.services.engine.cache.mounted().is_empty();
        loop {
            self.hold.forget_refusal(task);
            let Err(Missing { lack, why }) = self.attempt().await else { return Ok(()) };
            let pause = match self.hold.refusal(task) {
                Some(shortage) if !may_get_room || lack == Lack::Lasting => {
                    return Err(self.give_up_for(shortage).await);
                }
                // The snapshotter may unmount layers that no container uses.
                Some(_) => {
                    may_get_room = false;
                    Some(ROOM_COMES)
                }
                None => attempts.next(lack, clock::now()),
            };
            let Some(pause) = pause else { return Err(why) };
            tracing::debug!(layer = %task, why, "a layer that is to be preheated is not available yet");
            (self.report)(DownloadEvent::Retry(&why));
            tokio::time::sleep(pause).await;
        }
    }

    /// Removes the incomplete task. It would otherwise continue in the background after the job, and evict kept content then.
    async fn give_up_for(&self, shortage: Shortage) -> String {
        let task = self.content.task();
        if let Err(failure) = self.services.engine.cache.remove_unused(task, 1).await {
            tracing::warn!(%task, error = failure.message, "failed to remove an incomplete download of a preheat");
        }
        room::explain(&self.holdings.store, self.hold, shortage)
    }

    async fn attempt(&self) -> Result<(), Missing> {
        let (engine, content) = (&self.services.engine, self.content);
        engine.access.blocklist().admit(content)?;
        let Some(_reservation) = self.reserve().await else {
            let why = room::explain(&self.holdings.store, self.hold, Shortage::Floor);
            return Err(Missing { lack: Lack::Lasting, why });
        };
        engine.completer.note_preheat(content.task());
        match self.job.order.wants_blobs || self.job.plan.forms != Forms::Layers {
            true => engine.opener.build_from_blob(content),
            false => engine.opener.expect_blob(content),
        }
        let ready = match engine.opener.open(content, Asker::Preheat).await? {
            Open::Ready(ready) => ready,
            Open::Following(progress) => self.follow(progress).await?,
        };
        // While the job's token lasts: the node may have no login of its own.
        if self.holdings.role == Role::Node
            && let Err(failure) =
                engine.access.admit_cached(Cached::Stored(&ready), content, Requester::Owner).await
        {
            tracing::warn!(layer = %content.task(), error = failure.message, "failed to confirm that this node may read a preheated layer or file from its repository");
        }
        self.complete(&ready).await
    }

    /// Reserves space above the floor before a layer is opened, because a node that reads a layer from its registry stores all of it.
    async fn reserve(&self) -> Option<Reservation> {
        let store = &self.holdings.store;
        let (task, least) = (self.content.task(), store.least_bytes(self.content));
        while self.content.bytes().is_some() && !store.has(task) {
            let store = store.clone();
            match tokio::task::spawn_blocking(move || store.budget().reserve_above_floor(task, least)).await {
                Ok(Err(NoSpace::Reserved)) => tokio::time::sleep(POLL_EVERY).await,
                reserved => return reserved.ok()?.ok(),
            }
        }
        Some(Reservation::default())
    }

    /// Reports the progress of an opening until its index is here.
    async fn follow(&self, mut progress: watch::Receiver<Progress>) -> Result<Arc<StoredTask>, Missing> {
        loop {
            let now = progress.borrow_and_update().clone();
            match now.outcome {
                Some(Outcome::Ready(ready)) => return Ok(ready),
                Some(Outcome::Failed(failure)) => return Err(failure.into()),
                None => {}
            }
            (self.report)(DownloadEvent::Opening { here: now.done_bytes(), at_parent: now.parent_bytes });
            if progress.changed().await.is_err() {
                return Err(Missing::yet("the peer is stopping"));
            }
            // An ending is never waited out: it is looked at first.
            if progress.borrow().outcome.is_none() {
                let ended = progress.wait_for(|progress| progress.outcome.is_some());
                let _ = tokio::time::timeout(REPORT_EVERY, ended).await;
            }
        }
    }

    /// Requests the missing chunks, and waits for them.
    async fn complete(&self, layer: &Arc<StoredTask>) -> Result<(), Missing> {
        let (downloader, holdings, task) = (&self.services.engine.downloader, self.holdings, layer.digest());
        let mut arrivals = downloader.arrivals(layer.pack());
        let (here, recovered) = (holdings.clone(), layer.clone());
        let _ = tokio::task::spawn_blocking(move || here.recover(&recovered)).await;
        downloader.dedup().look_and_take(layer, Urgency::Now).await;
        downloader.complete(layer.clone(), holdings.missing(layer)).await;
        let (timeout, asked) = (self.services.origin_fallback_after, clock::now());
        let full_before = self.services.metrics.store_full.get();
        let mut stands = Standstill::new(0, asked);
        loop {
            let (done, total) = holdings.bytes(layer).map_err(|error| Missing::yet(chain(&error)))?;
            (self.report)(DownloadEvent::Pieces(done, total));
            // What is being fetched is in use: others are evicted first.
            if !holdings.store.task(task).is_some_and(|held| Arc::ptr_eq(&held, layer)) {
                return Err(Missing::yet("the layer was evicted from this peer's store"));
            }
            if done == total {
                return Ok(());
            }
            let failure = downloader.fetcher().origin_failure(task, asked).await;
            if let Some(failure) = failure.clone().filter(|failure| failure.code != FailureCode::Changed) {
                return Err(failure.into());
            }
            let is_refused = self.hold.refusal(task).is_some();
            // Pieces that wait for the disk are progress too.
            match stands.note(done + u64::from(layer.progress()), clock::now()) {
                Duration::ZERO => {}
                lasts if (lasts >= timeout && !layer.is_writing()) || (is_refused && lasts >= ROOM_COMES) => {
                    return Err(self.stalled(full_before, failure));
                }
                // What a reader wanted besides and gave up waiting for stands behind all else by now.
                _ => downloader.complete(layer.clone(), holdings.missing(layer)).await,
            }
            downloader.fetcher().tell(task, TaskEvent::Awaited(asked)).await;
            // Whatever arrives, a look now and then is enough.
            let _ = tokio::time::timeout(timeout.min(POLL_EVERY), arrivals.next(usize::MAX)).await;
            tokio::time::sleep(REPORT_EVERY).await;
            arrivals = downloader.arrivals(layer.pack());
        }
    }

    /// Nothing has arrived for long: the store refuses the data, or no peer has it any more. The peer that reads the origin again
    /// may not have reached it yet, or may have found other chunks there, which is the `failure`.
    fn stalled(&self, full_before: u64, failure: Option<OpenFailure>) -> Missing {
        let store = &self.holdings.store;
        let is_full = self.services.metrics.store_full.get() > full_before
            || self.hold.refusal(self.content.task()).is_some();
        let why = match failure {
            _ if is_full => room::explain(store, self.hold, store.budget().last_shortage()),
            Some(failure) => failure.message,
            None => return Missing::yet("no peer supplies the rest of the layer or file"),
        };
        Missing { lack: Lack::Lasting, why }
    }
}

impl Missing {
    fn yet(why: impl Into<String>) -> Self {
        Self { lack: Lack::Passing, why: why.into() }
    }
}

impl From<OpenFailure> for Missing {
    fn from(failure: OpenFailure) -> Self {
        let lack = match failure.code {
            FailureCode::Unauthorized => Lack::Refused,
            // A bad reply has already been retried, so it needs an operator.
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
