//! Ways into the parsers of what strangers say.

use crate::endpoints::{mirror, proxy, s3};
use d7y_peer_engine::traces::{MAX_TRACE_CHUNKS, chunks_of, decode};

/// An access trace.
pub fn trace(body: &[u8]) {
    assert!(decode(body).is_none_or(|trace| chunks_of(&trace).len() <= MAX_TRACE_CHUNKS));
}

/// A path, and in the next line a `Range`.
pub fn asked_of_mirror(text: &str) {
    let (path, range) = text.split_once('\n').unwrap_or((text, ""));
    mirror::testing::exercise(path, range);
}

/// A request's target, and in each further line a header.
pub fn asked_of_proxy(text: &str) {
    if let Some((uri, headers)) = request(text) {
        proxy::testing::exercise(&uri, headers);
    }
}

/// The same, and behind an empty line a body.
pub async fn asked_of_s3(text: &str) {
    let (head, body) = text.split_once("\n\n").unwrap_or((text, ""));
    if let Some((uri, headers)) = request(head) {
        s3::testing::exercise(&uri, headers, body.into()).await;
    }
}

fn request(text: &str) -> Option<(http::Uri, http::HeaderMap)> {
    let mut lines = text.lines();
    let uri = lines.next()?.parse().ok()?;
    let headers = lines.take(100).filter_map(|line| line.split_once(": "));
    Some((uri, headers.filter_map(|(name, value)| name.parse().ok().zip(value.parse().ok())).collect()))
}
