//! Layers on their way to an index.
//!
//! At most one opening of a layer runs at a time, whoever asks for it: the snapshotter of this node, or other peers.
//! All of them watch its progress; peers are also given the chunks that are staged meanwhile (cut-through). A failed
//! opening is remembered for a moment, so that a crowd of askers costs the origin one refusal and not one each.
//!
//! An opening that another peer has begun counts against that peer's address and certified name until it ends, also while nobody follows it any more.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use d7y_chassis::quotas::{Party, Quota, Quotas};
use d7y_peer_core::{Signs, Word, policy};
use d7y_types::{Content, FailureCode, Sha256Digest};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::failure::{OpenFailure, passing, unavailable};
use crate::index::inherited::Inherited;
use crate::origin::can_be_supplied;
use crate::origin::names::{self, Asker, MAX_TASKS};
use crate::progress::reporter::{PreheatInterest, Reporter};
use crate::progress::{Outcome, Progress, RunningOpening, Supply};

/// Openings at once; each takes about 35 KiB, a task and a place in the queue for the origin.
const MAX_OPENINGS: usize = 4096;

struct Registered {
    /// As it was asked for first: a forged config must not stand between others and their layer.
    content: Content,
    progress: watch::Receiver<Progress>,
    given_up: CancellationToken,
    /// This node's snapshotter wants it, and comes back to ask.
    wanted_here: Arc<AtomicBool>,
    preheat: watch::Sender<PreheatInterest>,
    /// Until when its failure stands.
    failed_until: Option<Instant>,
    /// Of the host that asked for it first, while it runs.
    share: Option<Quota>,
}

impl Registered {
    /// A client that comes after a stop gets the usual time to retry.
    fn note_asker(&self, asker: Asker) {
        self.wanted_here.fetch_or(asker == Asker::Local, Ordering::Relaxed);
        self.preheat.send_modify(|interest| match *interest {
            _ if asker == Asker::Preheat => *interest = PreheatInterest::Wanted,
            PreheatInterest::Stopped(_) => *interest = PreheatInterest::Absent,
            _ => {}
        });
    }

    /// True when its failure says anything of this layer. What another registry refused, this one may have; only the layer's
    /// own bytes are the same everywhere.
    fn speaks_for(&self, content: &Content) -> bool {
        let of_bytes = self.failure().is_some_and(|failure| failure.code == FailureCode::NotTaken);
        self.content.is_same_as(content)
            && self.content.is_at_same_place(content)
            && (source(&self.content) == source(content) || of_bytes)
    }

    fn failure(&self) -> Option<OpenFailure> {
        match &self.progress.borrow().outcome {
            Some(Outcome::Failed(failure)) => Some(failure.clone()),
            _ => None,
        }
    }

    fn is_supplied(&self) -> bool {
        let progress = self.progress.borrow();
        progress.supplied && progress.outcome.is_none()
    }
}

/// Registry and repository, or the host of a file.
fn source(content: &Content) -> (&str, &str) {
    (content.host(), content.repository())
}

pub struct Openings {
    table: Mutex<Table>,
    shares: Quotas,
    pub(super) inherited: Inherited,
}

impl Default for Openings {
    fn default() -> Self {
        let each = MAX_OPENINGS / (policy::FREE_FOR_EACH_HELD + 1);
        Self {
            table: Mutex::default(),
            shares: Quotas::new(each).of_all(MAX_OPENINGS),
            inherited: Inherited::default(),
        }
    }
}

#[derive(Default)]
struct Table {
    by_task: HashMap<Sha256Digest, Registered>,
    /// Those of them that have failed, by the end of their failure.
    failures: BTreeSet<(Instant, Sha256Digest)>,
}

impl Table {
    fn get(&self, task: &Sha256Digest) -> Option<&Registered> {
        self.by_task.get(task)
    }

    fn failed_elsewhere(&self, content: &Content) -> bool {
        self.get(&content.task()).is_some_and(|it| it.failed_until.is_some() && !it.speaks_for(content))
    }

    fn running(&self) -> usize {
        self.by_task.len() - self.failures.len()
    }

    fn remove(&mut self, task: Sha256Digest) {
        if let Some(until) = self.by_task.remove(&task).and_then(|opening| opening.failed_until) {
            self.failures.remove(&(until, task));
        }
    }

