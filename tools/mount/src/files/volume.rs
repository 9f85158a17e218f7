//! The files of a pod's volume: all are downloaded from the start, and the peer keeps them until the mount ends.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use d7y_fuse::Start;
use d7y_peer_client::ClientError;
use d7y_proto::local::{FileProgress, HoldFiles};
use d7y_sources::Source;
use d7y_volume::{Admission, Failure, Progress};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::waits::Waits;
use super::{ANSWER_TIMEOUT, Files, Mounted, RETRY_EVERY};
use crate::failure;
use crate::plan::Plan;

/// The peer gives each of them up to 64 connections.
const FILES_AT_ONCE: usize = 16;
/// The pause before a failed download is repeated.
const REPEAT_AFTER: Duration = Duration::from_secs(5);

/// The state that only a volume uses.
pub struct Volume {
    /// False for a mount of the command.
    pub exists: bool,
    is_in_use: bool,
    /// Without the sums over the files and over the waits.
    progress: Mutex<Progress>,
    waits: Mutex<Waits>,
    /// The source with the newest credentials, unless those are the first.
    pub renewed: watch::Sender<Option<Arc<Source>>>,
    /// Signals that files have moved to new credentials.
    pub readmitted: watch::Sender<()>,
}

/// The download of one file.
#[derive(Default)]
pub struct Arrival {
    bytes: u64,
    /// From the origin, from seeds and from nodes.
    received: [u64; 3],
    error: Option<Failure>,
}

enum Outcome {
    Complete,
    Failed,
    /// Other files have become more urgent.
    Deferred,
}

impl Volume {
    pub fn new(plan: &Plan, socket: Option<PathBuf>) -> Result<Self> {
        let version = Some(plan.version.clone());
        Ok(Self {
            exists: plan.volume.is_some(),
            is_in_use: plan.volume.as_ref().is_some_and(|request| request.is_in_use),
            progress: Mutex::new(Progress {
                content: plan.content()?,
                version,
                socket,
                ..Progress::default()
            }),
            waits: Mutex::default(),
            renewed: watch::Sender::default(),
            readmitted: watch::Sender::default(),
        })
    }
}

impl Mounted {
    pub(super) fn note_progress(&self, progress: &FileProgress) {
        let mut arrival = self.arrival.lock();
        if progress.bytes_done > arrival.bytes {
            arrival.error = None;
        }
        arrival.bytes = progress.bytes_done;
        arrival.received = [progress.origin_bytes, progress.seed_bytes, progress.node_bytes];
    }
}

impl Files {
    /// Returns only if the peer refuses the volume.
    pub async fn keep_volume(self: &Arc<Self>, start: Start) {
        // A restarted server cannot tell whether a pod runs already, so it never refuses.
        let start = if self.volume.is_in_use { Start::Attached } else { start };
        let first = match self.hold(start).await {
            Err(error) if start == Start::Fresh => {
                let reason = match error {
                    ClientError::Refused { message, .. } => message,
                    other => other.to_string(),
                };
                self.volume.progress.lock().admission =
                    Admission::Refused(self.policy.redactor.clean(&reason));
                return;
            }
            held => held.ok(),
        };
        self.volume.progress.lock().admission = Admission::Admitted;
        tokio::join!(self.renew_hold(first), self.download_all(), self.readmit_files());
    }

    pub fn progress(&self) -> Progress {
        let mut progress = self.volume.progress.lock().clone();
        let (reads, waited) = self.volume.waits.lock().totals(Instant::now().into_std());
        (progress.waited_reads, progress.waited_ms) = (reads, waited.as_secs_f64() * 1000.0);
        for (number, file) in self.all.iter().enumerate() {
            let Arrival { bytes, received: [origin, seed, node], error } = &*file.arrival.lock();
            progress.files += 1;
            progress.bytes += file.bytes();
            progress.present_bytes += bytes;
            progress.origin_bytes += origin;
            progress.seed_bytes += seed;
            progress.node_bytes += node;
            if self.order.borrow().is_likely(number) {
                progress.likely_missing_bytes += file.bytes().saturating_sub(*bytes);
            }
            if let (None, Some(Failure { reason, cause })) = (&progress.error, error) {
                (progress.error, progress.error_reason) = (Some(cause.clone()), *reason);
            }
        }
        progress
    }

