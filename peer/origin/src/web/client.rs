use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

use d7y_types::{FileRef, FileVersion, Sha256Digest};
use http::header::{
    ACCEPT, ACCEPT_LANGUAGE, AUTHORIZATION, CONTENT_RANGE, CONTENT_TYPE, COOKIE, LOCATION, RANGE, USER_AGENT,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use parking_lot::Mutex;
use tokio::time::Instant;
use url::Url;

use crate::config::RetryConfig;
use crate::error::{Detail, OriginError, RedirectFault, Speaker, TreeFault};
use crate::net::redirect::{is_redirect, keeps_credentials, location};
use crate::net::{
    Ask, Body, Cookies, HttpClient, Lane, Patience, Paused, Payload, Transport, digits, retry_after,
};
use crate::web::identity::{FileHead, meant};

/// As many as wget and browsers follow.
const MAX_REDIRECTS: usize = 20;
/// The caller's headers that follow a redirect to another host. Any other one may be a credential.
const HARMLESS: [HeaderName; 3] = [ACCEPT, ACCEPT_LANGUAGE, USER_AGENT];
/// The headers that curl also withholds from another host.
const LOGINS: [HeaderName; 2] = [AUTHORIZATION, COOKIE];
const WITHHELD: &str = "your headers were not sent to this host, because a redirect led to it";
/// A body of at most this many bytes is read to its end, so that the connection can be used again.
const MAX_DRAINED_BYTES: usize = 4096;
/// A redirect whose URL, cookies and version take more is followed again for each request. A mount keeps one for each of its files.
const MAX_TARGET_BYTES: usize = 16 << 10;

/// The part of a file that is requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Part {
    Head,
    /// From this byte to the end.
    From(u64),
    Range(Range<u64>),
}

/// Asks for one file. Cheap to clone.
#[derive(Clone)]
pub(crate) struct FileClient {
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
    /// Set for the requests of one download, which share the target of a redirect. Hubs ration the requests that redirect.
    pub target: Option<Arc<Mutex<Option<RedirectTarget>>>>,
}

/// The URL that redirects led to, and the version that it showed.
#[derive(Clone)]
pub(crate) struct RedirectTarget {
    hop: Hop,
    version: FileVersion,
}

/// One request in a chain of redirects.
#[derive(Clone)]
struct Hop {
    url: Url,
    speaker: Speaker,
    cookies: Cookies,
}

