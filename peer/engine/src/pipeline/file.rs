//! Pieces of a file that a blocking thread reads from an origin or a local file. Workers hash them, and append them in order.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use d7y_image::{Chunk, Codec};
use d7y_store::{Staging, Store, StoreError};
use d7y_types::{BLOCK_BYTES, ChunkHash};

use super::ordered::Ordered;
use super::workers::Workers;

/// Call [`Self::flush`] before the staging files are used in any other way.
pub struct FilePieces {
    writer: Arc<Appender>,
    steps: Ordered<(), StoreError>,
    /// The next piece's offset in the file. The store refuses the piece if another writer has appended one there.
    offset: u64,
}

struct Appender {
    store: Arc<Store>,
    staging: Arc<Staging>,
    written: Box<dyn Fn(u32) + Send + Sync>,
}

impl FilePieces {
    /// The first piece follows those that are staged. `written` is called after each piece, with the number of pieces that are staged.
    pub fn new(
        store: &Arc<Store>,
        staging: &Arc<Staging>,
        workers: &Workers,
        written: impl Fn(u32) + Send + Sync + 'static,
    ) -> Self {
        let panicked = || StoreError::Io {
            path: "staging".into(),
            source: io::Error::other("a thread that writes downloaded data panicked"),
        };
        let writer = Appender { store: store.clone(), staging: staging.clone(), written: Box::new(written) };
        Self { writer: Arc::new(writer), steps: Ordered::new(workers, panicked), offset: staging.end() }
    }

    /// Queues a piece of whole blocks. Blocks while the byte budget is used up. An error is that of an earlier piece, and ends the file.
    pub fn push(&mut self, data: Bytes) -> Result<(), StoreError> {
        self.steps.block_until(Ordered::has_room)?;
        let (writer, offset) = (self.writer.clone(), self.offset);
        self.offset += data.len() as u64;
        self.steps.submit(data.len(), move || {
            let hash = data.iter().any(|byte| *byte != 0).then(|| ChunkHash(*blake3::hash(&data).as_bytes()));
            move || writer.append(offset, &data, hash)
        });
        Ok(())
    }

    /// Blocks until all pieces are written.
    pub fn flush(&mut self) -> Result<(), StoreError> {
        self.steps.block_until(|_| false)
    }
}

impl Appender {
    /// A piece of zeros has no hash.
    fn append(&self, offset: u64, data: &[u8], hash: Option<ChunkHash>) -> Result<(), StoreError> {
        let Self { store, staging, written } = self;
        let pack_offset = staging.last().map_or(0, |last| last.pack_offset + u64::from(last.frame_bytes));
        let device_block = (offset / BLOCK_BYTES) as u32;
        let (codec, hash, frame) =
            hash.map_or((Codec::Zero, ChunkHash([0; 32]), &[][..]), |hash| (Codec::Raw, hash, data));
        let (blocks, frame_bytes) = ((data.len() as u64 / BLOCK_BYTES) as u32, frame.len() as u32);
        let chunk = Chunk { device_block, blocks, pack_offset, frame_bytes, codec, hash };
        let count = store.push(staging, chunk, frame)? + 1;
        // This peer has read it itself.
        staging.prove(count)?;
        written(count);
        Ok(())
    }
}
