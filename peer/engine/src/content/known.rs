//! Reads pieces of a file whose index is known from its origin, for refills and for a seed with a slow disk.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use d7y_image::{Chunk, Codec};
use d7y_origin::is_resumable;
use d7y_store::Layer;
use d7y_types::{ByteRange, Content, FailureCode};

use super::OriginReads;
use crate::failure::OpenFailure;

impl OriginReads {
    /// True for a file whose origin may be read a second time to spare a reader a slow disk. Budgets and rate limits forbid that, and
    /// without a digest or a version the second response could be another file.
    pub fn may_read_twice(&self, content: &Content) -> bool {
        let Content::File(file) = content else { return false };
        file.has_origin()
            && file.blob().is_none()
            && is_resumable(&file.version, file.digest)
            && !self.origin.budgets().covers(file.host())
            && self.rates.back_to_source.portion() == usize::MAX
            && self.rates.portion(file.task()).is_none()
    }

    /// Counts and verifies the origin's response to [`range_of`] these pieces, and cuts it into them.
    pub(super) async fn verified_pieces(
        &self,
        file: &Layer,
        chunks: Arc<[Chunk]>,
        pieces: Range<u32>,
        mut data: Vec<u8>,
    ) -> Result<Vec<Bytes>, OpenFailure> {
        self.count_origin_bytes(file.digest(), &data).await;
        let verify = move || {
            let chunks = &chunks[pieces.start as usize..pieces.end as usize];
            // The last piece of a file is padded.
            data.resize(chunks.iter().map(Chunk::bytes).sum::<u64>() as usize, 0);
            let mut rest = Bytes::from(data);
            let cut = chunks.iter().map(|chunk| (chunk, rest.split_to(chunk.bytes() as usize)));
            cut.map(|(chunk, piece)| check(chunk, &piece).map(|()| piece)).collect()
        };
        tokio::task::spawn_blocking(verify).await.map_err(|panic| OpenFailure::internal(&panic))?
    }
}

/// The bytes of the file that these pieces hold. There must be at least one piece.
pub(super) fn range_of(file: &Layer, chunks: &[Chunk], pieces: &Range<u32>) -> ByteRange {
    let start = chunks[pieces.start as usize].device_range().offset;
    ByteRange::new(
        start,
        chunks[pieces.end as usize - 1].device_range().end().min(file.content_bytes()) - start,
    )
}

pub(super) fn check(chunk: &Chunk, piece: &[u8]) -> Result<(), OpenFailure> {
    let is_right = match chunk.codec {
        Codec::Zero => piece.iter().all(|byte| *byte == 0),
        _ => blake3::hash(piece).as_bytes() == &chunk.hash.0,
    };
    let problem = "the origin sent data that does not match the file's index";
    is_right.then_some(()).ok_or_else(|| OpenFailure::new(FailureCode::Changed, problem))
}
