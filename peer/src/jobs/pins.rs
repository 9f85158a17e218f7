//! A preheat's use of the store's timed pins, and the check that it fits beside them.

use std::sync::Arc;

use bytesize::ByteSize;
use d7y_store::Store;
use d7y_types::{Content, Sha256Digest};

const IN_THE_WAY: &str = "it does not fit into this peer's store beside the pinned content; raise store.limit, or end a pin with --pin-until 0s";

/// Pins the tasks until a time in seconds since 1970, or returns the reason for the job's note.
pub(super) async fn set(store: &Arc<Store>, tasks: &[Sha256Digest], until: u64) -> Result<(), String> {
    let (store, tasks) = (store.clone(), tasks.to_vec());
    let pinned = tokio::task::spawn_blocking(move || store.budget().pin_until(&tasks, until)).await;
    pinned.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

/// The reason why a job of so many bytes is not begun. Files that exceed the limit together would only evict each other.
pub(super) async fn refusal(
    store: &Arc<Store>,
    all: &[Content],
    tasks: &[Sha256Digest],
    bytes: u64,
) -> Option<String> {
    let limit = store.usage().limit_bytes;
    if bytes > limit && all.iter().all(Content::is_verbatim) {
        let [bytes, limit] = [bytes, limit].map(|bytes| ByteSize(bytes).display().si());
        return Some(format!(
            "the files have {bytes}, and this peer's store is too small with {limit}, so none was downloaded; raise store.limit, \
             or select fewer with --include"
        ));
    }
    (!leave_room_for(store, tasks, bytes).await).then(|| IN_THE_WAY.to_owned())
}

/// The store evicts pinned content when nothing else is left. A container may cause that, but a preheat should not.
async fn leave_room_for(store: &Arc<Store>, tasks: &[Sha256Digest], bytes: u64) -> bool {
    let (store, tasks) = (store.clone(), tasks.to_vec());
    let fits = move || {
        let pinned = store.budget().pinned_bytes_except(&tasks);
        pinned == 0 || pinned.saturating_add(bytes) <= store.usage().limit_bytes
    };
    tokio::task::spawn_blocking(fits).await.unwrap_or(true)
}
