//! Limits the number of files whose discarded pieces are fetched again at once.
//!
//! A seed reads only a few files from an origin at a time, at its disk's rate. If a node waited for all shards of a model at once, most would
//! get nothing for minutes, and the node would read those from the origin itself.

use std::pin::pin;

use d7y_peer_core::policy::{REFILL_AFTER, REFILLS_AT_ONCE};
use tokio::sync::Semaphore;
use tokio::time::timeout;

pub(super) struct RefillTurns(Semaphore);

impl Default for RefillTurns {
    fn default() -> Self {
        Self(Semaphore::new(REFILLS_AT_ONCE))
    }
}

impl RefillTurns {
    /// Runs `refill` in its turn. It goes on without the turn once `progress` has stopped changing, so that one origin's outage does not
    /// hold up other files.
    pub async fn run<T>(&self, refill: impl Future<Output = T>, progress: impl Fn() -> u32) -> T {
        let (turn, mut refill) = (self.0.acquire().await, pin!(refill));
        loop {
            let before = progress();
            match timeout(REFILL_AFTER, &mut refill).await {
                Ok(result) => return result,
                Err(_) if progress() == before => break,
                Err(_) => {}
            }
        }
        drop(turn);
        refill.await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_refill_waits_only_for_those_that_make_progress() {
        for (pieces_per_second, expected) in [(1, REFILL_AFTER * 5), (0, REFILL_AFTER)] {
            let (turns, began) = (RefillTurns::default(), Instant::now());
            let progress = || began.elapsed().as_secs() as u32 * pieces_per_second;
            let earlier = (0..REFILLS_AT_ONCE).map(|_| turns.run(sleep(REFILL_AFTER * 5), progress));
            let (_, waited) = tokio::join!(join_all(earlier), turns.run(async { began.elapsed() }, || 0));
            assert_eq!(waited, expected);
        }
    }
}
