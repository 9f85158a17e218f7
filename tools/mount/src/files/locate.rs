//! Finds the URL of a mounted file, and renews it before its signature expires.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};
use d7y_origin::OriginError;
use d7y_sources::{Source, pinned};
use tokio::time::{sleep, timeout};

use super::{ANSWER_TIMEOUT, Admitted, Files, LOCATE_TIMEOUT, Mounted, RETRY_EVERY};

/// Signed URLs last for a quarter of an hour at least.
const LOCATE_EVERY: Duration = Duration::from_secs(300);

impl Files {
    /// The first time, the origin has to give the file to this user, in the version of the plan. Later only the URL is renewed.
    pub(super) async fn locate(&self, file: &Mounted) -> Result<Arc<Admitted>> {
        let mut located = file.located.lock().await;
        let admitted = match &*located {
            Some((since, known)) if since.elapsed().is_ok_and(|age| age < LOCATE_EVERY) => {
                return Ok(known.clone());
            }
            Some((_, known)) => {
                // If this fails, peers may still have the file.
                let _ = timeout(self.read_timeout, known.located.url().refresh()).await;
                known.clone()
            }
            None => {
                let admitting =
                    timeout(ANSWER_TIMEOUT, pinned::admit(&self.source, &self.origin, &file.found));
                let download = admitting.await.context("the file's origin does not answer")??;
                Admitted::new(&self.source, &self.origin, &file.found, download)?
            }
        };
        *located = Some((SystemTime::now(), admitted.clone()));
        Ok(admitted)
    }

    pub(super) async fn locate_with_retries(&self, file: &Mounted) -> Result<Arc<Admitted>> {
        let is_away = |error: &anyhow::Error| {
            error.is::<tokio::time::error::Elapsed>()
                || matches!(
                    error.downcast_ref(),
                    Some(OriginError::Connect { .. } | OriginError::Timeout { .. })
                )
        };
        let began = Instant::now();
        loop {
            // It may wait behind other reads of the file.
            let located = timeout(ANSWER_TIMEOUT, self.locate(file)).await;
            match located.context("the file's origin does not answer").flatten() {
                Err(error) if is_away(&error) && self.waited_since(began) < LOCATE_TIMEOUT => {
                    sleep(RETRY_EVERY).await;
                }
                located => return located,
            }
        }
    }

    /// Ends when a read that `began` then has to wait for the reset of a quota.
    pub(super) async fn meets_quota(&self, began: Instant) {
        while !self.waited_since(began).is_zero() {
            sleep(RETRY_EVERY).await;
        }
    }

    /// The time that counts towards the deadline of a read. It begins again with the reset of a quota that the origin has announced.
    pub(super) fn waited_since(&self, began: Instant) -> Duration {
        let at_hub =
            if let Source::Hub(repository) = &*self.source { repository.hub().quota_reset() } else { None };
        let reset = self.origin.quota_reset().max(at_hub).unwrap_or(began);
        began.elapsed().saturating_sub((reset - began).min(self.all_quota_waits))
    }
}