    pub(super) fn begin_wait(&self) {
        self.volume.waits.lock().begin(Instant::now().into_std());
    }

    pub(super) fn end_wait(&self, has_failed: bool) {
        self.volume.waits.lock().end(Instant::now().into_std());
        self.volume.progress.lock().failed_reads += u64::from(has_failed);
    }

    async fn hold(&self, start: Start) -> Result<UnixStream, ClientError> {
        let mut files = Vec::new();
        for file in &self.all {
            if let Some((_, admitted)) = &*file.located.lock().await {
                files.push(self.wanted(file, &admitted.located.download()));
            }
        }
        self.peer.hold_files(HoldFiles { files, is_in_use: start == Start::Attached }, ANSWER_TIMEOUT).await
    }

    /// A hold ends with the peer. With new credentials, a private file is another one to the peer.
    async fn renew_hold(&self, mut hold: Option<UnixStream>) {
        let mut readmitted = self.volume.readmitted.subscribe();
        loop {
            match &mut hold {
                Some(socket) => tokio::select! {
                    _ = socket.read_u8() => {}
                    _ = readmitted.changed() => {}
                },
                None => sleep(RETRY_EVERY).await,
            }
            hold = self.hold(Start::Attached).await.ok();
        }
    }

    async fn download_all(self: &Arc<Self>) {
        let mut missing: Vec<_> =
            (0..self.all.len()).filter(|at| self.all[*at].found.version.bytes > Some(0)).collect();
        // A loader reads the configuration and the tokenizer first.
        let key = |number: &usize| (!self.all[*number].is_small(), *number);
        missing.sort_by_key(key);
        let (mut order, mut running, mut failed) =
            (self.order.subscribe(), FuturesUnordered::new(), Vec::new());
        let mut repeat_at = Instant::now();
        while !(missing.is_empty() && running.is_empty() && failed.is_empty()) {
            let room = FILES_AT_ONCE - running.len();
            let due = missing.extract_if(.., |number| order.borrow().is_due(*number)).take(room);
            running.extend(due.map(async |number| (number, self.download_while_due(number).await)));
            tokio::select! {
                Some((number, outcome)) = running.next() => match outcome {
                    Outcome::Complete => self.order.send_modify(|order| order.note_complete(number)),
                    Outcome::Deferred => missing.insert(missing.partition_point(|other| key(other) < key(&number)), number),
                    Outcome::Failed => {
                        repeat_at = if failed.is_empty() { Instant::now() + REPEAT_AFTER } else { repeat_at };
                        failed.push(number);
                    }
                },
                // Files that have not been tried go first, so that failing ones cannot take all places.
                () = sleep_until(repeat_at), if !failed.is_empty() => missing.append(&mut failed),
                _ = order.changed() => {}
            }
        }
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        self.volume.progress.lock().complete_unix_ms = Some(now.as_millis() as u64);
    }

    async fn download_while_due(self: &Arc<Self>, number: usize) -> Outcome {
        let mut order = self.order.subscribe();
        tokio::select! {
            is_complete = self.download(number) => if is_complete { Outcome::Complete } else { Outcome::Failed },
            () = async { drop(order.wait_for(|order| !order.is_due(number)).await) } => Outcome::Deferred,
        }
    }

    async fn download(self: &Arc<Self>, number: usize) -> bool {
        let (file, whole) = (&self.all[number], self.whole(number).await);
        if whole.is_ok() && file.may_pass_through() {
            // The peer removes the file's padding, so that later opens need neither it nor the origin.
            self.stored(file).await;
        }
        let mut arrival = file.arrival.lock();
        let described =
            |error: anyhow::Error| failure::of(&error.context(file.found.path.display().to_string()));
        arrival.error = whole.err().map(|error| self.policy.redactor.clean_failure(described(error)));
        if arrival.error.is_none() {
            arrival.bytes = file.bytes();
        }
        arrival.error.is_none()
    }
}
