//! The memory that indexes take while they are taken apart.

use std::sync::Arc;

use d7y_image::LayerIndex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The memory that all indexes being decoded may take together. The largest is decoded alone.
const MOST_MIB: u32 = 128;

/// The indexes of an image come together, and each may be as large as all may be: one waits for the other.
#[derive(Debug)]
pub struct Decoding(Arc<Semaphore>);

/// For one index, for as long as this lives.
pub type Room = OwnedSemaphorePermit;

impl Default for Decoding {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MOST_MIB as usize)))
    }
}

impl Decoding {
    /// Waits until there is some.
    pub async fn room_for(&self, signed: &[u8]) -> Room {
        let decoded = signed.first_chunk().map_or(0, LayerIndex::decoded_bytes);
        let mib = u32::try_from(decoded >> 20).unwrap_or(u32::MAX).clamp(1, MOST_MIB);
        self.0.clone().acquire_many_owned(mib).await.expect("the semaphore is never closed")
    }
}

#[cfg(test)]
mod tests {
    use d7y_image::INDEX_HEADER_BYTES;
    use futures_util::FutureExt;

    use super::*;

    /// The head of an index whose metadata has so many MiB.
    fn index(mib: u32) -> [u8; INDEX_HEADER_BYTES] {
        let mut header = [0; INDEX_HEADER_BYTES];
        header[21 * 4..22 * 4].copy_from_slice(&(mib << 20).to_le_bytes());
        header
    }

    /// 16 layers of 200,000 files each took a node's peer 667 MiB.
    #[test]
    fn large_indexes_wait_for_each_other() {
        let decoding = Decoding::default();
        let room = |mib| decoding.room_for(&index(mib)).now_or_never();
        let first = room(100).unwrap();
        let small = room(20).expect("there is room beside the first");
        assert!(room(100).is_none());
        drop(first);
        let second = room(100).expect("the first has gone");
        drop((small, second));
        let largest = room(1000).expect("alone, it may take more than all may");
        assert!(room(1).is_none());
        drop(largest);
        assert!(room(1).is_some());
    }
}
