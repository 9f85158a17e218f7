//! The share of each layer in the requests that wait at the peer.
//!
//! The peer's socket carries 1,024 requests at once. If the reads of one stalled image took them all, no other image could be read or pulled.

use std::collections::HashMap;
use std::sync::Arc;

use d7y_types::Sha256Digest;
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
}

/// The right to have one request at the peer, until it is dropped.
pub(super) struct Turn {
    _permits: (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>),
    _share: Arc<Share>,
}

impl Default for Turns {
    fn default() -> Self {
        Self { shared: Arc::new(Semaphore::new(SHARED)), layers: Mutex::default() }
    }
}

impl Turns {
    pub(super) async fn take(&self, layer: Sha256Digest) -> Turn {
        let share = self.share(layer);
        let permits = tokio::select! {
            biased;
            reserved = acquire(&share.reserved) => (reserved, None),
            shared = async { (acquire(&share.shared).await, Some(acquire(&self.shared).await)) } => shared,
        };
        Turn { _permits: permits, _share: share }
    }

    fn share(&self, layer: Sha256Digest) -> Arc<Share> {
        let mut layers = self.layers.lock();
        layers.retain(|known, share| *known == layer || Arc::strong_count(share) > 1);
        let share = layers.entry(layer).or_insert_with(|| {
            let [reserved, shared] = [RESERVED, SHARED_PER_LAYER].map(Semaphore::new).map(Arc::new);
            Arc::new(Share { reserved, shared })
        });
        Arc::clone(share)
    }
}

async fn acquire(semaphore: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    Arc::clone(semaphore).acquire_owned().await.expect("never closed")
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn stalled_layers_leave_turns_for_the_next_one() {
        let turns = Turns::default();
        let take_all = |layer: u8| -> Vec<Turn> {
            std::iter::from_fn(|| turns.take(Sha256Digest([layer; 32])).now_or_never()).collect()
        };
        let taken: Vec<_> = (0..128).map(take_all).collect();
        let counts: Vec<_> = taken.iter().map(Vec::len).collect();
        assert_eq!(counts[..5], [128, 128, 128, 16, 4]);
        assert_eq!((counts[127], counts.iter().sum::<usize>()), (4, 1024 - 128));
        drop(taken);
        assert_eq!(take_all(127).len(), 128);
        assert_eq!(turns.layers.lock().len(), 1);
    }
}