    fn fail(&mut self, task: Sha256Digest, until: Instant) {
        let Some(opening) = self.by_task.get_mut(&task) else { return };
        opening.share = None;
        if let Some(before) = opening.failed_until.replace(until) {
            self.failures.remove(&(before, task));
        }
        self.failures.insert((until, task));
    }

    fn forget_failures(&mut self, now: Instant) {
        while let Some(&(until, task)) = self.failures.first()
            && until <= now
        {
            self.remove(task);
        }
    }
}

/// The caller's part in an opening: it does the work, or follows.
pub enum Join {
    Follow(watch::Receiver<Progress>),
    Lead(watch::Receiver<Progress>, Reporter),
}

impl Openings {
    /// Joins the opening of a layer, or makes the caller its leader.
    pub fn join(&self, content: &Content, asker: Asker) -> Result<Join, OpenFailure> {
        let (mut openings, task) = (self.table.lock(), content.task());
        openings.forget_failures(Instant::now());
        if openings.failed_elsewhere(content) {
            openings.remove(task);
        }
        if let Some(opening) = openings.get(&task) {
            if !opening.content.is_at_same_place(content) {
                let problem =
                    "the same content is being downloaded from another repository or URL; try again";
                return Err(passing(problem));
            }
            opening.note_asker(asker);
            return Ok(Join::Follow(opening.progress.clone()));
        }
        if openings.running() >= MAX_OPENINGS {
            return Err(unavailable("this peer has too many downloads in progress; try again"));
        }
        let (progress, reporter) = Reporter::new(asker == Asker::Local);
        let opening = Registered {
            content: content.clone(),
            progress: progress.clone(),
            preheat: reporter.preheat.clone(),
            given_up: reporter.given_up.clone(),
            wanted_here: reporter.wanted_here.clone(),
            failed_until: None,
            share: None,
        };
        opening.note_asker(asker);
        openings.by_task.insert(task, opening);
        Ok(Join::Lead(progress, reporter))
    }

    /// The right to begin one more opening; nothing when the host has begun its share.
    pub fn share_of(&self, party: &Party) -> Option<Quota> {
        self.shares.take(party, 1)
    }

    /// Keeps the share until the opening ends. It is free again at once where none runs, or another peer has paid for it.
    pub fn charge(&self, task: Sha256Digest, share: Quota) {
        let mut openings = self.table.lock();
        if let Some(opening) =
            openings.by_task.get_mut(&task).filter(|opening| opening.failed_until.is_none())
        {
            opening.share.get_or_insert(share);
        }
    }

    /// The failure of the task's last opening, while it stands.
    pub fn failure(&self, task: Sha256Digest) -> Option<OpenFailure> {
        let openings = self.table.lock();
        openings.get(&task).filter(|opening| opening.failed_until > Some(Instant::now()))?.failure()
    }

    /// True from the beginning of an opening to its outcome.
    pub fn is_running(&self, task: Sha256Digest) -> bool {
        self.table.lock().get(&task).is_some_and(|opening| opening.failed_until.is_none())
    }

    pub fn downloads(&self) -> Vec<RunningOpening> {
        let state = |it: &Registered| (it.content.clone(), it.progress.borrow().clone());
        let running: Vec<_> =
            self.table.lock().by_task.values().filter(|it| it.failed_until.is_none()).map(state).collect();
        running.into_iter().map(|(content, progress)| RunningOpening::new(content, &progress)).collect()
    }

    /// Waits until it shows whether somebody can give the layer; without that the opening is given up.
    pub async fn supply(&self, content: &Content, within: Duration) -> Supply {
        let Some(mut progress) = self.running(content.task()) else { return Supply::Shown };
        let began = tokio::time::Instant::now();
        let refused = loop {
            let now = progress.borrow_and_update().clone();
            if let Some(Outcome::Failed(failure)) = now.outcome {
                return Supply::Failed(failure);
            }
            let supplied = now.supplied || now.outcome.is_some();
            let signs = Signs { supplied, is_queued: now.is_queued, refusals: now.refused.0 };
            match signs.word(began.elapsed(), within, || self.is_read(content)) {
                Word::Yes => return Supply::Shown,
                Word::No => break now.refused.1,
                Word::Later(pause) => {
                    let changed = tokio::time::timeout(pause, progress.changed()).await;
                    if matches!(changed, Ok(Err(_))) {
                        return Supply::Shown;
                    }
                }
            }
        };
        self.give_up(content.task());
        Supply::NotShown(match refused.is_empty() {
            true => "neither the origin nor a peer has sent any data".into(),
            false => refused,
        })
    }