/// An answer whose redirects have been followed.
pub(crate) struct FileReply {
    pub host: String,
    pub status: StatusCode,
    pub head: FileHead,
    headers: HeaderMap,
    hop: Hop,
    /// Some of the caller's headers were not sent, because a redirect led to another host.
    lacks_headers: bool,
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
        match self.ask_head(patience).await? {
            Ok(head) => Ok(head),
            Err(_) => self.first_byte(patience).await,
        }
    }

    /// As [`Self::head`], but `None` if the URL does not implement HEAD. It may be a link that is valid for one GET, which a GET of one
    /// byte would use up. The URLs that object stores sign are valid for any number.
    pub async fn head_if_implemented(
        &self,
        patience: &mut Patience,
    ) -> Result<Option<FileHead>, OriginError> {
        match self.ask_head(patience).await? {
            Ok(head) => Ok(Some(head)),
            Err(Some(StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED))
                if !is_signed(self.url.as_str()) =>
            {
                Ok(None)
            }
            Err(_) => self.first_byte(patience).await.map(Some),
        }
    }

    /// The inner error is a failure that says nothing about a GET, with its status if there was a response. A signed URL is valid for
    /// one method, and many applications route only GET.
    async fn ask_head(
        &self,
        patience: &mut Patience,
    ) -> Result<Result<FileHead, Option<StatusCode>>, OriginError> {
        let reply = match self.follow(self.first_hop(), &Part::Head, patience).await {
            Ok(reply) => reply,
            Err(error) if is_hang_up(&error) => return Ok(Err(None)),
            Err(error) => return Err(error.for_file()),
        };
        if reply.status.is_success() {
            Ok(Ok(reply.head))
        } else if reply.status == StatusCode::TOO_MANY_REQUESTS || retry_after(&reply.headers).is_some() {
            Err(reply.refusal())
        } else {
            Ok(Err(Some(reply.status)))
        }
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

    /// One request, and those that it leads to. The target of a redirect is used again until it fails or shows another version.
    pub async fn ask(&self, part: Part, patience: &mut Patience) -> Result<FileReply, OriginError> {
        let known = self.target.as_ref().and_then(|target| target.lock().clone());
        if let Some(RedirectTarget { hop, version }) = known {
            match self.follow(hop, &part, patience).await {
                Ok(reply) if reply.status.is_success() && reply.head.version() == version => {
                    return Ok(reply);
                }
                _ => self.keep(None),
            }
        }
        let reply = self.follow(self.first_hop(), &part, patience).await;
        let reply = reply.map_err(OriginError::for_file)?;
        if reply.status.is_success() && reply.hop.url != self.url {
            self.keep(Some(RedirectTarget { hop: reply.hop.clone(), version: reply.head.version() }));
        }
        Ok(reply)
    }

    fn first_hop(&self) -> Hop {
        Hop { url: self.url.clone(), speaker: Speaker::Registry, cookies: Cookies::default() }
    }

    fn keep(&self, new: Option<RedirectTarget>) {
        if let Some(target) = &self.target {
            *target.lock() = new.filter(|RedirectTarget { hop, version }| {
                hop.url.as_str().len()
                    + hop.cookies.bytes()
                    + version.entity_tag.len()
                    + version.modified.len()
                    <= MAX_TARGET_BYTES
            });
        }
    }

    /// The caller's credentials go to the host of the file's own URL only.
    fn headers_for(&self, speaker: Speaker, part: &Part) -> HeaderMap {
        let is_sent = |name: &HeaderName| speaker == Speaker::Registry || HARMLESS.contains(name);
        let sent = self.headers.iter().filter(|(name, _)| is_sent(name));
        let mut headers: HeaderMap = sent.map(|(name, value)| (name.clone(), value.clone())).collect();
        // Some servers refuse a request without it, since curl, wget and browsers all send it.
        headers.entry(ACCEPT).or_insert(HeaderValue::from_static("*/*"));
        headers.extend(part.range().map(|range| (RANGE, range)));
        headers
    }

    fn withheld(&self, speaker: Speaker) -> impl Iterator<Item = &HeaderName> {
        self.headers.keys().filter(move |name| speaker != Speaker::Registry && !HARMLESS.contains(name))
    }

    /// Refuses HTML or JSON from a host to which curl would have sent more headers. A signed URL needs none.
    fn unless_sign_in_page(&self, reply: FileReply) -> Result<FileReply, OriginError> {
        let differs_from_curl = self.withheld(reply.hop.speaker).any(|name| !LOGINS.contains(name));
        if differs_from_curl
            && reply.status.is_success()
            && (reply.head.is_html() || reply.is_json())
            && !is_signed(reply.hop.url.as_str())
        {
            let problem = format!(
                "{WITHHELD}, and it sent HTML or JSON that may be a sign-in page or an error; if you trust this host, give its URL instead"
            );
            return Err(TreeFault::Denied.at(&reply.host, problem));
        }
        Ok(reply)
    }

    async fn follow(
        &self,
        Hop { mut url, mut speaker, mut cookies }: Hop,
        part: &Part,
        patience: &mut Patience,
    ) -> Result<FileReply, OriginError> {
        for _ in 0..=MAX_REDIRECTS {
            let mut headers = self.headers_for(speaker, part);
            cookies.send(&url, &mut headers);
            let ask = Ask {
                if_paused: self.if_paused,
                lane: if [Part::Head, Part::Range(0..1)].contains(part) { Lane::Quick } else { Lane::Bulk },
                client: &self.client,
                method: if *part == Part::Head { Method::HEAD } else { Method::GET },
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
                let lacks_headers = self.withheld(speaker).next().is_some();
                let hop = Hop { url, speaker, cookies };
                let reply = FileReply { host, status, head, headers, hop, lacks_headers, body };
                return self.unless_sign_in_page(reply);
            }
            // Its head came without one: where this leads no rule of the proxy has seen.
            if self.is_proxied {
                return Err(OriginError::Changed { host: reply.host });
            }
            let next = next_url(&url, &reply.headers, &reply.host)?;
            cookies.receive(&url, &reply.headers);
            reply.body.read_whole(MAX_DRAINED_BYTES, patience).await;
            if !keeps_credentials(&self.url, &next) {
                speaker = Speaker::Storage;
            }
            url = next;
        }
        let host = self.url.host_str().unwrap_or_default().to_owned();
        Err(OriginError::Redirect { host, fault: RedirectFault::FileLimit(MAX_REDIRECTS) })
    }
}

