//! The stages that every piece passes after it was received: decode, verify, write and commit. No other module writes a piece.
//!
//! The stages overlap with receiving, and run on as many cores as the process may use. [`Workers`] are the threads, which all tasks
//! share. A piece that was requested by its index goes through [`keep`], in any order. Pieces without an index are hashed in any order
//! too, and [`ordered`] commits them in sequence: [`staged`] takes those of a peer, and [`FilePieces`] those of an origin.
//! While the disk is behind, the store keeps a piece in its write buffer, and the stages go on.
//! [`FileDigest`] hashes a whole file beside these stages. The layer builder has its own workers, and ends in one of the [`sinks`].

mod digest;
mod file;
mod ordered;
pub(crate) mod sinks;
pub(crate) mod staged;
mod workers;

use bytes::Bytes;
use d7y_image::Chunk;
use d7y_store::{Store, StoreError, StoredTask};

pub use self::digest::FileDigest;
pub use self::file::FilePieces;
pub use self::workers::Workers;
use crate::failure::chain;

/// The result of [`keep`].
pub enum Settled {
    Kept,
    Uncached(Bytes),
    Rejected,
}

/// Blocks a thread of the runtime's blocking pool until the store may take the task's next piece.
pub(crate) fn wait_for_room(room: impl Future<Output = ()>) {
    let mut room = std::pin::pin!(room);
    if futures_util::FutureExt::now_or_never(&mut room).is_none() {
        tokio::runtime::Handle::current().block_on(room);
    }
}

/// Decodes and verifies a frame, and has `write` store its data.
pub fn keep(chunk: &Chunk, frame: &[u8], write: impl FnOnce(&[u8]) -> Result<(), StoreError>) -> Settled {
    let Ok(data) = d7y_store::verified(chunk, frame) else { return Settled::Rejected };
    match write(&data) {
        Ok(()) => Settled::Kept,
        Err(StoreError::Full(_)) => Settled::Uncached(Bytes::copy_from_slice(&data)),
        Err(error) => {
            tracing::error!(
                error = chain(&error),
                "failed to write a chunk to disk; serving it without caching it"
            );
            Settled::Uncached(Bytes::copy_from_slice(&data))
        }
    }
}

/// Stores a verified chunk, with its frame if that is the one in the index. Returns the data if the store has no space for it.
pub(crate) fn keep_verified(
    store: &Store,
    task: &StoredTask,
    number: u32,
    frame: Option<&[u8]>,
    data: &[u8],
) -> Result<Settled, StoreError> {
    match store.keep_from_origin(task, number, frame, data) {
        Err(StoreError::Full(_)) => Ok(Settled::Uncached(Bytes::copy_from_slice(data))),
        kept => kept.map(|()| Settled::Kept),
    }
}
