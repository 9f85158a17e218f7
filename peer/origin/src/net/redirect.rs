use http::header::LOCATION;
use http::{HeaderMap, StatusCode};
use url::Url;

use crate::error::RedirectFault;

pub(crate) fn is_redirect(status: StatusCode) -> bool {
    matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308)
}

/// The URL that a redirect leads to.
pub(crate) fn location(from: &Url, headers: &HeaderMap) -> Result<Url, RedirectFault> {
    let location = headers.get(LOCATION).and_then(|value| value.to_str().ok());
    let to = location.and_then(|text| from.join(text).ok()).ok_or(RedirectFault::Location)?;
    if !to.username().is_empty() || to.password().is_some() {
        return Err(RedirectFault::Credentials);
    }
    if !to.has_host() {
        return Err(RedirectFault::Location);
    }
    match (from.scheme(), to.scheme()) {
        (_, "https") | ("http", "http") => Ok(to),
        ("https", "http") => Err(RedirectFault::Downgrade),
        _ => Err(RedirectFault::Location),
    }
}

/// True when the caller's headers for `asked` may follow a redirect to `next`: the same server, or its usual upgrade to HTTPS.
pub fn keeps_credentials(asked: &Url, next: &Url) -> bool {
    let is_upgrade = next.scheme() == "https" && next.host() == asked.host();
    next.origin() == asked.origin() || (is_upgrade && (next.port(), asked.port()) == (None, None))
}
