use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::time::SystemTime;

use d7y_types::{ByteRange, FileVersion, Sha256Digest};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_ENCODING, CONTENT_RANGE, CONTENT_TYPE, COOKIE, LOCATION};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, percent_encode};
use url::Url;

use crate::config::RetryConfig;
use crate::error::{Detail, OriginError, RedirectFault, Speaker, TreeFault};
use crate::net::redirect::{HARMLESS, Hop, Policy, is_redirect, location};
use crate::net::{
    Ask, Body, HttpClient, Lane, Paused, Reply, RetryPolicy, Transport, Want, digits, is_signed, retry_after,
};
use crate::read::resume::Retry;
use crate::web::identity::{FileHead, is_encoded, meant};

/// The headers that curl also withholds from another host.
const LOGINS: [HeaderName; 2] = [AUTHORIZATION, COOKIE];
const WITHHELD: &str = "your headers were not sent to this host, because a redirect led to it";
/// A redirect whose URL, cookies and version take more is followed again for each request. A mount keeps one for each of its files.
const MAX_TARGET_BYTES: usize = 16 << 10;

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
    pub target: Option<Arc<KeptTarget>>,
}

#[derive(Default)]
pub(crate) struct KeptTarget {
    current: Mutex<Option<RedirectTarget>>,
    /// Held while a failed target is replaced, so that parallel ranges ask the hub once.
    renewing: tokio::sync::Mutex<()>,
}

/// The URL that redirects led to, and the version that it showed.
#[derive(Clone)]
struct RedirectTarget {
    hop: Hop,
    version: FileVersion,
}

/// An answer whose redirects have been followed.
pub(crate) struct FileReply {
    pub host: String,
    pub status: StatusCode,
    pub head: FileHead,
    pub has_asked_for_range: bool,
    headers: HeaderMap,
    hop: Hop,
    /// Some of the caller's headers were not sent, because a redirect led to another host.
    lacks_headers: bool,
    pub body: Body,
}

impl FileClient {
    pub fn retry_policy(&self) -> RetryPolicy {
        RetryPolicy::new(self.retry.clone(), self.transport.timeouts.no_progress.get())
    }

    /// Repeats `attempt` as the retry settings allow.
    pub async fn with_retries<T>(
        &self,
        attempt: impl AsyncFnOnce(&Self, &mut RetryPolicy) -> Result<T, OriginError> + Copy,
    ) -> Result<T, OriginError> {
        let counted = async move |retry_policy: &mut RetryPolicy| {
            retry_policy.due().await.begin(self.url.host_str().unwrap_or_default())?;
            attempt(self, retry_policy).await
        };
        self.retry_policy().retry(counted).await
    }

    /// Finds the current version; asks for none of the file's bytes, or for one.
    pub async fn head(&self) -> Result<FileHead, OriginError> {
        self.with_retries(async |client, retry_policy| {
            match client.head_if_implemented(retry_policy).await? {
                Some(head) => Ok(head),
                None => client.first_byte(retry_policy).await,
            }
        })
        .await
    }

