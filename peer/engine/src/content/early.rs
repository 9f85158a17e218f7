//! The origin as the source of a file's early pieces.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use d7y_image::{Chunk, Codec};
use d7y_origin::{FileAccess, FileParts};
use d7y_peer_core::policy::{EARLY_BYTES_AT_A_LIMIT, EARLY_GROUP_PIECES, FAR_AHEAD_BYTES};
use d7y_store::Staging;
use d7y_types::{BLOCK_BYTES, ByteRange, ChunkHash, Content, FileRef};
use futures_util::{StreamExt, stream};
use tokio::sync::OnceCell;

use super::OriginReads;
use super::file::piece_bytes;
use crate::progress::early::{EarlyPieces, Layout, Signed};

/// Less than the shortest piece, so that the range does not begin at 0.
const PROBE_BYTES: u64 = 16 << 10;

impl OriginReads {
    /// The pieces of a file that is being staged, if some may be fetched before their turn. A task with a rate limit comes in order.
    pub fn early_layout(&self, staging: &Staging) -> Option<Layout> {
        let Content::File(file) = staging.reference() else { return None };
        let layout = Layout { file_bytes: file.version.bytes?, piece_bytes: piece_bytes(&file.version) };
        let is_regular = staging.chunk(0).is_none_or(|(first, _)| first.bytes() == layout.piece_bytes);
        let is_plain = file.blob().is_none() && self.rates.portion(file.task()).is_none();
        (layout.file_bytes > FAR_AHEAD_BYTES && is_regular && is_plain).then_some(layout)
    }

    pub(super) fn early_from_origin(
        &self,
        staging: &Arc<Staging>,
        file: &FileRef,
        access: &FileAccess,
    ) -> Option<Arc<EarlyPieces>> {
        let (layout, parts, task) =
            (self.early_layout(staging)?, self.origin.file_parts(file, access)?, file.task());
        // The download pays the rate limit for these bytes only when it takes them, so only a few may run ahead of a limit.
        let is_limited = self.rates.back_to_source.portion() != usize::MAX;
        let (most, taken) =
            (if is_limited { EARLY_BYTES_AT_A_LIMIT } else { u64::MAX }, Arc::new(AtomicU64::new(0)));
        let (trust, staged, probe) = (self.trust.clone(), Arc::downgrade(staging), Arc::new(OnceCell::new()));
        let read = move |number: u32| {
            let (parts, trust, staged, probe) = (parts.clone(), trust.clone(), staged.clone(), probe.clone());
            let is_allowed = taken.fetch_add(layout.piece_bytes, Ordering::Relaxed) < most;
            async move {
                is_allowed.then_some(())?;
                (*probe.get_or_init(|| gives_ranges(&parts, staged)).await)?;
                let data = parts.read(layout.range(number)).await.ok()?;
                let sign = move || {
                    let (chunk, data) = piece_of(data);
                    let seal = trust.seal_pieces(task, &layout.statement(number, &chunk));
                    (number, Signed { chunk, seal }, data)
                };
                tokio::task::spawn_blocking(sign).await.ok()
            }
        };
        let source = move |numbers| {
            let pieces =
                stream::iter(numbers).map(read.clone()).buffer_unordered(EARLY_GROUP_PIECES as usize);
            pieces.filter_map(std::future::ready).boxed()
        };
        Some(EarlyPieces::new(self.store.clone(), task, layout, staging.len(), Box::new(source)))
    }
}

/// `None` unless a range has the bytes that the first response had at the end of its first piece.
async fn gives_ranges(parts: &FileParts, staging: Weak<Staging>) -> Option<()> {
    let (first, place) = staging.upgrade()?.chunk(0)?;
    let range = ByteRange::new(first.bytes() - PROBE_BYTES, PROBE_BYTES);
    let sent = parts.read(range).await.ok()?;
    let compare = move || {
        let mut known = vec![0; sent.len()];
        let is_read = first.codec == Codec::Zero || place.read_exact_at(&mut known, range.offset).is_ok();
        (is_read && known == sent).then_some(())
    };
    tokio::task::spawn_blocking(compare).await.ok()?
}

/// Pads bytes to whole blocks, and makes their record.
fn piece_of(mut data: Vec<u8>) -> (Chunk, Bytes) {
    data.resize(data.len().next_multiple_of(BLOCK_BYTES as usize), 0);
    let (blocks, frame_bytes) = ((data.len() as u64 / BLOCK_BYTES) as u32, data.len() as u32);
    let hash = ChunkHash(*blake3::hash(&data).as_bytes());
    (Chunk { device_block: 0, blocks, pack_offset: 0, frame_bytes, codec: Codec::Raw, hash }, data.into())
}
