//! Limits how long containerd waits here for a registry that the peer cannot reach.
//!
//! containerd may reach it, for example through a proxy. It asks the mirror first for each manifest and blob, so the waits add up.

use std::time::Duration;

use d7y_peer_engine::bounded::Lru;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The wait for a registry that has just been silent. Its response ends that state.
const SHORT_WAIT: Duration = Duration::from_secs(1);
/// After this time one request gets the full wait again, so that a slow registry is not given up for ever.
const SILENCE_STANDS: Duration = Duration::from_mins(1);
const MAX_REGISTRIES: usize = 256;

/// The registries that did not respond in time, and when.
#[derive(Default)]
pub struct SilentRegistries(Mutex<Lru<String, Instant, MAX_REGISTRIES>>);

impl SilentRegistries {
    /// Returns `None` if `request` takes longer than `limit`. The limit starts again if it `is_queued`, as for the cluster's budget.
    pub async fn wait<T>(
        &self,
        registry: &str,
        limit: Duration,
        mut is_queued: impl FnMut() -> bool,
        request: impl Future<Output = T>,
    ) -> Option<T> {
        let was_silent = self.0.lock().get(registry).is_some_and(|at| at.elapsed() < SILENCE_STANDS);
        let limit = if was_silent { limit.min(SHORT_WAIT) } else { limit };
        let mut request = Box::pin(request);
        loop {
            if let Ok(response) = tokio::time::timeout(limit, &mut request).await {
                self.0.lock().pop(registry);
                return Some(response);
            }
            if !is_queued() {
                break;
            }
        }
        if !was_silent {
            self.0.lock().put(registry.to_owned(), Instant::now());
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_first_request_waits_long_for_a_silent_registry() {
        let silence = SilentRegistries::default();
        // The pause before a request, the time that it takes, whether the budget holds it, and whether it gets its response.
        let table = [
            (0, 9, false, true),
            (0, 99, true, true),
            (0, 11, false, false),
            (0, 2, false, false),
            (60, 2, false, true),
        ];
        for (pause, takes, is_queued, expected) in table {
            tokio::time::sleep(Duration::from_secs(pause)).await;
            let request = tokio::time::sleep(Duration::from_secs(takes));
            let response = silence.wait("r.example", Duration::from_secs(10), || is_queued, request).await;
            assert_eq!(response.is_some(), expected, "{takes} s");
        }
    }
}