    /// True when any layer of the same repository is on its way.
    fn is_read(&self, content: &Content) -> bool {
        let same = |opening: &&Registered| source(&opening.content) == source(content);
        self.table.lock().by_task.values().filter(same).any(Registered::is_supplied)
    }

    /// True when the layer was refused to somebody who asked for it elsewhere: then it is worth opening.
    pub fn failed_elsewhere(&self, content: &Content) -> bool {
        self.table.lock().failed_elsewhere(content)
    }

    /// The progress of the task's opening, while it runs or its failure stands.
    pub fn running(&self, layer: Sha256Digest) -> Option<watch::Receiver<Progress>> {
        self.table.lock().get(&layer).map(|opening| opening.progress.clone())
    }

    /// Ends the task's opening, if one is running.
    pub fn give_up(&self, task: Sha256Digest) {
        if let Some(opening) = self.table.lock().get(&task) {
            opening.given_up.cancel();
        }
    }

    /// Notes that no image of this node needs the task any more, so that its opening ends with its last follower.
    pub fn release(&self, task: Sha256Digest) {
        if let Some(opening) = self.table.lock().get(&task) {
            opening.wanted_here.store(false, Ordering::Relaxed);
        }
    }

    /// Notes that the task's preheat was stopped, so that its opening ends as soon as no client waits for it.
    pub fn stop(&self, task: Sha256Digest) {
        if let Some(opening) = self.table.lock().get(&task) {
            opening.preheat.send_replace(PreheatInterest::Stopped(tokio::time::Instant::now()));
        }
    }

    /// Somebody has brought what opens the layer.
    pub fn forget_denial(&self, layer: Sha256Digest) {
        let mut openings = self.table.lock();
        let is_denied = |opening: &Registered| {
            let code = opening.failure().map(|failure| failure.code);
            // The node may have a mirror that has the layer.
            code == Some(FailureCode::Unauthorized)
                || (code == Some(FailureCode::NotFound) && can_be_supplied(&opening.content))
        };
        if openings.get(&layer).is_some_and(is_denied) {
            openings.remove(layer);
        }
    }

    /// True when the layer is on its way from another registry than the one that is named.
    pub fn is_read_elsewhere(&self, content: &Content) -> bool {
        let openings = self.table.lock();
        let running = openings.get(&content.task()).filter(|opening| opening.failed_until.is_none());
        running.is_some_and(|opening| !names::is_same(&opening.content, content))
    }

    /// Ends an opening whose clients have left. Its failure does not stand, so the next client resumes the download.
    pub fn cancel(&self, task: Sha256Digest, reporter: &Reporter, outcome: Outcome) {
        self.table.lock().remove(task);
        reporter.end(outcome);
    }

    pub fn end(&self, layer: Sha256Digest, reporter: &Reporter, outcome: Outcome) {
        let mut openings = self.table.lock();
        let content = openings.get(&layer).map(|opening| &opening.content);
        // There is no origin to be spared, and the file may be imported the next moment.
        let has_origin = content.is_none_or(Content::has_origin);
        let is_whole_blob = content.is_some_and(|it| !it.repository().is_empty() && !it.is_seekable());
        match &outcome {
            // From now on the store has the layer.
            Outcome::Ready(_) => openings.remove(layer),
            Outcome::Failed(_) if !has_origin || openings.failures.len() >= MAX_TASKS => {
                openings.remove(layer)
            }
            Outcome::Failed(OpenFailure { code: FailureCode::BadReply, .. }) if is_whole_blob => {
                openings.fail(layer, Instant::now() + policy::BAD_LAYER_STANDS)
            }
            Outcome::Failed(failure) => openings.fail(layer, Instant::now() + policy::stands_for(failure)),
        }
        drop(openings);
        reporter.end(outcome);
    }
}

#[cfg(test)]
mod tests;
