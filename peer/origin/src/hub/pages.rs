//! The JSON documents of a hub's API, and the pages of its listings.
//!
//! [`HubListing`] is the one way to list a repository. Its caller reads each response, because a command, a peer and the manager have
//! their own limits and their own words for a refusal.

use std::collections::HashSet;
use std::time::Duration;

use d7y_types::Sha256Digest;
use http::header::LINK;
use http::{HeaderMap, HeaderValue, Method, Response};
use hyper::body::Incoming;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::{Semaphore, SemaphorePermit};
use url::Url;

use super::Hub;
use super::name::RepositoryName;
use super::snapshot::{MAX_ENTRIES, MAX_PARSED_BYTES};
use crate::error::{OriginError, ProtocolFault, Wait};
use crate::net::{host_and_port, next_data, parsed_json_bytes, retry_after};

/// A page has 1,000 entries of some hundred bytes.
const MAX_DOCUMENT_BYTES: usize = 2 << 20;
/// For all requests of one listing.
pub const LISTING_TIMEOUT: Duration = Duration::from_secs(60);
/// A listing of up to about 250 files stays below this much memory, and so never waits for another hub's listing.
const SMALL_LISTING_BYTES: usize = 1 << 20;
const LARGE_LISTINGS_AT_ONCE: usize = 4;
static LARGE_LISTINGS: Semaphore = Semaphore::const_new(LARGE_LISTINGS_AT_ONCE);

/// The pages of the hub's tree API, in turn.
pub struct HubListing<'a> {
    hub: &'a Hub,
    authorization: Option<&'a HeaderValue>,
    next: Option<Url>,
    requested: HashSet<Sha256Digest>,
    /// The URL to use if the hub has no tree API.
    description: Option<Url>,
    is_description: bool,
}

/// A file or a directory.
#[derive(Debug, Deserialize)]
pub struct HubEntry {
    #[serde(rename = "type")]
    kind: Option<String>,
    #[serde(alias = "rfilename")]
    pub path: String,
    pub size: Option<u64>,
    lfs: Option<LargeFile>,
}

#[derive(Debug, Deserialize)]
struct LargeFile {
    oid: Option<String>,
    /// The name of `oid` in a repository's description.
    sha256: Option<String>,
}

#[derive(Deserialize)]
struct Description {
    siblings: Vec<HubEntry>,
}

impl<'a> HubListing<'a> {
    /// Lists all that is below the name's path.
    pub fn new(hub: &'a Hub, name: &RepositoryName, authorization: Option<&'a HeaderValue>) -> Self {
        let parts = ["tree", &name.revision, name.path.trim_end_matches('/')];
        let next = Some(name.api_url(hub.root(), &parts, Some("recursive=true&expand=false")));
        Self { hub, authorization, next, requested: HashSet::new(), description: None, is_description: false }
    }

    /// Where the hub has no tree API, the only page is the repository's description. That of a large repository can be incomplete.
    #[must_use]
    pub fn or_description(self, name: &RepositoryName) -> Self {
        let url = name.api_url(self.hub.root(), &["revision", &name.revision], Some("blobs=true"));
        Self { description: Some(url), ..self }
    }

    #[must_use]
    pub fn without_subdirectories(mut self) -> Self {
        self.next.iter_mut().for_each(|url| url.set_query(Some("recursive=false&expand=false")));
        self
    }

    pub fn is_description(&self) -> bool {
        self.is_description
    }

    /// The response for the next page, with any status. `None` after the last.
    ///
    /// # Errors
    /// No answer came, or its link is invalid.
    pub async fn next_page(&mut self) -> Result<Option<Response<Incoming>>, OriginError> {
        let Some(url) = self.next.take() else { return Ok(None) };
        if !self.requested.insert(Sha256Digest::of_fields([url.to_string()])) {
            let host = host_and_port(&url);
            return Err(OriginError::Protocol { host, fault: ProtocolFault::RepeatedPage });
        }
        let (url, answer) = self.hub.ask(Method::GET, url, self.authorization).await?;
        if let Some(description) = self.description.take().filter(|_| lacks_tree_api(&answer)) {
            self.is_description = true;
            return Ok(Some(self.hub.ask(Method::GET, description, self.authorization).await?.1));
        }
        self.next = self.page_after(&url, answer.headers())?;
        Ok(Some(answer))
    }

    /// Parses the body of the last page.
    ///
    /// # Errors
    /// It is no list of files.
    pub fn entries(&self, text: &[u8]) -> serde_json::Result<Vec<HubEntry>> {
        match self.is_description {
            true => serde_json::from_slice(text).map(|Description { siblings }| siblings),
            false => serde_json::from_slice(text),
        }
    }

    /// A mirror may pass on a link to the hub behind it. Only the link's cursor is used then, so that the token goes to no other host.
    fn page_after(&self, current: &Url, headers: &HeaderMap) -> Result<Option<Url>, OriginError> {
        let Some(link) = next_link(headers) else { return Ok(None) };
        let invalid = |_| OriginError::Url("the hub's link to the next page of files".into());
        let link = current.join(link).map_err(invalid)?;
        if self.hub.path_of(&link).is_some() {
            return Ok(Some(link));
        }
        let mut url = current.clone();
        url.set_query(link.query());
        Ok(Some(url))
    }
}

impl HubEntry {
    pub fn is_file(&self) -> bool {
        self.kind.as_deref() != Some("directory")
    }

    /// `None` for a file outside Git LFS, and where the hub hides the digest from a user without access.
    pub fn digest(&self) -> Option<Sha256Digest> {
        let LargeFile { oid, sha256 } = self.lfs.as_ref()?;
        format!("sha256:{}", oid.as_ref().or(sha256.as_ref())?).parse().ok()
    }
}

