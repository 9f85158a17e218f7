//! The peer's view of its snapshotter: whether it works, and its last starts of containers on their way to the console.
//!
//! The snapshotter offers a socket, on which the peer asks for both. A marker file records that the node has had a snapshotter, so
//! that a peer which starts while the snapshotter is down misses it too.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use d7y_proto::observe::Vitals;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::Notify;

use crate::metrics::Metrics;

/// The time for an answer to the scheduler, which does not wait longer.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// Long enough for a snapshotter on an overloaded node.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Half of what a message to the scheduler may have.
const MAX_BYTES: u32 = 2 << 20;
/// The longest name or cause in a report to the scheduler.
pub const MAX_TEXT_CHARS: usize = 256;
const ASK_FOR_STARTS: u8 = 0;
const ASK_FOR_HEALTH: u8 = 1;
const NOT_RUNNING: &str = "d7y-snapshotter is not running";
const SILENT: &str = "d7y-snapshotter does not answer";

/// The socket of `OfferStarts` in `local.proto`, and the numbers of `SetColdStarts`.
#[derive(Default)]
pub struct Starts {
    socket: Mutex<Option<UnixStream>>,
    /// Held for each exchange, which takes the socket out.
    turn: tokio::sync::Mutex<()>,
    offers: Notify,
    outage: Mutex<Option<Outage>>,
    cold: Mutex<Vec<u64>>,
}

/// A time in which the node's snapshotter does not work.
#[derive(Debug, Clone)]
pub struct Outage {
    pub since: Instant,
    pub cause: String,
}

impl Starts {
    pub fn set_cold(&self, counts: &[u64]) {
        *self.cold.lock() = counts.iter().copied().take(Vitals::COLD_START_CLASSES).collect();
    }

    pub fn cold(&self) -> Vec<u64> {
        self.cold.lock().clone()
    }

    pub fn offered(&self, socket: OwnedFd) -> io::Result<()> {
        let socket = std::os::unix::net::UnixStream::from(socket);
        socket.set_nonblocking(true)?;
        *self.socket.lock() = Some(UnixStream::from_std(socket)?);
        self.offers.notify_one();
        Ok(())
    }

