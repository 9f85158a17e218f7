//! The origin as the source of a file's early pieces.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use d7y_origin::FileAccess;
use d7y_peer_core::policy::{DETOUR_BYTES, EARLY_GROUP_PIECES, FAR_AHEAD_BYTES};
use d7y_store::Staging;
use d7y_types::{Content, FileRef};
use futures_util::{StreamExt, stream};
use tokio::sync::Semaphore;

use super::OriginReads;
use super::file::piece_bytes;
use crate::progress::early::{EarlyPieces, Layout, Signed};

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
        let (layout, reader, task) = (
            self.early_layout(staging)?,
            self.piece_reader(file, access).filter(|it| it.parts.has_one_content())?,
            file.task(),
        );
        // The download pays the rate limit for these bytes only when it takes them, so only a few may run ahead of a limit.
        // With none, each node's mount would read as many from the origin.
        let is_limited = self.rates.back_to_source.portion() != usize::MAX;
        let (most, taken) = (if is_limited { DETOUR_BYTES } else { u64::MAX }, Arc::new(AtomicU64::new(0)));
        let (trust, origin) = (self.trust.clone(), reader.clone());
        let fitting = (self.origin.memory().free_bytes() / layout.piece_bytes).max(EARLY_GROUP_PIECES.into());
        let room = Arc::new(Semaphore::new(fitting as usize));
        let read = move |numbers: Range<u32>| {
            let (reader, trust, room) = (reader.clone(), trust.clone(), room.clone());
            let is_allowed = taken.fetch_add(layout.span(&numbers).length, Ordering::Relaxed) < most;
            async move {
                is_allowed.then_some(())?;
                let _room = room.acquire_many(numbers.len() as u32).await.ok()?;
                let pieces = reader.read(layout, numbers.clone()).await.ok()?;
                let sign = |(number, (chunk, data))| {
                    let signature = trust.sign_pieces(task, &layout.statement(number, &chunk));
                    (number, Signed { chunk, signature }, data)
                };
                Some(Vec::from_iter(numbers.zip(pieces).map(sign)))
            }
        };
        let source = move |numbers: Range<u32>| {
            // Storage gets a request for each piece, and any other server one for all.
            let (step, end) =
                (if origin.parts.is_at_storage() { 1 } else { EARLY_GROUP_PIECES }, numbers.end);
            let runs = numbers.step_by(step as usize).map(move |first| first..end.min(first + step));
            let pieces = stream::iter(runs).map(read.clone()).buffer_unordered(EARLY_GROUP_PIECES as usize);
            pieces.flat_map(|pieces| stream::iter(pieces.unwrap_or_default())).boxed()
        };
        Some(EarlyPieces::new(self.store.clone(), task, layout, staging.len(), Box::new(source)))
    }
}
