//! [`PieceReader`]: reads pieces of a file from its origin by ranges, for early pieces, refills and a seed with a slow disk.

use std::ops::Range;

use bytes::Bytes;
use d7y_image::{Chunk, Codec};
use d7y_memory::Reserved;
use d7y_origin::{FileAccess, FileParts, OriginError, is_resumable};
use d7y_store::StoredTask;
use d7y_types::{BLOCK_BYTES, ChunkHash, Content, FailureCode, FileRef};

use super::OriginReads;
use crate::failure::{OpenFailure, internal};
use crate::progress::early::Layout;

#[derive(Clone)]
pub(super) struct PieceReader {
    reads: OriginReads,
    pub parts: FileParts,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum PieceError {
    #[error(transparent)]
    Origin(#[from] OriginError),
    /// Another kind of request would not help.
    #[error(transparent)]
    Final(#[from] OpenFailure),
}

/// The bytes of a range count in the memory budget until its last piece is dropped.
struct ReservedBytes {
    data: Vec<u8>,
    _memory: Reserved,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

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

    /// `None` unless the file is at an HTTP origin.
    pub(super) fn piece_reader(&self, file: &FileRef, access: &FileAccess) -> Option<PieceReader> {
        Some(PieceReader { reads: self.clone(), parts: self.origin.file_parts(file, access)? })
    }
}

impl PieceReader {
    /// Reads at least one piece with one request. Each is padded to whole blocks, and comes with its record.
    pub async fn read(&self, layout: Layout, numbers: Range<u32>) -> Result<Vec<(Chunk, Bytes)>, PieceError> {
        let range = layout.span(&numbers);
        let memory = self.reads.origin.memory().reserve(range.length);
        let mut data = self.parts.read(range).await?;
        let cut = move || {
            data.resize(data.len().next_multiple_of(BLOCK_BYTES as usize), 0);
            let data = Bytes::from_owner(ReservedBytes { data, _memory: memory });
            data.chunks(layout.piece_bytes as usize).map(|it| (record_of(it), data.slice_ref(it))).collect()
        };
        Ok(tokio::task::spawn_blocking(cut).await.map_err(internal)?)
    }

    /// The same for a file whose index is known. The pieces are counted, and verified against it.
    pub async fn read_verified(
        &self,
        file: &StoredTask,
        numbers: Range<u32>,
    ) -> Result<Vec<Bytes>, PieceError> {
        let chunks = file.chunks().map_err(internal)?;
        let layout = layout_of(file, &chunks);
        let pieces = self.read(layout, numbers.clone()).await?;
        self.reads.count_origin_bytes(file.digest(), layout.span(&numbers).length as usize).await;
        let verify = |(chunk, (record, piece)): (&Chunk, (Chunk, Bytes))| {
            check(chunk, &piece, record.hash).map(|()| piece)
        };
        Ok(chunks[numbers.start as usize..].iter().zip(pieces).map(verify).collect::<Result<_, _>>()?)
    }
}

pub(super) fn layout_of(file: &StoredTask, chunks: &[Chunk]) -> Layout {
    Layout { file_bytes: file.content_bytes(), piece_bytes: chunks[0].bytes() }
}

/// Fails unless the piece, which has this hash, is the one that the index describes.
pub(super) fn check(chunk: &Chunk, piece: &[u8], hash: ChunkHash) -> Result<(), OpenFailure> {
    let is_right = match chunk.codec {
        Codec::Zero => piece.len() as u64 == chunk.bytes() && piece.iter().all(|byte| *byte == 0),
        _ => hash == chunk.hash,
    };
    let problem = "the origin sent data that does not match the file's index";
    is_right.then_some(()).ok_or_else(|| OpenFailure::new(FailureCode::Changed, problem))
}

fn record_of(piece: &[u8]) -> Chunk {
    let (blocks, frame_bytes) = ((piece.len() as u64 / BLOCK_BYTES) as u32, piece.len() as u32);
    let hash = ChunkHash(*blake3::hash(piece).as_bytes());
    Chunk { device_block: 0, blocks, pack_offset: 0, frame_bytes, codec: Codec::Raw, hash }
}
