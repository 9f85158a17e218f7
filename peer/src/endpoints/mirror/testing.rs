//! The entry for fuzzing the parsers of the mirror.

use http::HeaderMap;

use super::paths::{self, MirrorRequest};
use crate::endpoints::web;

/// For `crate::fuzzing`: a path, and a `Range` or `Link`.
pub fn exercise(path: &str, range: &str) {
    let _ = paths::parse(path, None, "docker.io");
    if let Some(asked) =
        path.parse().ok().and_then(|uri| MirrorRequest::parse(&uri, &HeaderMap::new(), "docker.io"))
    {
        asked.link(range);
    }
    for size in [0, 1, 100, u64::MAX] {
        assert!(
            web::part_of(range, size).is_none_or(|part| part.length > 0 && part.length <= size - part.offset)
        );
    }
}
