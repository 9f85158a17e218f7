//! Moves the missing files of a volume to new credentials. A file keeps its old ones until its origin has accepted the new ones.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use d7y_sources::{Source, pinned};
use d7y_types::ByteRange;
use d7y_volume::{Access, Reason};
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, timeout, timeout_at};

use super::{ANSWER_TIMEOUT, Admitted, Copy, Files, Got, Mounted};
use crate::failure;

/// A read that its origin refuses waits this long for new credentials. The kubelet sends a pod's Secret every 60 to 90 s.
const RENEWAL_WAIT: Duration = Duration::from_secs(100);
/// The pause after the origin has refused the new credentials, or has not answered.
const REPEAT_AFTER: Duration = Duration::from_secs(30);
/// An attempt ends after this many failures, so that a wrong key does not cost a request for each file.
const MAX_FAILURES: usize = 16;

impl Files {
    /// `source` has the credentials of `access`.
    pub fn renew(&self, source: Source, access: &Access) {
        self.policy.redactor.learn(access);
        self.volume.renewed.send_replace(Some(Arc::new(source)));
    }

    /// Never returns.
    pub(super) async fn readmit_files(&self) {
        let mut renewed = self.volume.renewed.subscribe();
        loop {
            let source = renewed.borrow_and_update().clone();
            let is_done = match source {
                Some(source) => self.readmit_all(&source).await,
                None => true,
            };
            let _ = timeout(if is_done { Duration::MAX } else { REPEAT_AFTER }, renewed.changed()).await;
        }
    }

    pub(super) async fn fetch_until_renewed(
        self: &Arc<Self>,
        number: usize,
        range: ByteRange,
    ) -> Result<Got> {
        let (mut readmitted, deadline) = (self.volume.readmitted.subscribe(), Instant::now() + RENEWAL_WAIT);
        loop {
            let error = match self.fetch(number, range).await {
                Err(error)
                    if self.policy.socket.is_some() && failure::of(&error).reason == Reason::Denied =>
                {
                    error
                }
                got => return got,
            };
            let renewal = async {
                let _ = readmitted.changed().await;
                let mut state = self.all[number].state.subscribe();
                drop(state.wait_for(|state| !matches!(state.copy, Copy::Failed(_))).await);
            };
            if Instant::now() >= deadline || timeout_at(deadline, renewal).await.is_err() {
                return Err(error);
            }
        }
    }

    /// Returns true if all missing files use `source` now.
    async fn readmit_all(&self, source: &Arc<Source>) -> bool {
        let attempts = stream::iter(&self.all).map(|file| self.readmit(file, source));
        let (mut attempts, mut failures, mut has_changed) =
            (attempts.buffer_unordered(pinned::SIDE_BY_SIDE), 0, false);
        while failures < MAX_FAILURES
            && let Some(attempt) = attempts.next().await
        {
            failures += usize::from(attempt.is_err());
            has_changed |= attempt.unwrap_or_default();
        }
        if has_changed {
            self.volume.readmitted.send_replace(());
        }
        failures == 0
    }

    /// Returns false if the file needs no change. The peer finds a complete private file only by its old headers.
    async fn readmit(&self, file: &Mounted, source: &Arc<Source>) -> Result<bool> {
        let is_whole = || matches!(file.state.borrow().copy, Copy::Whole(_));
        let is_current =
            file.located.lock().await.as_ref().is_none_or(|(_, it)| Arc::ptr_eq(&it.source, source));
        if is_current || is_whole() {
            return Ok(false);
        }
        let download = timeout(ANSWER_TIMEOUT, pinned::admit(source, &self.origin, &file.found)).await??;
        let (admitted, mut located) =
            (Admitted::new(source, &self.origin, &file.found, download)?, file.located.lock().await);
        if !is_whole() {
            *located = Some((SystemTime::now(), admitted));
        }
        Ok(true)
    }
}
