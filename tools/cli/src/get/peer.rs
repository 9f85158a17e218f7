//! Requests to this node's peer. They continue across a restart of the peer, and fail if it stays down.

use std::fs::File;
use std::time::Duration;

use d7y_peer_client::{ClientError, FileReports, LinkState, LocalClient};
use d7y_peer_core::PeerFailure;
use d7y_proto::local::{FileBytes, FileProgress, GetFile, ReadFile, Reason};
use d7y_types::Mentions;
use tokio::time::timeout;

use super::progress::notice;
use crate::node_peer;
pub use crate::source::node_peer::unavailable;

/// The interval at which the peer reports the progress of a download.
const REPORT_EVERY: Duration = Duration::from_millis(250);
/// The longest wait for the last report of a file that is already written. It only says where the bytes came from.
const LAST_REPORT_WITHIN: Duration = Duration::from_secs(1);
/// The longest time for one request, with all of the peer's retries and restarts.
const ANSWER_WITHIN: Duration = Duration::from_secs(180);
/// The wait for a lost peer before the origin is read directly. systemd restarts the peer after 100 ms.
const RESTART_WAIT: Duration = Duration::from_secs(10);
/// A new client is not connected yet, which counts as a loss only after this time.
const CONNECT_WAIT: Duration = Duration::from_secs(1);

/// One connection for all files of a command.
pub struct Peer {
    client: LocalClient,
    restart_wait: Duration,
    said: Mentions,
}

/// Why a file did not come through the peer.
#[derive(Debug, thiserror::Error)]
#[error("{1}")]
pub struct Failed(pub PeerFailure, pub String);

impl Peer {
    /// A command that fails without the peer waits longer for it.
    pub fn new(client: LocalClient, is_required: bool) -> Self {
        let restart_wait = if is_required { ANSWER_WITHIN } else { RESTART_WAIT };
        Self { client, restart_wait, said: Mentions::default() }
    }

    pub fn is_connected(&self) -> bool {
        *self.client.link().borrow() != LinkState::Down
    }

    pub fn reports(&self) -> FileReports {
        self.client.file_reports()
    }

    pub async fn next_report(
        &self,
        reports: &mut FileReports,
        request: GetFile,
    ) -> Result<(FileProgress, Option<File>), ClientError> {
        self.while_up(reports.next(request, REPORT_EVERY, ANSWER_WITHIN)).await
    }

    pub async fn read(&self, read: ReadFile) -> Result<(FileBytes, Option<File>), ClientError> {
        self.while_up(self.client.read_file(read, ANSWER_WITHIN)).await
    }

    /// One report, without a wait for the file.
    pub async fn report_now(&self, request: GetFile) -> Option<FileProgress> {
        let request = GetFile { ahead: false, ..request };
        Some(self.client.get_file(request, Duration::ZERO, LAST_REPORT_WITHIN).await.ok()?.0)
    }

    /// Prints a notice once for all files.
    pub fn say(&self, text: &str) {
        if self.said.is_first(text) {
            notice(text);
        }
    }

    async fn while_up<T>(
        &self,
        call: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        tokio::select! {
            biased;
            answer = node_peer::unless_forwarded(&self.client, call) => answer,
            () = self.stays_down() => Err(unavailable(format!("the peer did not restart within {:?}", self.restart_wait))),
        }
    }

    async fn stays_down(&self) {
        let (mut link, wait) = (self.client.link(), self.restart_wait);
        let is_up = |state: &LinkState| *state != LinkState::Down;
        let _ = timeout(CONNECT_WAIT, link.wait_for(is_up)).await;
        while link.wait_for(|state| !is_up(state)).await.is_ok() {
            self.say(&format!("lost the connection to the peer; waiting up to {wait:?} for it to restart"));
            if timeout(wait, link.wait_for(is_up)).await.is_err() {
                return;
            }
        }
    }
}

impl Failed {
    pub fn of(error: anyhow::Error) -> Self {
        let error = match error.downcast::<ClientError>() {
            Ok(error) => error,
            // An error of the output, which the origin would not cure.
            Err(error) => return Self(PeerFailure::File, format!("{error:#}")),
        };
        let failure = match error.reason() {
            Reason::Unauthorized => PeerFailure::Denied,
            Reason::NotFound => PeerFailure::File,
            Reason::Misnamed => PeerFailure::Mismatch,
            Reason::RateLimited => PeerFailure::RateLimited,
            _ => PeerFailure::Peer,
        };
        Self(failure, node_peer::message(error))
    }
}
