//! Converts between a trace's runs and its single chunks.

use std::collections::HashSet;

use d7y_proto::local::{RecordTrace, TraceRun};
use d7y_types::{Sha256Digest, TaskId};

/// Chunks prefetched for one image at most: about 4 GiB of device.
pub const MAX_TRACE_CHUNKS: usize = 65_536;

/// [`thinned`] leaves out one in this many blocks of this many chunks.
const THINNED_BLOCKS: u32 = 8;
const BLOCK_CHUNKS: u32 = 16;

/// Chunks in the order of their first reads.
pub type ReadOrder = Vec<(TaskId, u32)>;

/// Chunks of a new release, each with the place in the last release's trace from which it was predicted.
pub type Placed = Vec<(usize, (TaskId, u32))>;

pub fn in_order(placed: &Placed) -> ReadOrder {
    let mut placed = placed.clone();
    placed.sort_by_key(|(place, _)| *place);
    placed.into_iter().map(|(_, chunk)| chunk).collect()
}

/// The chunks of a trace. They need not exist in their layers.
pub fn chunks_of(trace: &RecordTrace) -> ReadOrder {
    let chunks = trace.runs.iter().filter_map(|run| {
        let layer = Sha256Digest(run.layer[..].try_into().ok()?);
        Some((run.first_chunk..run.first_chunk.saturating_add(run.chunks)).map(move |number| (layer, number)))
    });
    joined(&[], &chunks.flatten().take(MAX_TRACE_CHUNKS).collect::<ReadOrder>())
}

pub fn runs_of(chunks: &[(TaskId, u32)]) -> Vec<TraceRun> {
    let runs = chunks.chunk_by(|one, next| one.0 == next.0 && one.1.checked_add(1) == Some(next.1));
    runs.map(|run| TraceRun { layer: run[0].0.0.to_vec(), first_chunk: run[0].1, chunks: run.len() as u32 })
        .collect()
}

/// The chunks of both, each once.
pub fn joined(first: &[(TaskId, u32)], then: &[(TaskId, u32)]) -> ReadOrder {
    let mut seen = HashSet::new();
    first.iter().chain(then).copied().filter(|chunk| seen.insert(*chunk)).take(MAX_TRACE_CHUNKS).collect()
}

/// Leaves out an eighth of the new layers' chunks, chosen by the image's digest. Reads into the page cache are recorded like the
/// container's, so a chunk that no release needs any more leaves the trace only when it is left out here.
pub fn thinned(
    chunks: &[(TaskId, u32)],
    manifest: Sha256Digest,
    is_new: impl Fn(TaskId) -> bool,
) -> ReadOrder {
    let omitted = u32::from(manifest.0[0]) % THINNED_BLOCKS;
    let stays =
        |&(task, number): &(TaskId, u32)| number / BLOCK_CHUNKS % THINNED_BLOCKS != omitted || !is_new(task);
    chunks.iter().copied().filter(stays).collect()
}
