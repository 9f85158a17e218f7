//! Follows redirects, and decides which hosts see a credential. `addresses` checks each connection after its name is resolved.

use std::ops::ControlFlow;

use http::header::{ACCEPT, ACCEPT_LANGUAGE, LOCATION, USER_AGENT};
use http::{HeaderMap, HeaderName, StatusCode};
use url::Url;

use super::{cookies::Cookies, transport::host_and_port};
use crate::error::{OriginError, RedirectFault, Speaker};

/// The caller's headers that follow a redirect to another host. Any other one may be a credential.
pub(crate) const HARMLESS: [HeaderName; 3] = [ACCEPT, ACCEPT_LANGUAGE, USER_AGENT];
/// A blob's URL may redirect to itself once, for example to get a `Referer`. After that the layer is left to containerd, which repeats
/// the loop. Manifests have no such fallback.
const MAX_VISITS: usize = 2;

/// The rules for redirects depend on what is requested.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Policy {
    Blob,
    Manifest,
    File,
    Hub,
}

/// One request in a chain of redirects.
#[derive(Clone)]
pub(crate) struct Hop {
    pub url: Url,
    /// `Storage` once the chain has left the first server, even if it returns there.
    pub speaker: Speaker,
    pub previous: Option<Url>,
    pub cookies: Cookies,
    /// A response in the chain has named a commit, as a model hub does.
    pub is_hub: bool,
}

impl Hop {
    pub fn first(url: Url) -> Self {
        Self { url, speaker: Speaker::Registry, previous: None, cookies: Cookies::default(), is_hub: false }
    }

    /// Calls `send` for each hop, with those of the `credentials` that its host may see. `send` returns the result or the next URL.
    pub async fn follow<S, T>(
        mut self,
        policy: Policy,
        credentials: &HeaderMap,
        state: &mut S,
        send: impl AsyncFnOnce(&mut Self, HeaderMap, &mut S) -> Result<ControlFlow<T, Url>, OriginError> + Copy,
    ) -> Result<T, OriginError> {
        let limit = match policy {
            // As many as containerd follows.
            Policy::Blob | Policy::Manifest => 9,
            // As many as wget and browsers follow.
            Policy::File => 20,
            // A renamed repository leads to its new name, and that leads to the hub's cache.
            Policy::Hub => 5,
        };
        let (first, is_file, mut visited) = (self.url.clone(), policy == Policy::File, Vec::new());
        while visited.len() <= limit {
            let is_sent = |name| self.speaker == Speaker::Registry || (is_file && HARMLESS.contains(name));
            let sent = credentials.iter().filter(|(name, _)| is_sent(name));
            let headers = sent.map(|(name, value)| (name.clone(), value.clone())).collect();
            let next = match send(&mut self, headers, state).await? {
                ControlFlow::Break(result) => return Ok(result),
                ControlFlow::Continue(next) => next,
            };
            if !(next.origin() == first.origin() || (is_file && keeps_credentials(&first, &next))) {
                self.speaker = Speaker::Storage;
            }
            self.previous = Some(std::mem::replace(&mut self.url, next));
            visited.extend(self.previous.clone());
            if policy == Policy::Blob && visited.iter().filter(|url| **url == self.url).count() >= MAX_VISITS
            {
                break;
            }
        }
        let (host, fault) = match is_file {
            true => (first.host_str().unwrap_or_default().to_owned(), RedirectFault::FileLimit(limit)),
            false => (host_and_port(&self.url), RedirectFault::TooMany),
        };
        Err(OriginError::Redirect { host, fault })
    }
}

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
