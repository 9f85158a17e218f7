//! Periodic care for writes that the disk refused after they were accepted, and for the memory held by layers that nobody uses.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use d7y_store::{Scrub, Store, StoredTask, Unwritten};

use crate::services::Services;
use d7y_peer_engine::failure::chain;
use d7y_peer_engine::fetch::downloader::ensure::Lost;

/// Between one look and the next. By then the kernel has written most of it by itself: dirty pages expire after 30 s.
const EVERY: Duration = Duration::from_secs(60);

/// Waits, from time to time, for the disk to take what was kept, and looks at what it has refused: that is mended, or no
/// longer believed and fetched. Never ends.
pub async fn watch(services: Arc<Services>, store: Arc<Store>) {
    let mut refused_before = HashSet::new();
    loop {
        tokio::time::sleep(EVERY).await;
        store.rest(EVERY);
        for task in store.tasks().into_iter().filter(|task| task.has_written()) {
            let (store, written) = (store.clone(), task.clone());
            let looked = tokio::task::spawn_blocking(move || write_out(&store, &written)).await;
            let Ok(Some(lost)) = looked else {
                refused_before.remove(&task.digest());
                continue;
            };
            // Once: a disk that goes on refusing would be given the same again every minute. Readers still ask.
            if refused_before.insert(task.digest())
                && let Err(error) = services.engine.downloader.refetch(&task, lost).await
            {
                tracing::warn!(layer = %task.digest(), error = chain(&error), "failed to download chunks again after a disk write error");
            }
        }
    }
}

/// Writes a layer out and returns the lost chunks, if the disk has refused any.
fn write_out(store: &Arc<Store>, task: &Arc<StoredTask>) -> Option<Lost> {
    let Unwritten { error, chunks } = task.write_out()?;
    tracing::warn!(layer = %task.digest(), chunks = chunks.len(), %error, "failed to write a layer to disk; checking it again");
    let mut scrub = Scrub::begin(store, task).ok()?;
    let mut lost = Lost::default();
    for number in chunks {
        lost.note(number, &scrub.check(number).unwrap_or_default());
    }
    Some(lost)
}
