//! The clients that the mirror treats differently.

use http::header::{LOCATION, USER_AGENT};
use http::request::Parts;
use http::{HeaderName, HeaderValue};

use crate::endpoints::web;

/// Only containerd names the registry with `ns`, and it goes on to its next host after an error.
pub fn is_from_containerd(request: &Parts) -> bool {
    request.uri.query().is_some_and(|query| query.split('&').any(|pair| pair.starts_with("ns=")))
}

/// Ollama takes the URL of a blob's parts from the `Location` of its first response, even of a 200, and fails without one.
pub fn location_for_ollama(request: &Parts) -> Option<(HeaderName, HeaderValue)> {
    web::text(&request.headers, USER_AGENT).filter(|agent| agent.starts_with("ollama/"))?;
    Some((LOCATION, request.uri.path_and_query()?.as_str().parse().ok()?))
}