    /// One attempt of [`Self::head`], but `None` if the URL does not implement HEAD. It may be a link that is valid for one GET, which a GET of one
    /// byte would use up. The URLs that object stores sign are valid for any number.
    pub async fn head_if_implemented(
        &self,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Option<FileHead>, OriginError> {
        match self.follow(Hop::first(self.url.clone()), Want::Head, Want::Head, retry_policy).await {
            Ok(reply) if reply.status.is_success() => return Ok(Some(reply.head)),
            Ok(reply) if reply.status.as_u16() == 429 || retry_after(&reply.headers).is_some() => {
                return Err(reply.refusal());
            }
            Ok(reply) if matches!(reply.status.as_u16(), 405 | 501) && !is_signed(self.url.as_str()) => {
                return Ok(None);
            }
            Err(error) if !is_hang_up(&error) => return Err(error.for_file()),
            // This failure says nothing about a GET. A signed URL is valid for one method, and many applications route only GET.
            _ => {}
        }
        self.first_byte(retry_policy).await.map(Some)
    }

    /// The head of a GET of one byte.
    pub async fn first_byte(&self, retry_policy: &mut RetryPolicy) -> Result<FileHead, OriginError> {
        let first = self.ask(Want::Section(ByteRange::new(0, 1)), retry_policy).await?;
        // An empty file has no first byte.
        if first.status.is_success() || first.status == StatusCode::RANGE_NOT_SATISFIABLE {
            Ok(first.head)
        } else {
            Err(first.refusal())
        }
    }

    /// One request, and those that it leads to. The target of a redirect is used again until it fails or shows another version.
    pub async fn ask(&self, part: Want, retry_policy: &mut RetryPolicy) -> Result<FileReply, OriginError> {
        let (mut tried, mut is_denied, mut _renewing) = (None, false, None);
        // The second round has the target that another request has found meanwhile.
        while let Some(RedirectTarget { hop, version }) =
            self.kept().filter(|it| tried.as_ref() != Some(&it.hop.url))
        {
            let is_last = tried.replace(hop.url.clone()).is_some();
            _renewing = None;
            is_denied = match self.follow(hop, part, part, retry_policy).await {
                Ok(reply) if reply.status.is_success() && reply.head.version() == version => {
                    return Ok(reply);
                }
                other => other.is_ok_and(|reply| reply.is_denied_by_storage()),
            };
            let Some(target) = self.target.as_ref().filter(|_| !is_last) else { break };
            _renewing = Some(target.renewing.lock().await);
        }
        // A hub may sign a URL for only the range that it was asked for.
        if is_denied {
            match self.resolve(Want::From(0), part, retry_policy).await {
                Ok(reply) if reply.status.is_success() && reply.hop.speaker == Speaker::Registry => {}
                outcome => return outcome,
            }
        }
        match self.resolve(part, part, retry_policy).await? {
            // The same for a download that resumes, whose first request has an open range at the hub.
            reply
                if reply.is_denied_by_storage() && matches!(part, Want::First(range) if range.offset > 0) =>
            {
                drop(reply);
                self.resolve(Want::From(0), part, retry_policy).await
            }
            reply => Ok(reply),
        }
    }

    fn kept(&self) -> Option<RedirectTarget> {
        self.target.as_ref()?.current.lock().clone()
    }

    /// True if the file comes from storage, as far as earlier requests have shown.
    pub fn is_at_storage(&self) -> bool {
        self.is_storage(self.kept().as_ref().map_or(&self.url, |target| &target.hop.url))
    }

    /// True if this URL of the file, or of a redirect from it, is at storage.
    pub fn is_storage(&self, url: &Url) -> bool {
        self.transport.is_storage(&self.url, url)
    }

    /// Begins at the file's own URL, and replaces the kept target.
    async fn resolve(
        &self,
        own: Want,
        elsewhere: Want,
        retry_policy: &mut RetryPolicy,
    ) -> Result<FileReply, OriginError> {
        let reply = self.follow(Hop::first(self.url.clone()), own, elsewhere, retry_policy).await;
        let moved =
            reply.as_ref().ok().filter(|reply| reply.status.is_success() && reply.hop.url != self.url);
        self.keep(moved.map(|it| RedirectTarget { hop: it.hop.clone(), version: it.head.version() }));
        reply.map_err(OriginError::for_file)
    }

    fn keep(&self, new: Option<RedirectTarget>) {
        if let Some(target) = &self.target {
            *target.current.lock() = new.filter(|RedirectTarget { hop, version }| {
                hop.url.as_str().len()
                    + hop.cookies.bytes()
                    + version.entity_tag.len()
                    + version.modified.len()
                    <= MAX_TARGET_BYTES
            });
        }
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

    /// Requests the part `own` from the file's own server, and `elsewhere` from any other.
    async fn follow(
        &self,
        first: Hop,
        own: Want,
        elsewhere: Want,
        retry_policy: &mut RetryPolicy,
    ) -> Result<FileReply, OriginError> {
        let send = async |hop: &mut Hop, mut headers: HeaderMap, retry_policy: &mut RetryPolicy| {
            let is_storage = self.is_storage(&hop.url);
            let part = if hop.speaker == Speaker::Registry { own } else { elsewhere }.at(is_storage);
            // Some servers refuse a request without it, since curl, wget and browsers all send it.
            headers.entry(ACCEPT).or_insert(HeaderValue::from_static("*/*"));
            headers.extend(part.headers());
            hop.cookies.send(&hop.url, &mut headers);
            let (if_paused, lane) = (self.if_paused, lane(part, is_storage, retry_policy));
            let (speaker, method) = (hop.speaker, part.method());
            let ask = Ask { speaker, if_paused, lane, method, headers, ..Ask::get(&self.client, &hop.url) };
            let reply = self.transport.send(ask, retry_policy).await?;
            hop.is_hub |= reply.headers.contains_key("x-repo-commit");
            if !is_redirect(reply.status) {
                let status = meant(reply.status, &reply.headers);
                let Reply { host, headers, body, has_asked_for_range, .. } = reply;
                let head =
                    FileHead::new(status, headers.clone(), SystemTime::now()).with_urls(&self.url, &hop.url);
                let head = if hop.is_hub { head.at_hub() } else { head };
                let lacks_headers = self.withheld(hop.speaker).next().is_some();
                let hop = Hop { previous: None, ..hop.clone() };
                let reply =
                    FileReply { host, status, head, has_asked_for_range, headers, hop, lacks_headers, body };
                return self.unless_sign_in_page(reply).map(Break);
            }
            // Its head came without one: where this leads no rule of the proxy has seen.
            if self.is_proxied {
                return Err(OriginError::Changed { host: reply.host });
            }
            let next = next_url(&hop.url, &reply.headers, &reply.host)?;
            hop.cookies.receive(&hop.url, &reply.headers);
            reply.body.drain(retry_policy).await;
            Ok(Continue(next))
        };
        first.follow(Policy::File, &self.headers, retry_policy, send).await
    }
}

/// True when this status says that the URL does not open the file. S3 answers 400 when the session that signed a URL has ended.
fn refuses_access(status: StatusCode, url: &str) -> bool {
    matches!(status.as_u16(), 401 | 403) || (status == StatusCode::BAD_REQUEST && is_signed(url))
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
    // Bytes that are not ASCII are always encoded.
    let encoded = percent_encode(said.as_bytes(), &AsciiSet::EMPTY).to_string();
    let encoded = HeaderValue::from_bytes(encoded.as_bytes());
    let headers: HeaderMap = encoded.into_iter().map(|encoded| (LOCATION, encoded)).collect();
    location(from, &headers).map_err(|fault| OriginError::Redirect { host: host.to_owned(), fault })
}

fn lane(want: Want, is_storage: bool, retry_policy: &RetryPolicy) -> Lane {
    match want {
        Want::Part(_) if !is_storage => Lane::PlainParts(retry_policy.bulk_expense),
        Want::Head | Want::Section(ByteRange { offset: 0, length: 1 }) => Lane::Quick,
        Want::From(_) | Want::Rest(_) => Lane::File,
        Want::Section(_) | Want::First(_) | Want::Part(_) => Lane::Bulk,
    }
}

impl FileReply {
    /// The URL that has answered.
    pub fn url(&self) -> &Url {
        &self.hop.url
    }

    pub fn is_hub(&self) -> bool {
        self.hop.is_hub
    }

    /// The encoding to remove from the body. A hub's clients decode it, whereas curl saves any server's body as it arrives.
    pub fn encoding(&self) -> Option<&HeaderValue> {
        self.headers.get(CONTENT_ENCODING).filter(|_| self.hop.is_hub && is_encoded(&self.headers))
    }

    fn is_denied_by_storage(&self) -> bool {
        self.status == StatusCode::FORBIDDEN && self.hop.speaker == Speaker::Storage
    }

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
        let is_withheld = lacks_headers && matches!(status.as_u16(), 401 | 403);
        let detail = if is_withheld { Detail(WITHHELD.to_owned()) } else { Detail::default() };
        let retry_after = retry_after(&headers);
        match status.as_u16() {
            // What a signed URL led to is asked for anew with the first one.
            _ if speaker == Speaker::Registry && refuses_access(status, url.as_str()) => {
                OriginError::NoAccess { host, status }
            }
            404 | 410 if speaker == Speaker::Registry => OriginError::NoFile { host, status },
            429 => OriginError::FileRateLimited { host, retry_after },
            _ => OriginError::Refused { host, speaker, status, retry_after, detail },
        }
    }
}
