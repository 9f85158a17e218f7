use std::ops::Range;
use std::sync::Arc;

use d7y_types::FileVersion;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, ETAG, LAST_MODIFIED, RANGE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use tokio::time::Instant;
use url::Url;

use crate::answer::Speaker;
use crate::blob::{content_range, digits};
use crate::config::RetryConfig;
use crate::error::{Detail, OriginError, RedirectFault};
use crate::fetch::{is_redirect, location};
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
}

/// An answer whose redirects have been followed.
pub(super) struct FileReply {
    pub host: String,
    pub status: StatusCode,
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
                if_paused: Paused::Wait,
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
                return Ok(FileReply { host, status, headers, speaker, body });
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
    /// As the headers say.
    pub fn version(&self) -> FileVersion {
        version_of(self.status, &self.headers)
    }

    pub fn marks(&self) -> FileVersion {
        marks_of(self.status, &self.headers)
    }

    pub fn is_part(&self) -> bool {
        meant(self.status, &self.headers) == StatusCode::PARTIAL_CONTENT
    }

    /// True when a range was refused that begins at this byte, and nothing says that the file ends elsewhere.
    pub fn ends_at(&self, position: u64) -> bool {
        let said = self.headers.get(CONTENT_RANGE).and_then(|value| value.to_str().ok());
        let bytes = said.and_then(|said| digits(said.strip_prefix("bytes */")?));
        self.status == StatusCode::RANGE_NOT_SATISFIABLE && bytes.is_none_or(|bytes| bytes == position)
    }

    /// The byte of the file with which the body begins.
    pub fn start(&self) -> Option<u64> {
        start_of(self.status, &self.headers)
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

/// The version of a file that the head of an answer tells of. A weak tag names none: other bytes may have the same (RFC 9110,
/// sections 8.8.1 and 13.1.5).
pub fn version_of(status: StatusCode, headers: &HeaderMap) -> FileVersion {
    let mut version = marks_of(status, headers);
    if headers.get(ETAG).is_some_and(|tag| tag.as_bytes().trim_ascii().starts_with(b"W/")) {
        version.entity_tag.clear();
    }
    version
}

/// All that an answer is compared by with a version. Here a weak tag counts: where it is another one, so is the file.
pub(crate) fn marks_of(status: StatusCode, headers: &HeaderMap) -> FileVersion {
    let text = |name: HeaderName| {
        let value = headers.get(name).and_then(|value| value.to_str().ok());
        value.unwrap_or_default().trim().to_owned()
    };
    let entity_tag = text(ETAG);
    let bytes = match meant(status, headers) {
        StatusCode::PARTIAL_CONTENT => content_range(headers).and_then(|range| range.total),
        StatusCode::RANGE_NOT_SATISFIABLE => None,
        // Some frameworks answer a HEAD with the length of its own body.
        _ => digits(&text(CONTENT_LENGTH)).filter(|bytes| *bytes > 0),
    };
    FileVersion {
        entity_tag: entity_tag.strip_prefix("W/").unwrap_or(&entity_tag).to_owned(),
        modified: text(LAST_MODIFIED),
        bytes,
        step: None,
    }
}

pub(crate) fn start_of(status: StatusCode, headers: &HeaderMap) -> Option<u64> {
    match meant(status, headers) {
        StatusCode::PARTIAL_CONTENT => Some(content_range(headers)?.first),
        _ => Some(0),
    }
}

/// True when an answer names the version, or its length where it has no name. One that only does not contradict it may be a page of a login.
pub(crate) fn is_of_version(found: &FileVersion, wanted: &FileVersion) -> bool {
    let names = [(&found.entity_tag, &wanted.entity_tag), (&found.modified, &wanted.modified)];
    wanted.may_be(found)
        && ((!wanted.is_named() && found.bytes.is_some())
            || names.iter().any(|(found, wanted)| !found.is_empty() && found == wanted))
}

/// Some origins send a part with 200, rclone's S3 server among them.
fn meant(status: StatusCode, headers: &HeaderMap) -> StatusCode {
    if status == StatusCode::OK && content_range(headers).is_some() {
        StatusCode::PARTIAL_CONTENT
    } else {
        status
    }
}
