//! Counts and downloads the missing chunks of an image for which a pod waits.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use d7y_image::Chunk;
use d7y_store::StoredTask;
use d7y_transfer::HaveGap;
use d7y_types::TaskId;

use super::Downloader;
use crate::fetch::handle::{Brought, FetchError};

/// The chunks that count as missing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Those for which a container would wait on the network.
    Start,
    Complete,
}

/// The index of a layer in the image, and the number of a chunk in that layer.
type Position = (usize, u32);

pub struct ImageChunks<'a> {
    downloader: &'a Downloader,
    layers: Vec<(Arc<StoredTask>, Arc<[Chunk]>)>,
    /// Those of the trace come first.
    order: Vec<Position>,
    traced: usize,
    scope: Scope,
}

impl<'a> ImageChunks<'a> {
    /// The `trace` is not trusted. It may repeat chunks, or name some that do not exist.
    pub async fn open(
        downloader: &'a Downloader,
        incomplete: Vec<Arc<StoredTask>>,
        trace: Vec<(TaskId, u32)>,
        scope: Scope,
    ) -> Result<Self, FetchError> {
        let mut layers = Vec::new();
        for layer in incomplete {
            let table = downloader.wake(&layer).await?;
            layers.push((layer, table));
        }
        let positions: HashMap<_, _> =
            layers.iter().zip(0..).map(|((it, _), at)| (it.digest(), at)).collect();
        let mut seen = HashSet::new();
        let mut order: Vec<Position> =
            trace.iter().filter_map(|(task, number)| Some((*positions.get(task)?, *number))).collect();
        order.retain(|&(at, number)| number < layers[at].0.chunk_count() && seen.insert((at, number)));
        let traced = order.len();
        if scope == Scope::Complete || downloader.config.background {
            let all = layers
                .iter()
                .enumerate()
                .flat_map(|(at, (it, _))| (0..it.chunk_count()).map(move |n| (at, n)));
            order.extend(all.filter(|chunk| !seen.contains(chunk)));
        }
        Ok(Self { downloader, layers, order, traced, scope })
    }

    /// The missing bytes of the trace, and of the whole image.
    pub fn missing_bytes(&self) -> (u64, u64) {
        let sum = |chunks: &[Position]| chunks.iter().map(|chunk| self.missing(*chunk)).sum();
        (sum(&self.order[..self.traced]), sum(&self.order))
    }

    /// Requests the first missing chunks, up to about this many bytes, and waits for them. The caller sets the deadline.
    ///
    /// It does not wait as a reader, because the chunks of a reader that leaves lose the priority that a trace has given them.
    pub async fn fetch(&self, mut bytes: u64) {
        let is_wanted = |chunk: &Position| {
            let rest = bytes;
            bytes = rest.saturating_sub(self.missing(*chunk));
            rest > 0
        };
        let mut wanted: Vec<_> = self.order.iter().copied().take_while(is_wanted).collect();
        wanted.retain(|chunk| self.missing(*chunk) > 0);
        let mut arrivals: Vec<_> =
            self.layers.iter().map(|(layer, _)| self.downloader.arrivals(layer.pack())).collect();
        for (at, (layer, _)) in self.layers.iter().enumerate() {
            let numbers: Vec<_> =
                wanted.iter().filter(|(of, _)| *of == at).map(|(_, number)| *number).collect();
            let request = async |rest| {
                self.downloader.complete(layer.clone(), rest).await;
                Ok(Brought::default())
            };
            // A failure leaves the chunks missing.
            let _ = self.downloader.ensure_chunks(layer, numbers.into_iter(), request).await;
        }
        for chunk in wanted {
            while self.missing(chunk) > 0 {
                let (layer, _) = &self.layers[chunk.0];
                if layer.awaits_disk(chunk.1) {
                    layer.writes_end().await;
                    break;
                }
                if arrivals[chunk.0].next(usize::MAX).await == Err(HaveGap::Closed) {
                    return;
                }
            }
        }
    }

    fn missing(&self, chunk: Position) -> u64 {
        let ((layer, table), number) = (&self.layers[chunk.0], chunk.1);
        let is_here =
            layer.readable().get(number) || (self.scope == Scope::Start && layer.may_be_here(number));
        if is_here { 0 } else { table[number as usize].frame_bytes.max(1).into() }
    }
}
