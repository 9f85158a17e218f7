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
use d7y_store::{Layer, Store, StoreError};

pub use self::digest::FileDigest;
pub use self::file::FilePieces;
pub use self::workers::Workers;
use crate::failure::chain;

/// The result of [`keep`].
pub(crate) enum Settled {
    Kept,
    Uncached(Bytes),
    Rejected,
}

/// Decodes, verifies and stores a frame.
pub(crate) fn keep(store: &Store, layer: &Layer, number: u32, chunk: &Chunk, frame: &[u8]) -> Settled {
    verify_and(chunk, frame, |data| store.keep(layer, number, frame, data))
}

/// The same for a frame that another peer has sent, and can send again.
pub(crate) fn keep_from_peer(
    store: &Store,
    layer: &Layer,
    number: u32,
    chunk: &Chunk,
    frame: &[u8],
) -> Settled {
    verify_and(chunk, frame, |data| store.keep_from_peer(layer, number, frame, data))
}

/// Blocks a thread of the runtime's blocking pool until the store may take the task's next piece.
pub(crate) fn wait_for_room(room: impl Future<Output = ()>) {
    let mut room = std::pin::pin!(room);
    if futures_util::FutureExt::now_or_never(&mut room).is_none() {
        tokio::runtime::Handle::current().block_on(room);
    }
}

fn verify_and(chunk: &Chunk, frame: &[u8], keep: impl FnOnce(&[u8]) -> Result<(), StoreError>) -> Settled {
    let Ok(data) = d7y_store::verified(chunk, frame) else { return Settled::Rejected };
    match keep(&data) {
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
    layer: &Layer,
    number: u32,
    frame: Option<&[u8]>,
    data: &[u8],
) -> Result<Option<Bytes>, StoreError> {
    match store.keep_from_origin(layer, number, frame, data) {
        Err(StoreError::Full(_)) => Ok(Some(Bytes::copy_from_slice(data))),
        kept => kept.map(|()| None),
    }
}
