//! The chunks of a layer, as its index has them.

use std::os::unix::fs::FileExt;
use std::sync::Arc;

use d7y_image::{Chunk, Codec, LayerIndex, LayerTrace, Spans, TrustError};
use d7y_types::ByteRange;

use crate::error::StoreError;
use crate::task::StoredTask;
use crate::verify::{hash, verified};

impl StoredTask {
    pub fn chunk_count(&self) -> u32 {
        self.table.prefixes.len() as u32
    }

    /// Reads the index where the layer has not been used for a while.
    pub fn chunks(&self) -> Result<Arc<[Chunk]>, StoreError> {
        self.table.chunks(|| Ok(LayerIndex::chunks_of(&self.signed_index()?).map_err(TrustError::from)?))
    }

    /// True where each chunk can be read from the origin by itself.
    pub fn has_spans(&self) -> bool {
        self.has_spans
    }

    /// Reads the index.
    pub fn spans(&self) -> Result<Spans, StoreError> {
        let spans = LayerIndex::spans_in(&self.signed_index()?);
        spans.ok_or(StoreError::Damaged {
            path: self.file("index"),
            problem: "it lacks the table that maps chunks to registry byte ranges",
        })
    }

    /// The trace that was published with the index. Reads the index.
    pub fn published_trace(&self) -> LayerTrace {
        let signed = self.has_spans.then(|| self.signed_index().ok()).flatten();
        signed.as_deref().map(LayerIndex::trace_in).unwrap_or_default()
    }

    /// Checks bytes of the device. The digests of a span stand in its frame: without that it counts as lost.
    pub(crate) fn is_chunk(&self, chunk: &Chunk, data: &[u8]) -> bool {
        if chunk.codec != Codec::Span {
            return hash(data) == chunk.hash;
        }
        let ([_, pack], mut frame) = (self.files(), vec![0; chunk.frame_bytes as usize]);
        pack.read_exact_at(&mut frame, chunk.pack_offset).is_ok()
            && verified(chunk, &frame).is_ok_and(|right| *right == *data)
    }

    /// Those that are in memory.
    pub fn held_chunks(&self) -> Option<Arc<[Chunk]>> {
        self.table.held()
    }

    pub(crate) fn chunk(&self, number: u32) -> Result<Chunk, StoreError> {
        let chunk = self.chunks()?.get(number as usize).copied();
        chunk.ok_or(StoreError::Damaged {
            path: self.file("index"),
            problem: "it has fewer chunks than expected",
        })
    }

    /// Chunk numbers that overlap a range of the device.
    pub fn chunks_in(&self, range: ByteRange) -> Result<std::ops::Range<u32>, StoreError> {
        let chunks = self.chunks()?;
        let first = chunks.partition_point(|c| c.device_range().end() <= range.offset);
        let last = chunks.partition_point(|c| c.device_range().offset < range.end());
        Ok(first as u32..last.max(first) as u32)
    }
}
