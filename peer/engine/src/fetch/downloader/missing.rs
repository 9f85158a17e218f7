//! Counts and downloads the missing chunks of an image for which a pod waits.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use d7y_image::Chunk;
use d7y_store::Layer;
use d7y_types::TaskId;

use super::Downloader;
use crate::fetch::handle::{Brought, FetchError};

/// Chunks come from parents and from other layers, and only their bitmap shows both.
const CHECK_EVERY: Duration = Duration::from_millis(5);

/// The chunks that count as missing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Those for which a container would wait on the network.
    Start,
    Complete,
}

pub struct ImageChunks<'a> {
    downloader: &'a Downloader,
    layers: Vec<(Arc<Layer>, Arc<[Chunk]>)>,
    /// The position of the layer and the number of each chunk. Those of the trace come first.
    order: Vec<(usize, u32)>,
    traced: usize,
    scope: Scope,
}

impl<'a> ImageChunks<'a> {
    /// The `trace` is not trusted. It may repeat chunks, or name some that do not exist.
    pub async fn open(
        downloader: &'a Downloader,
        incomplete: Vec<Arc<Layer>>,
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
        let mut order: Vec<(usize, u32)> =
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
        let sum = |chunks: &[(usize, u32)]| chunks.iter().map(|chunk| self.missing(*chunk)).sum();
        (sum(&self.order[..self.traced]), sum(&self.order))
    }

    /// Requests the first missing chunks, up to about this many bytes, and waits for them. The caller sets the deadline.
    ///
    /// It does not wait as a reader, because the chunks of a reader that leaves lose the priority that a trace has given them.
    pub async fn fetch(&self, mut bytes: u64) {
        let is_wanted = |chunk: &(usize, u32)| {
            let rest = bytes;
            bytes = rest.saturating_sub(self.missing(*chunk));
            rest > 0
        };
        let mut wanted: Vec<_> = self.order.iter().copied().take_while(is_wanted).collect();
        wanted.retain(|chunk| self.missing(*chunk) > 0);
        for (at, (layer, _)) in self.layers.iter().enumerate() {
            let numbers: Vec<_> =
                wanted.iter().filter(|(of, _)| *of == at).map(|(_, number)| *number).collect();
            let request = async |rest| {
                self.downloader.complete(layer.clone(), rest).await;
                Ok(Brought::default())
            };
            // A failure leaves the chunks missing.
            let _ = self.downloader.bring(layer, numbers.into_iter(), request).await;
        }
        for chunk in wanted {
            while self.missing(chunk) > 0 {
                tokio::time::sleep(CHECK_EVERY).await;
            }
        }
    }

    fn missing(&self, (at, number): (usize, u32)) -> u64 {
        let (layer, table) = &self.layers[at];
        let is_here =
            layer.readable().get(number) || (self.scope == Scope::Start && layer.may_be_here(number));
        if is_here { 0 } else { table[number as usize].frame_bytes.max(1).into() }
    }
}
