//! Requests to this node's peer. They continue across a restart of the peer, and fail if it stays down.

use std::fs::File;
use std::time::Duration;

use d7y_peer_client::{ClientError, FileReports, LinkState, LocalClient};
use d7y_proto::local::{FileBytes, FileProgress, GetFile, ReadFile, Reason};
use d7y_types::Mentions;
use indicatif::ProgressBar;
use tokio::time::timeout;

use crate::node_peer;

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
pub(super) struct Peer {
    client: LocalClient,
    restart_wait: Duration,
    said: Mentions,
}

impl Peer {
    /// For a command that can read the origin instead.
    pub fn optional(client: LocalClient) -> Self {
        Self { client, restart_wait: RESTART_WAIT, said: Mentions::default() }
    }

    /// For a command that fails without the peer, and therefore waits longer.
    pub fn required(client: LocalClient) -> Self {
        Self { restart_wait: ANSWER_WITHIN, ..Self::optional(client) }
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
        bar: &ProgressBar,
    ) -> Result<(FileProgress, Option<File>), ClientError> {
        self.while_up(reports.next(request, REPORT_EVERY, ANSWER_WITHIN), bar).await
    }

    pub async fn read(
        &self,
        read: ReadFile,
        bar: &ProgressBar,
    ) -> Result<(FileBytes, Option<File>), ClientError> {
        self.while_up(self.client.read_file(read, ANSWER_WITHIN), bar).await
    }

    /// One report, without a wait for the file.
    pub async fn report_now(&self, request: GetFile) -> Option<FileProgress> {
        let report =
            self.client.get_file(GetFile { ahead: false, ..request }, Duration::ZERO, LAST_REPORT_WITHIN);
        Some(report.await.ok()?.0)
    }

    async fn while_up<T>(
        &self,
        call: impl Future<Output = Result<T, ClientError>>,
        bar: &ProgressBar,
    ) -> Result<T, ClientError> {
        tokio::select! {
            biased;
            answer = node_peer::unless_forwarded(&self.client, call) => answer,
            () = self.stays_down(bar) => {
                let message = format!("the peer did not restart within {:?}", self.restart_wait);
                Err(ClientError::Refused { reason: Reason::Unavailable, message })
            }
        }
    }

    /// Prints a notice once for all files.
    pub fn say(&self, notice: &str, bar: &ProgressBar) {
        if self.said.is_first(notice) {
            bar.suspend(|| eprintln!("d7y: {notice}"));
        }
    }

    async fn stays_down(&self, bar: &ProgressBar) {
        let (mut link, wait) = (self.client.link(), self.restart_wait);
        let is_up = |state: &LinkState| *state != LinkState::Down;
        let _ = timeout(CONNECT_WAIT, link.wait_for(is_up)).await;
        while link.wait_for(|state| !is_up(state)).await.is_ok() {
            self.say(
                &format!("lost the connection to the peer; waiting up to {wait:?} for it to restart"),
                bar,
            );
            if timeout(wait, link.wait_for(is_up)).await.is_err() {
                return;
            }
        }
    }
}
