use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

use d7y_types::Sha256Digest;
use http::header::{CONTENT_RANGE, RANGE};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use tokio::time::Instant;
use url::Url;

use crate::answer::Speaker;
use crate::blob::digits;
use crate::config::RetryConfig;
use crate::error::{Detail, OriginError, RedirectFault};
use crate::fetch::{is_redirect, location};
use crate::file::identity::{FileHead, meant};
use crate::patience::Patience;
use crate::payload::Payload;
use crate::refusal::retry_after;
use crate::transport::{Ask, Body, HttpClient, Lane, Paused, Transport};

/// A download page leads to a mirror, that to a region, that to a signed URL.
const MAX_REDIRECTS: usize = 10;
/// A body of at most this many bytes is read to its end, so that the connection can be used again.
const MAX_DRAINED_BYTES: usize = 4096;

/// The part of a file that is requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Part {
    Head,
    /// From this byte to the end.
    From(u64),
    Range(Range<u64>),
}

/// Asks for one file. Cheap to clone.
#[derive(Clone)]
pub(super) struct FileClient {
    pub transport: Arc<Transport>,
    pub client: HttpClient,
    pub url: Url,
    pub headers: HeaderMap,
    pub retry: RetryConfig,
    /// As `FileRef::is_proxied`.
    pub is_proxied: bool,
    /// The digest that the reader checks the whole file against.
    pub digest: Option<Sha256Digest>,
    pub if_paused: Paused,
}

/// An answer whose redirects have been followed.
pub(super) struct FileReply {
    pub host: String,
    pub status: StatusCode,
    pub head: FileHead,
    headers: HeaderMap,
    speaker: Speaker,
    pub body: Body,
}

impl FileClient {
    pub fn patience(&self) -> Patience {
        Patience::new(self.retry.clone(), self.transport.timeouts.no_progress)
    }

    /// Does something again and again, for as long as that may help.
    pub async fn patiently<T>(
        &self,
        attempt: impl AsyncFn(&Self, &mut Patience) -> Result<T, OriginError>,
    ) -> Result<T, OriginError> {
        let mut patience = self.patience();
        loop {
            patience.begin(self.url.host_str().unwrap_or_default())?;
            match attempt(self, &mut patience).await {
                Ok(done) => return Ok(done),
                Err(error) => rest(&mut patience, error).await?,
            }
        }
    }

    /// One attempt to learn the current version; asks for none of the file's bytes, or for one.
    pub async fn head(&self, patience: &mut Patience) -> Result<FileHead, OriginError> {
        let reply = self.ask(Part::Head, patience).await?;
        if reply.status.is_success() {
            return Ok(reply.head);
        }
        // A signed URL is valid for one method, and some servers do not implement HEAD.
        if ![400, 403, 405, 501].contains(&reply.status.as_u16()) {
            return Err(reply.refusal());
        }
        // It holds one of the few slots that the next request needs.
        drop(reply);
        self.first_byte(patience).await
    }

    /// The head of a GET of one byte.
    pub async fn first_byte(&self, patience: &mut Patience) -> Result<FileHead, OriginError> {
        let first = self.ask(Part::Range(0..1), patience).await?;
        // An empty file has no first byte.
        if first.status.is_success() || first.status == StatusCode::RANGE_NOT_SATISFIABLE {
            Ok(first.head)
        } else {
            Err(first.refusal())
        }
    }

    /// One request, and those that it leads to. The caller's headers go to the host of the URL only.
    pub async fn ask(&self, part: Part, patience: &mut Patience) -> Result<FileReply, OriginError> {
        let (mut url, mut speaker) = (self.url.clone(), Speaker::Registry);
        for _ in 0..=MAX_REDIRECTS {
            let mut headers = match speaker {
                Speaker::Registry => self.headers.clone(),
                _ => HeaderMap::new(),
            };
            headers.extend(part.range().map(|range| (RANGE, range)));
            let ask = Ask {
                if_paused: self.if_paused,
                lane: if [Part::Head, Part::Range(0..1)].contains(&part) { Lane::Quick } else { Lane::Bulk },
                client: &self.client,
                method: if part == Part::Head { Method::HEAD } else { Method::GET },
                url: &url,
                headers,
                body: Payload::NONE,
            };
            let reply = self.transport.send(ask, patience).await?;
            if !is_redirect(reply.status) {
                let status = meant(reply.status, &reply.headers);
                let (host, headers, body) = (reply.host, reply.headers, reply.body);
                let head =
                    FileHead::new(status, headers.clone(), SystemTime::now()).with_urls(&self.url, &url);
                return Ok(FileReply { host, status, head, headers, speaker, body });
            }
            // Its head came without one: where this leads no rule of the proxy has seen.
            if self.is_proxied {
                return Err(OriginError::Changed { host: reply.host });
            }
            let next = location(&url, &reply.headers);
            let next = next.map_err(|fault| OriginError::Redirect { host: reply.host.clone(), fault })?;
            reply.body.read_whole(MAX_DRAINED_BYTES, patience).await;
            if next.origin() != self.url.origin() {
                speaker = Speaker::Storage;
            }
            url = next;
        }
        let host = self.url.host_str().unwrap_or_default().to_owned();
        Err(OriginError::Redirect { host, fault: RedirectFault::TooMany })
    }
}

/// Waits for the next attempt, if there is to be one.
pub(super) async fn rest(patience: &mut Patience, error: OriginError) -> Result<(), OriginError> {
    let Some(delay) = patience.next_delay(&error, rand::random()) else { return Err(error) };
    tracing::debug!(%error, ?delay, "the origin of a file failed, asking again");
    patience.rest_until(Instant::now() + delay).await;
    Ok(())
}

impl Part {
    fn range(&self) -> Option<HeaderValue> {
        let text = match self {
            Self::Head | Self::From(0) => return None,
            Self::From(from) => format!("bytes={from}-"),
            Self::Range(range) => format!("bytes={}-{}", range.start, range.end.saturating_sub(1)),
        };
        Some(HeaderValue::from_str(&text).expect("digits fit in a header"))
    }
}

impl FileReply {
    /// True when a range was refused that begins at this byte, and nothing says that the file ends elsewhere.
    pub fn ends_at(&self, position: u64) -> bool {
        let said = self.headers.get(CONTENT_RANGE).and_then(|value| value.to_str().ok());
        let bytes = said.and_then(|said| digits(said.strip_prefix("bytes */")?));
        self.status == StatusCode::RANGE_NOT_SATISFIABLE && bytes.is_none_or(|bytes| bytes == position)
    }

    pub fn refusal(self) -> OriginError {
        let Self { host, status, headers, speaker, .. } = self;
        let (retry_after, detail) = (retry_after(&headers), Detail::default());
        match status.as_u16() {
            // What a signed URL led to is asked for anew with the first one.
            401 | 403 if speaker == Speaker::Registry => OriginError::NoAccess { host, status },
            404 | 410 if speaker == Speaker::Registry => OriginError::NoFile { host, status },
            429 => OriginError::RateLimited { host, retry_after, detail },
            _ => OriginError::Refused { host, speaker, status, retry_after, detail },
        }
    }
}
