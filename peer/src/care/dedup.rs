//! Takes the chunks that other layers of this node hold, where nobody waits for them. Layers take turns, and the disk rests for as
//! long as it has worked.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Instant;

use d7y_store::{Layer, Store, StoreError};

use crate::services::Services;
use d7y_peer_engine::failure::chain;

/// Chunks taken in one turn, some 4 MiB.
const TURN_CHUNKS: usize = 64;

/// Runs for as long as the peer does.
pub async fn run(services: Arc<Services>, store: Arc<Store>) {
    let mut line: VecDeque<(Weak<Layer>, Vec<u32>)> = VecDeque::new();
    loop {
        for layer in services.engine.downloader.dedup().take_due().iter().filter_map(Weak::upgrade) {
            line.retain(|(known, _)| !std::ptr::eq(known.as_ptr(), Arc::as_ptr(&layer)));
            // Backwards: the next ones are taken from the end.
            line.push_back((Arc::downgrade(&layer), layer.with_duplicates().into_iter().rev().collect()));
        }
        let Some((waiting, mut left)) = line.pop_front() else {
            services.engine.downloader.dedup().more_due().await;
            continue;
        };
        let Some(layer) = waiting.upgrade().filter(|layer| store.holds(layer)) else { continue };
        let began = Instant::now();
        // After a failure readers still find the chunks where they are.
        if take(&store, &layer, left.split_off(left.len().saturating_sub(TURN_CHUNKS))).await {
            match left.is_empty() {
                true => finish(&services, layer).await,
                false => line.push_back((waiting, left)),
            }
        }
        tokio::time::sleep(began.elapsed()).await;
    }
}

async fn take(store: &Arc<Store>, layer: &Arc<Layer>, numbers: Vec<u32>) -> bool {
    let (store, to) = (store.clone(), layer.clone());
    let take =
        move || numbers.into_iter().rev().try_for_each(|number| store.take_duplicate(&to, number).map(drop));
    match tokio::task::spawn_blocking(take).await {
        Ok(Ok(())) | Err(_) => true,
        Ok(Err(StoreError::Full(_))) => false,
        Ok(Err(error)) => {
            tracing::warn!(layer = %layer.digest(), error = chain(&error), "failed to reuse chunks from other layers");
            false
        }
    }
}

async fn finish(services: &Services, layer: Arc<Layer>) {
    tracing::debug!(layer = %layer.digest(), bytes = layer.reused_bytes(), "reused chunks from other layers");
    services.engine.downloader.duplicates_taken(layer).await;
}
