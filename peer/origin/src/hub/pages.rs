//! The JSON documents of a hub's API, and the pages of its listings.

use std::time::Duration;

use http::header::LINK;
use http::{HeaderMap, HeaderValue, Method, Response};
use hyper::body::Incoming;
use serde_json::Value;
use tokio::sync::{Semaphore, SemaphorePermit};
use url::Url;

use super::Hub;
use super::name::RepositoryName;
use crate::error::{Detail, OriginError, Speaker, Wait};
use crate::net::{host_and_port, next_data, parsed_json_bytes, retry_after};

/// A page has 1,000 entries of some hundred bytes.
const MAX_DOCUMENT_BYTES: usize = 2 << 20;
/// For all requests of one listing.
const LISTING_TIMEOUT: Duration = Duration::from_secs(60);
/// The memory that [`Hub::entries`] allows for each entry. Those of Hugging Face take about 3 KiB.
const ENTRY_BYTES: usize = 4 << 10;
/// A listing of up to about 250 files stays below this much memory, and so never waits for another hub's listing.
const SMALL_LISTING_BYTES: usize = 1 << 20;
const LARGE_LISTINGS_AT_ONCE: usize = 4;
static LARGE_LISTINGS: Semaphore = Semaphore::const_new(LARGE_LISTINGS_AT_ONCE);

/// The memory for all parsed documents of one listing. A pod's author can choose the hub, and so all that it sends.
pub(super) struct ListingMemory {
    limit: usize,
    used: usize,
    turn: Option<SemaphorePermit<'static>>,
}

impl ListingMemory {
    pub fn new(limit: usize) -> Self {
        Self { limit, used: 0, turn: None }
    }

    /// `None` if the document or the listing is too large.
    async fn read(&mut self, mut body: Incoming) -> Result<Option<Vec<u8>>, hyper::Error> {
        let mut text = Vec::new();
        while let Some(data) = next_data(&mut body).await? {
            self.used += parsed_json_bytes(&data);
            if self.used > self.limit || text.len() + data.len() > MAX_DOCUMENT_BYTES {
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
    /// The URL of the page after this one, if its headers name one. A mirror may pass on a link to the hub behind it. Only the link's
    /// cursor is used then, so that the token goes to no other host.
    ///
    /// # Errors
    /// The link is no URL.
    pub fn next_page(&self, current: &Url, headers: &HeaderMap) -> Result<Option<Url>, OriginError> {
        let Some(link) = next_link(headers) else { return Ok(None) };
        let invalid = |_| OriginError::Url("the hub's link to the next page of files".into());
        let link = current.join(link).map_err(invalid)?;
        if self.path_of(&link).is_some() {
            return Ok(Some(link));
        }
        let mut url = current.clone();
        url.set_query(link.query());
        Ok(Some(url))
    }

    /// All files and directories of a revision, as the hub describes them. `None` if it refuses, or lists more than `most`
    /// entries of a usual size.
    ///
    /// # Errors
    /// The hub is down, or limits requests.
    pub async fn entries(
        &self,
        name: &RepositoryName,
        authorization: Option<&HeaderValue>,
        most: usize,
    ) -> Result<Option<Vec<Value>>, OriginError> {
        let mut memory = ListingMemory::new(most.saturating_mul(ENTRY_BYTES));
        self.in_time(Box::pin(self.pages(name, authorization, most, &mut memory))).await
    }

    pub(super) async fn in_time<T>(
        &self,
        listing: impl Future<Output = Result<T, OriginError>>,
    ) -> Result<T, OriginError> {
        let late = |_| OriginError::Timeout { host: host_and_port(self.root()), wait: Wait::SlowFile };
        tokio::time::timeout(LISTING_TIMEOUT, listing).await.map_err(late)?
    }

    pub(super) async fn pages(
        &self,
        name: &RepositoryName,
        authorization: Option<&HeaderValue>,
        most: usize,
        memory: &mut ListingMemory,
    ) -> Result<Option<Vec<Value>>, OriginError> {
        let query = Some("recursive=true&expand=false");
        let (mut url, mut entries) =
            (name.api_url(self.root(), &["tree", &name.revision], query), Vec::new());
        // The bound also ends a listing of empty pages.
        for _ in 0..most {
            let Some((Value::Array(page), next)) = self.document(url, authorization, memory).await? else {
                break;
            };
            entries.extend(page);
            match next {
                _ if entries.len() > most => break,
                Some(next) => url = next,
                None => return Ok(Some(entries)),
            }
        }
        Ok(None)
    }

    /// A document, and the URL of its next page. `None` for the hub's refusal, and for a body that is too large.
    /// A maintenance page or a CDN's refusal is an error, because it says nothing about the repository.
    pub(super) async fn document(
        &self,
        url: Url,
        authorization: Option<&HeaderValue>,
        memory: &mut ListingMemory,
    ) -> Result<Option<(Value, Option<Url>)>, OriginError> {
        let (url, answer) = self.ask(Method::GET, url, authorization).await?;
        self.check_outage(&answer)?;
        let (host, status) = (host_and_port(&url), answer.status());
        match status.as_u16() {
            200 => {}
            401 | 404 => return Ok(None),
            403 if authorization.is_some() || answer.headers().contains_key("x-error-code") => {
                return Ok(None);
            }
            _ => return Err(OriginError::NoFile { host, status }),
        }
        let next = self.next_page(&url, answer.headers())?;
        match memory.read(answer.into_body()).await {
            Ok(Some(text)) => serde_json::from_slice(&text)
                .map(|document| Some((document, next)))
                .map_err(|_| OriginError::NoFile { host, status }),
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
            408 | 500 | 502.. => {
                let (speaker, detail) = (Speaker::Registry, Detail::default());
                Err(OriginError::Refused { host, speaker, status, retry_after: None, detail })
            }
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
