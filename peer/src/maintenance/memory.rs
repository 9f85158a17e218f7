//! Keeps the memory budget and the write buffer's limit up to date.

use std::sync::Arc;
use std::time::Duration;

use d7y_store::Store;

use crate::services::Services;

/// The interval between readings while the buffer holds pieces: a model's loader can allocate a gigabyte in a second.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// Never ends.
pub async fn follow_memory(services: Arc<Services>, store: Arc<Store>) {
    let mut lag = store.watch_disk();
    loop {
        let (disk, memory, measured) = (store.disk_state(), services.origin.memory().clone(), store.clone());
        let measure = move || {
            let (limit_bytes, free_bytes) = memory.measure(disk.memory_bytes);
            measured.set_memory(limit_bytes, free_bytes).then(d7y_chassis::heap::trim)
        };
        let _ = tokio::task::spawn_blocking(measure).await;
        services.metrics.note_disk(&store.disk_state(), services.engine.uploads.disk_wait());
        if disk.memory_bytes + disk.buffered_bytes > 0 {
            tokio::time::sleep(BUSY_INTERVAL).await;
        } else {
            let _ = tokio::time::timeout(IDLE_INTERVAL, lag.changed()).await;
        }
    }
}