    /// The last starts as JSON.
    pub async fn ask(&self) -> Option<String> {
        let asking = async {
            let _turn = self.turn.lock().await;
            self.exchange(ASK_FOR_STARTS).await
        };
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, asking).await.ok()?;
        answer.inspect_err(|_| self.fail(NOT_RUNNING)).ok()?
    }

    /// None on a node whose snapshotter works, or that has none. A snapshotter's end is noticed at once.
    pub fn outage(&self) -> Option<Outage> {
        let is_closed = |socket: &mut UnixStream| matches!(socket.try_read(&mut [0]), Ok(0));
        if self.socket.lock().take_if(is_closed).is_some() {
            self.fail(NOT_RUNNING);
        }
        self.outage.lock().clone()
    }

    /// Expects a snapshotter if `marker` says that the node has had one. Call it before [`Self::watch`].
    pub fn recall(&self, marker: &Path) {
        if marker.exists() {
            self.fail(NOT_RUNNING);
        }
    }

    /// Checks the snapshotter's health, and keeps `marker` and the metrics true. Never ends.
    pub async fn watch(&self, marker: PathBuf, metrics: &Metrics) {
        let (mut is_marked, mut was_there) = (self.outage().is_some(), false);
        loop {
            let answer = self.check().await;
            let has_marker = tokio::fs::try_exists(&marker).await.unwrap_or(is_marked);
            match &answer {
                Ok(Some(reason)) => {
                    self.note_health(reason);
                    is_marked = has_marker || tokio::fs::write(&marker, "").await.is_ok();
                    was_there = true;
                }
                // An operator has deleted the marker, after removing the snapshotter by hand.
                _ if is_marked && !has_marker => {
                    *self.outage.lock() = None;
                    (is_marked, was_there) = (false, false);
                }
                Err(error) if error.kind() == io::ErrorKind::TimedOut => self.fail(SILENT),
                Err(_) => self.fail(NOT_RUNNING),
                // A request for the starts has timed out, and has closed the socket.
                Ok(None) if was_there && self.outage().is_none() => self.fail(SILENT),
                Ok(None) => {}
            }
            metrics.snapshotter_connected.set(matches!(answer, Ok(Some(_))).into());
            metrics.snapshotter_down.set(self.outage().is_some().into());
            let _ = tokio::time::timeout(CHECK_EVERY, self.offers.notified()).await;
        }
    }

    async fn check(&self) -> io::Result<Option<String>> {
        let _turn = self.turn.lock().await;
        tokio::time::timeout(CHECK_TIMEOUT, self.exchange(ASK_FOR_HEALTH)).await?
    }

    fn note_health(&self, reason: &str) {
        if reason.is_empty() {
            *self.outage.lock() = None;
        } else {
            let reason: String = reason.chars().take(MAX_TEXT_CHARS).collect();
            self.fail(&format!("d7y-snapshotter is unhealthy ({reason})"));
        }
    }

    fn fail(&self, cause: &str) {
        let mut outage = self.outage.lock();
        let since = outage.as_ref().map_or_else(Instant::now, |outage| outage.since);
        *outage = Some(Outage { since, cause: cause.to_owned() });
    }

    /// None without a socket. A socket that does not give the whole answer is closed, so that another is offered.
    async fn exchange(&self, question: u8) -> io::Result<Option<String>> {
        let Some(mut socket) = self.socket.lock().take() else { return Ok(None) };
        socket.write_u8(question).await?;
        let bytes = socket.read_u32().await?;
        if bytes > MAX_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut answer = vec![0; bytes as usize];
        socket.read_exact(&mut answer).await?;
        self.socket.lock().get_or_insert(socket);
        String::from_utf8(answer).map(Some).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::task::JoinHandle;

    use super::*;

    fn peer(marker: &Path) -> Arc<Starts> {
        let (starts, marker) = (Arc::new(Starts::default()), marker.to_owned());
        starts.recall(&marker);
        let watching = starts.clone();
        tokio::spawn(async move { watching.watch(marker, &Metrics::default()).await });
        starts
    }

    /// Gives each question this answer, or none.
    fn snapshotter(starts: &Starts, answer: Option<&'static str>) -> JoinHandle<()> {
        let (mut ours, theirs) = UnixStream::pair().unwrap();
        starts.offered(theirs.into_std().unwrap().into()).unwrap();
        tokio::spawn(async move {
            while ours.read_u8().await.is_ok() {
                let Some(answer) = answer else { continue };
                ours.write_u32(answer.len() as u32).await.unwrap();
                ours.write_all(answer.as_bytes()).await.unwrap();
            }
        })
    }

    /// The cause of the outage after some checks. The clock is paused.
    async fn settled(starts: &Starts) -> Option<String> {
        for _ in 0..3000 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        starts.outage().map(|outage| outage.cause)
    }

    #[tokio::test(start_paused = true)]
    async fn outage_follows_the_snapshotters_answers() {
        let directory = tempfile::tempdir().unwrap();
        let starts = peer(&directory.path().join("marker"));
        assert_eq!(settled(&starts).await, None, "a node that never had a snapshotter");
        for (answer, expected) in [
            (Some(""), None),
            (None, Some(SILENT)),
            (Some(""), None),
            (Some("no descriptors"), Some("d7y-snapshotter is unhealthy (no descriptors)")),
            (Some(""), None),
        ] {
            snapshotter(&starts, answer);
            assert_eq!(settled(&starts).await.as_deref(), expected, "{answer:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn outage_outlasts_the_peer_until_the_marker_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let marker = directory.path().join("marker");
        let starts = peer(&marker);
        let running = snapshotter(&starts, Some(""));
        assert_eq!(settled(&starts).await, None);
        running.abort();
        assert_eq!(settled(&starts).await.as_deref(), Some(NOT_RUNNING));
        let restarted = peer(&marker);
        assert!(restarted.outage().is_some());
        std::fs::remove_file(&marker).unwrap();
        assert_eq!((settled(&starts).await, settled(&restarted).await), (None, None));
    }
}
