//! Writes a staged piece to the device, at once or through the write buffer.

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use d7y_image::{Chunk, Codec};

use super::{Keep, Staging};
use crate::buffer::{Piece, PieceFiles, Place, is_worth_buffering, piece_of};
use crate::error::StoreError;

impl Staging {
    /// Whether a download in order may take another piece now.
    pub fn has_room(&self) -> bool {
        self.backlog.has_room_after(0)
    }

    /// Waits until [`Self::has_room`].
    pub async fn room(&self) {
        self.backlog.room().await;
    }

    /// From now on all pieces go to the page cache at once, because a caller needs them in the file.
    pub fn write_through(&self) {
        self.backlog.bypass();
    }

    /// Sets whether the pieces that come from now on may be discarded once they were read, because they can be fetched again.
    pub fn allow_discards(&self, are_allowed: bool) {
        let is_first_attempt = !self.has_lost_pieces.load(Ordering::Relaxed);
        self.may_discard
            .store(are_allowed && is_first_attempt && self.reference.has_origin(), Ordering::Relaxed);
    }

    /// Whether a download that has received a file up to this byte may take another piece. True once all those bytes are staged, when the
    /// download waits for [`Self::room`] instead.
    pub fn may_run_ahead(&self, received_bytes: u64) -> bool {
        let staged_bytes = self.end();
        received_bytes <= staged_bytes || self.backlog.has_room_after(received_bytes - staged_bytes)
    }

    /// True unless a staged piece is buffered or discarded.
    pub fn is_written(&self, number: u32) -> bool {
        matches!(self.backlog.place(number), Place::File)
    }

    pub(crate) fn shared(self) -> Arc<Self> {
        let shared = Arc::new(self);
        shared.backlog.write_to(Arc::<Self>::downgrade(&shared));
        shared
    }

    /// True while the chunks of a seed's layer do not fit into the buffer. They should then come with a compressed copy.
    pub fn overflows(&self) -> bool {
        matches!(self.keep, Keep::Layer { is_mounted: false }) && self.backlog.overflows()
    }

    /// The form in which a builder's chunk waits, if the layer overflows. Its `frame` may be a compressed copy.
    pub(crate) fn overflow(&self, chunk: &Chunk, frame: &[u8]) -> Option<Piece> {
        let held = self.overflows().then(|| Bytes::copy_from_slice(frame))?;
        let raw_bytes = (held.len() < chunk.frame_bytes as usize).then(|| chunk.bytes());
        Some(Piece { data: Some(held.clone()), frame: Some(held), is_overflow: true, raw_bytes })
    }

    pub(crate) fn push(&self, chunk: Chunk, data: &[u8], overflow: Option<Piece>) -> Result<u32, StoreError> {
        self.append(chunk, |number| {
            // Loaders read a file's header again, and ranges of the origin are compared with it.
            let may_discard = number > 0 && self.may_discard.load(Ordering::Relaxed);
            let copy = || piece_of(Some(data), Some(data));
            let is_buffered = chunk.codec != Codec::Zero
                && (overflow.is_some_and(|piece| self.backlog.offer(number, || piece, false, None))
                    || (self.may_buffer(&chunk) && self.backlog.offer(number, copy, may_discard, None)));
            if is_buffered { Ok(()) } else { self.write(&chunk, data) }
        })
    }

    /// The download of a file waits for room in the buffer. A layer's builder does not, because containers wait for its index.
    fn may_buffer(&self, chunk: &Chunk) -> bool {
        let bytes = self.reference.bytes().unwrap_or(chunk.device_range().end());
        self.keep != Keep::Memory
            && is_worth_buffering(&self.reference, bytes)
            && (self.reference.is_verbatim() || self.has_room())
    }

    fn write(&self, chunk: &Chunk, data: &[u8]) -> io::Result<()> {
        let offset = chunk.device_range().offset;
        self.device.write_all_at(data, offset)?;
        if self.keep != Keep::Memory && !data.is_empty() {
            self.backlog.wrote(&self.device, offset, data.len());
        }
        Ok(())
    }
}

impl PieceFiles for Staging {
    fn write_buffered(&self, number: u32, piece: &Piece) -> Result<(), StoreError> {
        // The piece was offered just before its record was added.
        drop(self.appending.lock());
        let Some(chunk) = self.pieces.lock().chunks.get(number as usize).copied() else { return Ok(()) };
        self.write(&chunk, piece.data.as_deref().unwrap_or_default())
            .map_err(StoreError::io(&self.directory))?;
        self.record_proven()
    }
}
