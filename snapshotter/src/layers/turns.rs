//! The share of each layer in the requests that wait at the peer.
//!
//! The peer's socket carries 1,024 requests at once. If the reads of one stalled image took them all, no other image could be read or pulled.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_types::Sha256Digest;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Requests that a layer can always make. With [`SHARED`], 128 stalled layers still leave 128 requests free.
const RESERVED: usize = 4;
/// Further requests of all layers together.
const SHARED: usize = 384;
/// The most that one layer takes of them. Its reads then cover more than the peer requests from a parent at once.
const SHARED_PER_LAYER: usize = 124;

#[derive(Debug)]
pub struct Turns {
    shared: Arc<Semaphore>,
    /// The layers with reads that have a turn or wait for one.
    layers: Mutex<HashMap<Sha256Digest, Arc<Share>>>,
}

#[derive(Debug)]
struct Share {
    reserved: Arc<Semaphore>,
    shared: Arc<Semaphore>,
    last_success: Mutex<Option<Instant>>,
}

/// The right to have one request at the peer, until it is dropped.
pub(super) struct Turn {
    _permits: (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>),
    share: Arc<Share>,
}

impl Turn {
    pub fn succeed(self) {
        *self.share.last_success.lock() = Some(Instant::now());
    }
}

impl Default for Turns {
    fn default() -> Self {
        Self { shared: Arc::new(Semaphore::new(SHARED)), layers: Mutex::default() }
    }
}

impl Turns {
    /// Waits for a turn until `deadline`. While a read is queued, each success of a read before it moves its deadline to `timeout` after
    /// that success: a long queue on a slow link is no reason for an I/O error.
    pub(super) async fn take(
        &self,
        layer: Sha256Digest,
        deadline: &mut Instant,
        timeout: Duration,
    ) -> Option<Turn> {
        let share = self.share(layer);
        let mut permits = std::pin::pin!(async {
            tokio::select! {
                biased;
                reserved = acquire(&share.reserved) => (reserved, None),
                shared = async { (acquire(&share.shared).await, Some(acquire(&self.shared).await)) } => shared,
            }
        });
        let mut taken = permits.as_mut().now_or_never();
        while taken.is_none() && Instant::now() < *deadline {
            taken = tokio::time::timeout_at((*deadline).into(), &mut permits).await.ok();
            if let Some(success) = *share.last_success.lock() {
                *deadline = (*deadline).max(success + timeout);
            }
        }
        taken.map(|permits| Turn { _permits: permits, share: Arc::clone(&share) })
    }

    fn share(&self, layer: Sha256Digest) -> Arc<Share> {
        let mut layers = self.layers.lock();
        layers.retain(|known, share| *known == layer || Arc::strong_count(share) > 1);
        let share = layers.entry(layer).or_insert_with(|| {
            let [reserved, shared] = [RESERVED, SHARED_PER_LAYER].map(Semaphore::new).map(Arc::new);
            Arc::new(Share { reserved, shared, last_success: Mutex::default() })
        });
        Arc::clone(share)
    }
}

async fn acquire(semaphore: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    Arc::clone(semaphore).acquire_owned().await.expect("never closed")
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn take_all(turns: &Turns, layer: u8) -> Vec<Turn> {
        let take = || turns.take(Sha256Digest([layer; 32]), &mut Instant::now(), HOUR).now_or_never()?;
        std::iter::from_fn(take).collect()
    }

    #[test]
    fn stalled_layers_leave_turns_for_the_next_one() {
        let turns = Turns::default();
        let taken: Vec<_> = (0..128).map(|layer| take_all(&turns, layer)).collect();
        let counts: Vec<_> = taken.iter().map(Vec::len).collect();
        assert_eq!(counts[..5], [128, 128, 128, 16, 4]);
        assert_eq!((counts[127], counts.iter().sum::<usize>()), (4, 1024 - 128));
        drop(taken);
        assert_eq!(take_all(&turns, 127).len(), 128);
        assert_eq!(turns.layers.lock().len(), 1);
    }

    #[tokio::test]
    async fn a_queued_read_gets_more_time_only_if_a_read_before_it_succeeds() {
        for succeeds in [false, true] {
            let turns = Turns::default();
            let (first, mut ahead) = (Instant::now() + HOUR / 2, take_all(&turns, 1));
            let mut deadline = first;
            let end_one = async { ahead.pop().filter(|_| succeeds).map(Turn::succeed) };
            let (turn, _) =
                tokio::join!(biased; turns.take(Sha256Digest([1; 32]), &mut deadline, HOUR), end_one);
            assert!(turn.is_some());
            assert_eq!(deadline > first, succeeds);
        }
    }
}
