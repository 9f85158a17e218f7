//! Ways into the parsers of what strangers say.

use std::collections::HashMap;

use d7y_types::Sha256Digest;

use crate::engine::traces::{MAX_TRACE_CHUNKS, chunks, decode};
use crate::front::{mirror, proxy};

/// An access trace of an image that has these layers, each with so many chunks.
pub fn trace(body: &[u8], layers: &HashMap<Sha256Digest, u32>) {
    let Some(trace) = decode(body) else { return };
    let wanted = chunks(&trace, layers);
    assert!(wanted.len() <= MAX_TRACE_CHUNKS && wanted.iter().all(|(layer, number)| *number < layers[layer]));
}

/// A path, and in the next line a `Range`.
pub fn asked_of_mirror(text: &str) {
    let (path, range) = text.split_once('\n').unwrap_or((text, ""));
    mirror::exercise(path, range);
}

/// A request's target, and in each further line a header.
pub fn asked_of_proxy(text: &str) {
    let mut lines = text.lines();
    let Some(uri) = lines.next().and_then(|line| line.parse().ok()) else { return };
    let headers = lines.take(100).filter_map(|line| line.split_once(": "));
    proxy::exercise(
        &uri,
        headers.filter_map(|(name, value)| name.parse().ok().zip(value.parse().ok())).collect(),
    );
}
