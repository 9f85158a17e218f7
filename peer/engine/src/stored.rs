//! Calls of the store that may wait for the disk, and must not block the runtime.

use std::error::Error;
use std::sync::Arc;

use d7y_chassis::buffers::Buffer;
use d7y_image::MAX_CHUNK_BYTES;
use d7y_store::{Store, StoredTask};
use d7y_types::{Sha256Digest, TaskId};
use ring::digest::{Context, SHA256};

use crate::failure::{OpenFailure, chain, internal};

/// Runs `work` on the blocking pool. Its error or panic is an internal failure.
pub async fn on_disk<T: Send + 'static, E: Error + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, OpenFailure> {
    tokio::task::spawn_blocking(work).await.map_err(internal)?.map_err(internal)
}

/// Records a fact about a layer's access. A failure only costs another check after a restart.
pub async fn mark<E: Error + Send + 'static>(
    store: &Arc<Store>,
    task: &Arc<StoredTask>,
    write: impl FnOnce(&Store, &Arc<StoredTask>) -> Result<(), E> + Send + 'static,
) {
    let (store, marked) = (store.clone(), task.clone());
    if let Err(failure) = on_disk(move || write(&store, &marked)).await {
        tracing::debug!(layer = %task.digest(), error = failure.message, "failed to record on disk who may read an image layer");
    }
}

/// The store's task. A small file may have to be read first (`docs/adr/0020`); one that cannot be read counts as absent.
pub async fn load(store: &Arc<Store>, task: TaskId) -> Option<Arc<StoredTask>> {
    let found = store.task(task);
    if found.is_some() || !store.is_in_segment(task) {
        return found;
    }
    let store = store.clone();
    let loaded = tokio::task::spawn_blocking(move || store.load(task)).await.ok()?;
    loaded
        .inspect_err(|error| tracing::warn!(%task, error = chain(error), "failed to read a small file from the peer's cache"))
        .ok()?
}

/// The same, unless the task's files were deleted or damaged.
pub async fn load_intact(store: &Arc<Store>, task: TaskId) -> Option<Arc<StoredTask>> {
    let (known, store) = (load(store, task).await?, store.clone());
    let looked = known.clone();
    let look = move || store.forget_if_deleted(&looked) || store.forget_if_damaged(&looked);
    let deleted = tokio::task::spawn_blocking(look).await;
    (!deleted.unwrap_or(false)).then_some(known)
}

/// Removes a wrong copy, so that no other peer gets it from here. A copy that is mounted, or cannot be removed, stays.
pub async fn discard(store: &Arc<Store>, wrong: Option<Arc<StoredTask>>) {
    if let Some(wrong) = wrong {
        let store = store.clone();
        let _ = tokio::task::spawn_blocking(move || store.drop_damaged(&wrong)).await;
    }
}

/// The sha256 of a whole file as it lies on the disk. Blocks.
pub fn digest_of(task: &StoredTask) -> Result<Sha256Digest, OpenFailure> {
    let (mut hash, mut buffer) = (Context::new(&SHA256), Buffer::new(MAX_CHUNK_BYTES as usize));
    for at in (0..task.content_bytes()).step_by(buffer.len()) {
        let part = &mut buffer[..(task.content_bytes() - at).min(MAX_CHUNK_BYTES) as usize];
        task.read_device(part, at).map_err(internal)?;
        hash.update(part);
    }
    Ok(Sha256Digest(hash.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")))
}
