//! The stages that a piece from another peer passes after it was received: decode, verify, write and commit.
//!
//! The stages overlap with receiving, and run on as many cores as the process may use. [`Workers`] are the threads, which all tasks
//! share. A piece that was requested by its index goes through [`keep`], in any order. Pieces that arrive before their index are
//! verified in any order too, and [`Ordered`] commits them in sequence. [`FileDigest`] hashes a whole file beside these stages.

mod digest;
mod ordered;
mod workers;

use bytes::Bytes;
use d7y_image::Chunk;
use d7y_store::{Layer, Store, StoreError};

pub use self::digest::FileDigest;
pub use self::ordered::Ordered;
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
    let Ok(data) = d7y_store::verified(chunk, frame) else { return Settled::Rejected };
    match store.keep(layer, number, frame, &data) {
        Ok(()) => Settled::Kept,
        Err(StoreError::Full(_)) => Settled::Uncached(data.into_owned().into()),
        Err(error) => {
            tracing::error!(error = chain(&error), "a chunk could not be written and is served uncached");
            Settled::Uncached(data.into_owned().into())
        }
    }
}
