//! The files of a pod's volume: all are downloaded at once, and the peer keeps them until the mount ends.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use d7y_fuse::Start;
use d7y_peer_client::ClientError;
use d7y_proto::local::{FileProgress, HoldFiles};
use d7y_volume::{Admission, Progress};
use futures_util::{StreamExt, stream};
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::time::sleep;

use super::{ANSWER_TIMEOUT, Files, Mounted, RETRY_EVERY};

/// The peer gives each of them up to 64 connections.
const FILES_AT_ONCE: usize = 16;
/// The pause before a failed download is repeated.
const REPEAT_AFTER: Duration = Duration::from_secs(5);

/// The download of one file.
#[derive(Default)]
pub struct Arrival {
    bytes: u64,
    /// From the origin, from seeds and from nodes.
    received: [u64; 3],
    error: Option<String>,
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
        let first = match self.hold(start).await {
            Err(error) if start == Start::Fresh => {
                let reason = match error {
                    ClientError::Refused { message, .. } => message,
                    other => other.to_string(),
                };
                self.progress.lock().admission = Admission::Refused(self.policy.redactor.clean(&reason));
                return;
            }
            held => held.ok(),
        };
        self.progress.lock().admission = Admission::Admitted;
        tokio::join!(self.renew_hold(first), self.download_all());
    }

    pub fn progress(&self) -> Progress {
        let mut progress = self.progress.lock().clone();
        for file in &self.all {
            let Arrival { bytes, received: [origin, seed, node], error } = &*file.arrival.lock();
            progress.files += 1;
            progress.bytes += file.found.version.bytes.unwrap_or_default();
            progress.present_bytes += bytes;
            progress.origin_bytes += origin;
            progress.seed_bytes += seed;
            progress.node_bytes += node;
            progress.error = progress.error.or_else(|| error.clone());
        }
        progress
    }

    pub(super) fn note_wait(&self, waited: Duration, has_failed: bool) {
        let mut progress = self.progress.lock();
        progress.waited_reads += 1;
        progress.failed_reads += u64::from(has_failed);
        progress.waited_ms += waited.as_secs_f64() * 1000.0;
    }

    async fn hold(&self, start: Start) -> Result<UnixStream, ClientError> {
        let mut files = Vec::new();
        for file in &self.all {
            if let Some((_, admitted)) = &*file.located.lock().await {
                files.push(self.source.wanted(
                    &file.found,
                    &admitted.located.download(),
                    &self.policy.choice,
                ));
            }
        }
        self.peer.hold_files(HoldFiles { files, is_in_use: start == Start::Attached }, ANSWER_TIMEOUT).await
    }

    /// A hold ends with the peer.
    async fn renew_hold(&self, mut hold: Option<UnixStream>) {
        loop {
            match &mut hold {
                Some(socket) => drop(socket.read_u8().await),
                None => sleep(RETRY_EVERY).await,
            }
            hold = self.hold(Start::Attached).await.ok();
        }
    }

    async fn download_all(self: &Arc<Self>) {
        let mut missing: Vec<_> =
            (0..self.all.len()).filter(|at| self.all[*at].found.version.bytes > Some(0)).collect();
        // A loader reads the configuration and the tokenizer first.
        missing.sort_by_key(|number| !self.all[*number].is_small());
        loop {
            let downloads =
                stream::iter(missing).map(async |number| (!self.download(number).await).then_some(number));
            missing =
                downloads.buffer_unordered(FILES_AT_ONCE).filter_map(std::future::ready).collect().await;
            if missing.is_empty() {
                break;
            }
            sleep(REPEAT_AFTER).await;
        }
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        self.progress.lock().complete_unix_ms = Some(now.as_millis() as u64);
    }

    async fn download(self: &Arc<Self>, number: usize) -> bool {
        let (file, whole) = (&self.all[number], self.whole(number).await);
        if whole.is_ok() && file.may_pass_through() {
            // The peer removes the file's padding, so that later opens need neither it nor the origin.
            self.stored(file).await;
        }
        let mut arrival = file.arrival.lock();
        arrival.error = whole
            .as_ref()
            .err()
            .map(|error| self.policy.redactor.clean(&format!("{}: {error:#}", file.found.path.display())));
        if whole.is_ok() {
            arrival.bytes = file.found.version.bytes.unwrap_or_default();
        }
        whole.is_ok()
    }
}