/// True when this status says that the URL does not open the file. S3 answers 400 when the session that signed a URL has ended.
fn refuses_access(status: StatusCode, url: &str) -> bool {
    matches!(status.as_u16(), 401 | 403) || (status == StatusCode::BAD_REQUEST && is_signed(url))
}

fn is_signed(url: &str) -> bool {
    !FileRef::ignorable(url, &[]).is_empty()
}

/// True when the server accepted the connection and closed it without a response.
fn is_hang_up(error: &OriginError) -> bool {
    let OriginError::Connect { source, .. } = error else { return false };
    source.downcast_ref::<hyper_util::client::legacy::Error>().is_some_and(|error| !error.is_connect())
}

/// The target of a redirect. Servers send file names in `Location` without encoding them, and curl and wget encode them.
fn next_url(from: &Url, headers: &HeaderMap, host: &str) -> Result<Url, OriginError> {
    let Some(said) = headers.get(LOCATION) else {
        let region = headers.get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
        return Err(match region {
            Some(region) => TreeFault::Absent.at(
                &host,
                format!("the bucket is in the region {region:.32}; set AWS_REGION or --storage-region to it"),
            ),
            None => OriginError::Redirect { host: host.to_owned(), fault: RedirectFault::Location },
        });
    };
    let encode = |byte: &u8| match byte.is_ascii() {
        true => char::from(*byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    let encoded = HeaderValue::from_str(&said.as_bytes().iter().map(encode).collect::<String>());
    let headers: HeaderMap = encoded.into_iter().map(|encoded| (LOCATION, encoded)).collect();
    location(from, &headers).map_err(|fault| OriginError::Redirect { host: host.to_owned(), fault })
}

/// Waits for the next attempt, if there is to be one.
pub(crate) async fn rest(patience: &mut Patience, error: OriginError) -> Result<(), OriginError> {
    let Some(delay) = patience.next_delay(&error, rand::random()) else { return Err(error.for_file()) };
    tracing::debug!(%error, ?delay, "a request to a file's origin failed; retrying");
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
    fn is_json(&self) -> bool {
        let kind = self.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let kind = kind.and_then(|kind| kind.split(';').next());
        kind.is_some_and(|kind| kind.trim().eq_ignore_ascii_case("application/json"))
    }

    /// True when a range was refused that begins at this byte, and nothing says that the file ends elsewhere.
    pub fn ends_at(&self, position: u64) -> bool {
        let said = self.headers.get(CONTENT_RANGE).and_then(|value| value.to_str().ok());
        let bytes = said.and_then(|said| digits(said.strip_prefix("bytes */")?));
        self.status == StatusCode::RANGE_NOT_SATISFIABLE && bytes.is_none_or(|bytes| bytes == position)
    }

    pub fn refusal(self) -> OriginError {
        let Self { host, status, headers, hop: Hop { url, speaker, .. }, lacks_headers, .. } = self;
        let (retry_after, detail) = (retry_after(&headers), Detail::default());
        match status.as_u16() {
            // What a signed URL led to is asked for anew with the first one.
            _ if speaker == Speaker::Registry && refuses_access(status, url.as_str()) => {
                OriginError::NoAccess { host, status }
            }
            404 | 410 if speaker == Speaker::Registry => OriginError::NoFile { host, status },
            401 | 403 if lacks_headers => OriginError::Refused {
                host,
                speaker,
                status,
                retry_after,
                detail: Detail(WITHHELD.to_owned()),
            },
            429 => OriginError::FileRateLimited { host, retry_after },
            _ => OriginError::Refused { host, speaker, status, retry_after, detail },
        }
    }
}
