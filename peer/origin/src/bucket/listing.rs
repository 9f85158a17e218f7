//! Lists the objects under a prefix with their exact keys.
//!
//! object_store parses each listed key into a `Path`, which drops leading and trailing slashes and fails the whole page for a key such as
//! `a//b`. So [`request_page`] percent-encodes the keys before object_store sees the page, and [`Listing`] decodes them.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use tokio::time::Instant;

use crate::bucket::transport::StoreTransport;
use crate::error::OriginError;
use crate::net::{RetryPolicy, retry_after};
use crate::read::resume::Retry;

/// The elements that hold a key: in S3 and Cloud Storage, and in Azure.
const KEY_ELEMENTS: [[&str; 2]; 2] = [["<Key>", "</Key>"], ["<Name>", "</Name>"]];

/// The pages of one listing. The store has to use a [`StoreTransport`].
pub struct Listing<'a> {
    store: &'a dyn PaginatedListStore,
    prefix: &'a str,
    token: Option<String>,
    is_finished: bool,
    request: PageRequest,
}

#[derive(Debug)]
pub struct ListedObject {
    pub key: String,
    pub bytes: u64,
    pub entity_tag: String,
}

/// Marks a request of a [`Listing`], as opposed to one for credentials.
#[derive(Clone, Default)]
pub(crate) struct PageRequest {
    response_bytes: Arc<AtomicUsize>,
}

impl<'a> Listing<'a> {
    pub fn new(store: &'a dyn PaginatedListStore, prefix: &'a str) -> Self {
        Self { store, prefix, token: None, is_finished: false, request: PageRequest::default() }
    }

    /// The length of the response that brought the latest page.
    pub fn page_bytes(&self) -> usize {
        self.request.response_bytes.load(Ordering::Relaxed)
    }

    /// Returns `None` after the last page.
    ///
    /// # Errors
    /// The store refused the request, or could not be reached.
    pub async fn next_page(&mut self) -> object_store::Result<Option<Vec<ListedObject>>> {
        if self.is_finished {
            return Ok(None);
        }
        let mut options =
            PaginatedListOptions { page_token: self.token.clone(), ..PaginatedListOptions::default() };
        options.extensions.insert(self.request.clone());
        let page =
            self.store.list_paginated(Some(self.prefix).filter(|prefix| !prefix.is_empty()), options).await?;
        self.token = page.page_token.filter(|token| !token.is_empty());
        self.is_finished = self.token.is_none();
        let objects = page.result.objects.into_iter().map(|object| ListedObject {
            key: percent_decode_str(object.location.as_ref()).decode_utf8_lossy().into_owned(),
            bytes: object.size,
            entity_tag: object.e_tag.unwrap_or_default(),
        });
        Ok(Some(objects.collect()))
    }
}

/// Retries for longer than object_store does, whose one limit has to be short for a metadata service that is not there.
pub(crate) async fn request_page(
    transport: &StoreTransport,
    request: HttpRequest,
) -> Result<HttpResponse, HttpError> {
    let (host, throttled) = (request.uri().host().unwrap_or_default(), Mutex::new(None));
    let attempt = async |retry_policy: &mut RetryPolicy| {
        retry_policy.due().await.begin(host)?;
        let outcome = transport.send(request.clone()).await;
        let Ok(response) = &outcome else { return Ok(outcome) };
        let (status, wait) = (response.status(), retry_after(response.headers()));
        // S3 needs some time to scale a prefix. A store that asks for more time than the listing has fails it at once.
        let until = Instant::now().checked_add(wait.unwrap_or_default());
        if !matches!(status.as_u16(), 429 | 503) || !until.is_some_and(|until| retry_policy.bears(until)) {
            return Ok(outcome);
        }
        *throttled.lock() = outcome.ok();
        Err(OriginError::of_status(host.to_owned(), status, wait))
    };
    let outcome = transport.0.retry_policy().retry(attempt).await;
    // The last response has the store's reason.
    let response = outcome.unwrap_or_else(|error| {
        throttled.lock().take().ok_or_else(|| HttpError::new(HttpErrorKind::Unknown, error))
    })?;
    if !response.status().is_success() {
        return Ok(response);
    }
    let (head, body) = response.into_parts();
    let page = String::from_utf8_lossy(&body.bytes().await?).into_owned();
    if let Some(PageRequest { response_bytes }) = request.extensions().get() {
        response_bytes.store(page.len(), Ordering::Relaxed);
    }
    Ok(HttpResponse::from_parts(head, KEY_ELEMENTS.into_iter().fold(page, encode_keys).into()))
}

fn encode_keys(page: String, [open, close]: [&str; 2]) -> String {
    let (mut encoded, mut rest) = (String::with_capacity(page.len()), page.as_str());
    while let Some((before, after)) = rest.split_once(open)
        && let Some((text, after)) = after.split_once(close)
    {
        encoded.extend([before, open]);
        encoded.extend(utf8_percent_encode(&xml_text(text), NON_ALPHANUMERIC));
        encoded.push_str(close);
        rest = after;
    }
    encoded + rest
}

/// Resolves the references of XML 1.0, sections 4.1 and 4.6.
fn xml_text(text: &str) -> Cow<'_, str> {
    match text.strip_prefix("<![CDATA[").and_then(|text| text.strip_suffix("]]>")) {
        Some(literal) => literal.into(),
        None => quick_xml::escape::unescape(text).unwrap_or(text.into()),
    }
}