/// Hugging Face names the cause of its own 404 in a header.
fn lacks_tree_api<B>(answer: &Response<B>) -> bool {
    matches!(answer.status().as_u16(), 404 | 405 | 501)
        && !["x-error-code", "x-error-message"].iter().any(|name| answer.headers().contains_key(*name))
}

/// The memory for all parsed documents of one listing. A pod's author can choose the hub, and so all that it sends.
#[derive(Default)]
pub(super) struct ListingMemory {
    used: usize,
    turn: Option<SemaphorePermit<'static>>,
}

impl ListingMemory {
    /// `None` if the document or the listing is too large.
    async fn read(&mut self, mut body: Incoming) -> Result<Option<Vec<u8>>, hyper::Error> {
        let mut text = Vec::new();
        while let Some(data) = next_data(&mut body).await? {
            self.used += parsed_json_bytes(&data);
            if self.used > MAX_PARSED_BYTES || text.len() + data.len() > MAX_DOCUMENT_BYTES {
                return Ok(None);
            }
            if self.used > SMALL_LISTING_BYTES && self.turn.is_none() {
                self.turn = LARGE_LISTINGS.acquire().await.ok();
            }
            text.extend_from_slice(&data);
        }
        Ok(Some(text))
    }
}

impl Hub {
    pub(super) async fn in_time<T>(
        &self,
        listing: impl Future<Output = Result<T, OriginError>>,
    ) -> Result<T, OriginError> {
        let late = |_| OriginError::Timeout { host: host_and_port(self.root()), wait: Wait::Listing };
        tokio::time::timeout(LISTING_TIMEOUT, listing).await.map_err(late)?
    }

    /// All files and directories of a revision. `None` if the hub refuses, or lists more than a snapshot holds.
    pub(super) async fn pages(
        &self,
        name: &RepositoryName,
        authorization: Option<&HeaderValue>,
        memory: &mut ListingMemory,
    ) -> Result<Option<Vec<Value>>, OriginError> {
        let (mut listing, mut entries) = (HubListing::new(self, name, authorization), Vec::new());
        // The bound also ends a listing of empty pages.
        for _ in 0..=MAX_ENTRIES {
            let answer = match listing.next_page().await {
                Ok(Some(answer)) => answer,
                Ok(None) => return Ok(Some(entries)),
                Err(OriginError::Protocol { fault: ProtocolFault::RepeatedPage, .. }) => break,
                Err(error) => return Err(error),
            };
            match self.read_json(answer, authorization, memory).await? {
                Some(Value::Array(page)) if entries.len() + page.len() <= MAX_ENTRIES => entries.extend(page),
                _ => break,
            }
        }
        Ok(None)
    }

    pub(super) async fn document(
        &self,
        url: Url,
        authorization: Option<&HeaderValue>,
        memory: &mut ListingMemory,
    ) -> Result<Option<Value>, OriginError> {
        let (_, answer) = self.ask(Method::GET, url, authorization).await?;
        self.read_json(answer, authorization, memory).await
    }

    /// `None` for the hub's refusal, and for a body that is too large.
    /// A maintenance page or a CDN's refusal is an error, because it says nothing about the repository.
    async fn read_json(
        &self,
        answer: Response<Incoming>,
        authorization: Option<&HeaderValue>,
        memory: &mut ListingMemory,
    ) -> Result<Option<Value>, OriginError> {
        self.check_outage(&answer)?;
        let (host, status) = (host_and_port(self.root()), answer.status());
        match status.as_u16() {
            200 => {}
            401 | 404 => return Ok(None),
            403 if authorization.is_some() || answer.headers().contains_key("x-error-code") => {
                return Ok(None);
            }
            _ => return Err(OriginError::NoFile { host, status }),
        }
        match memory.read(answer.into_body()).await {
            Ok(Some(text)) => {
                serde_json::from_slice(&text).map(Some).map_err(|_| OriginError::NoFile { host, status })
            }
            Ok(None) => Ok(None),
            Err(_) => Err(OriginError::Timeout { host, wait: Wait::Response }),
        }
    }

    /// # Errors
    /// The status says that the hub fails or limits requests, and nothing about the repository.
    pub fn check_outage<B>(&self, answer: &Response<B>) -> Result<(), OriginError> {
        let (host, status) = (host_and_port(self.root()), answer.status());
        match status.as_u16() {
            429 => Err(OriginError::FileRateLimited { host, retry_after: retry_after(answer.headers()) }),
            408 | 500 | 502.. => Err(OriginError::of_status(host, status, None)),
            _ => Ok(()),
        }
    }
}

/// The target of the link with the relation `next` (RFC 8288, section 3).
fn next_link(headers: &HeaderMap) -> Option<&str> {
    let is_next = |parameter: &str| {
        parameter.split_once('=').is_some_and(|(name, value)| {
            name.trim().eq_ignore_ascii_case("rel")
                && value.split([' ', '"', ',']).any(|relation| relation.eq_ignore_ascii_case("next"))
        })
    };
    let values = headers.get_all(LINK).into_iter().filter_map(|value| value.to_str().ok());
    let mut links = values.flat_map(|value| value.split('<')).filter_map(|link| link.split_once('>'));
    links.find(|(_, parameters)| parameters.split(';').any(is_next)).map(|(target, _)| target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_link_is_found_among_others() {
        for (value, expected) in [
            (r#"<https://h/a?c=1,2>; rel="next""#, Some("https://h/a?c=1,2")),
            (r#"</a>; rel="prev", </b>;REL=next, </c>; rel=last"#, Some("/b")),
            (r#"</a>; title="next"; rel="prev""#, None),
        ] {
            assert_eq!(next_link(&HeaderMap::from_iter([(LINK, value.parse().unwrap())])), expected);
        }
    }
}
