use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use d7y_types::Expense;
use futures_util::TryStreamExt;
use http::header::{ACCEPT_ENCODING, AUTHORIZATION, HOST, PROXY_AUTHORIZATION, RANGE, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body as _, Frame, Incoming};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{Builder, Client};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::Mutex;
use rustls::ClientConfig;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};
use url::Url;

use crate::config::Timeouts;
use crate::error::{Cause, Detail, OriginError, Speaker, Wait, find_cause};
use crate::net::addresses::{self, Connector};
use crate::net::budget::{BudgetTurn, BudgetTurns};
use crate::net::delegate::{Delegate, DelegatedRequest};
use crate::net::headers::retry_after;
use crate::net::payload::{Payload, StreamedBody};
use crate::net::proxy::{Proxies, ProxyConnector};
use crate::net::pulls::PullSlots;
use crate::net::resets::Resets;
use crate::net::retry_policy::{RetryPolicy, Stopwatch};
use crate::net::stats::{Host, Hosts};
use crate::net::storage::STORAGE_HEADERS;

/// Load balancers drop idle connections after a minute or more.
const IDLE_CONNECTION: Duration = Duration::from_secs(50);
/// Of one read from a socket, and of an answer's head. Each read has a buffer of its own, and from 128 KiB on the allocator maps it
/// anew: a page fault for each page of each file.
const READ_BYTES: usize = 120 << 10;
/// After a 429 that does not say for how long.
const UNSAID_PAUSE: Duration = Duration::from_secs(1);
pub(crate) const AGENT: &str = concat!("d7y-peer/", env!("CARGO_PKG_VERSION"));

pub(crate) type HttpClient = Client<HttpsConnector<ProxyConnector>, StreamedBody>;
type Unsent = hyper_util::client::legacy::Error;

/// HTTP/1.1 only: each blob has a TCP connection and a window of its own, dropping it cancels it, and the limit of
/// connections is a limit of requests.
pub(crate) fn http_client(tls: ClientConfig, timeouts: &Timeouts, proxies: &Arc<Proxies>) -> HttpClient {
    let https = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
    pool().build(https.enable_http1().wrap_connector(connector(timeouts, proxies)))
}

pub(crate) fn connector(timeouts: &Timeouts, proxies: &Arc<Proxies>) -> ProxyConnector {
    ProxyConnector {
        tcp: Connector::new(proxies.reach.clone(), timeouts.connect.get()),
        proxies: proxies.clone(),
    }
}

pub(crate) fn pool() -> Builder {
    let mut pool = Client::builder(TokioExecutor::new());
    pool.pool_timer(TokioTimer::new())
        .http1_max_buf_size(READ_BYTES)
        .pool_idle_timeout(IDLE_CONNECTION)
        // Enough for the ranges of one blob, or the layers of the next image, to use warm connections.
        .pool_max_idle_per_host(d7y_concurrency::Limits::ORIGIN.most);
    pool
}

/// Sends single requests: counted, within the connection limit of the host, within the time limits.
#[derive(Debug)]
pub(crate) struct Transport {
    pub hosts: Hosts,
    pub pulls: PullSlots,
    /// Of quotas, by login.
    pub resets: Resets,
    /// The ends of other waits that hosts have asked for.
    pub pauses: Resets,
    /// As `OriginConfig::parallel_ranges`.
    pub parallel_ranges: BTreeMap<String, bool>,
    pub budgets: Arc<BudgetTurns>,
    pub timeouts: Timeouts,
    pub proxies: Arc<Proxies>,
    /// The longest that a host may keep us away.
    pub max_retry_after: Duration,
}

/// The action to take when the host has asked us to stay away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Paused {
    Wait,
    Leave,
    /// As `Wait`, for a request without the caller's credentials. Its rate limit is not the caller's, so its response starts no pause.
    WaitAsProbe,
}

/// The kind of connection slot that a request takes at a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// For all the rest of a blob. A scanner or a cache may hold it back for minutes, and would begin again with each request.
    Blob,
    /// The same for a file. Unlike containerd, curl also waits that long for the head.
    File,
    /// For a range that is streamed.
    Bulk,
    Quick,
    /// For a range of a blob at storage that is read into memory.
    Parts,
    /// For such a range of a blob or file at any other server.
    PlainParts(Expense),
    /// Takes a slot of `Quick`. Docker Hub limits manifests per login and does not limit blobs, so a 429 here pauses no other request.
    Manifests,
}

#[derive(Clone)]
pub(crate) struct Ask<'a> {
    pub speaker: Speaker,
    pub if_paused: Paused,
    pub lane: Lane,
    pub client: &'a HttpClient,
    pub method: Method,
    pub url: &'a Url,
    pub headers: HeaderMap,
    pub body: Payload,
}

impl<'a> Ask<'a> {
    /// A short GET without headers.
    pub fn get(client: &'a HttpClient, url: &'a Url) -> Self {
        let (speaker, if_paused, lane, headers) =
            (Speaker::Registry, Paused::Wait, Lane::Quick, HeaderMap::new());
        Self { speaker, if_paused, lane, client, method: Method::GET, url, headers, body: Payload::NONE }
    }
}

pub(crate) struct Reply {
    /// The host that answered, with the port where it is not the scheme's own.
    pub host: String,
    pub speaker: Speaker,
    pub url: Url,
    pub has_asked_for_range: bool,
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Body,
}

impl Transport {
    pub async fn send(&self, ask: Ask<'_>, retry_policy: &mut RetryPolicy) -> Result<Reply, OriginError> {
        let name = host_and_port(ask.url);
        let host = self.hosts.get(&name);
        let place = self.slot(&host, &ask, retry_policy).await?;
        host.requests.fetch_add(1, Ordering::Relaxed);
        let response = self.head(&host, &ask, retry_policy).await;
        // A failed TLS handshake has cost the host something.
        let is_unsent = matches!(&response, Ok(Err(error)) if error.is_connect() && !is_tls(error));
        retry_policy.contact.iter().for_each(|contact| contact.note(!is_unsent));
        retry_policy.has_sent |= !is_unsent;
        let response = response?.map_err(|error| unreachable_host(&name, error))?;
        let response = response.map(|body| body.map_err(io::Error::other).boxed_unsync());
        Ok(self.reply(&ask, response, place, retry_policy))
    }

    /// Has `delegate` make the request. It counts towards this process's limits for the host all the same.
    pub async fn delegate(
        &self,
        delegate: &Arc<dyn Delegate>,
        request: DelegatedRequest,
        ask: Ask<'_>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Reply, OriginError> {
        let name = host_and_port(ask.url);
        let host = self.hosts.get(&name);
        let place = self.slot(&host, &ask, retry_policy).await?;
        let sent = retry_policy
            .run(&name, Wait::Response, self.timeouts.short_response(), delegate.send(request))
            .await?;
        retry_policy.contact.iter().for_each(|contact| contact.note(sent.is_ok()));
        retry_policy.has_sent |= sent.is_ok();
        let sent =
            sent.map_err(|why| OriginError::Connect { host: name, source: Arc::new(io::Error::other(why)) })?;
        let mut response = Response::new(StreamBody::new(sent.body.map_ok(Frame::data)).boxed_unsync());
        let status = u16::try_from(sent.status).ok().and_then(|status| StatusCode::from_u16(status).ok());
        *response.status_mut() = status.unwrap_or(StatusCode::BAD_GATEWAY);
        *response.headers_mut() = HeaderMap::try_from(&sent.headers).unwrap_or_default();
        Ok(self.reply(&ask, response, place, retry_policy))
    }

    fn reply(
        &self,
        ask: &Ask<'_>,
        response: Response<StreamedBody>,
        place: (OwnedSemaphorePermit, Option<BudgetTurn>),
        retry_policy: &RetryPolicy,
    ) -> Reply {
        let (name, (head, incoming), (slot, turn)) = (host_and_port(ask.url), response.into_parts(), place);
        let host = self.hosts.get(&name);
        self.note_limit(&host, ask, &head, retry_policy);
        if head.status.is_success() && ask.lane != Lane::Manifests {
            let has_any = STORAGE_HEADERS.iter().any(|name| head.headers.contains_key(*name));
            host.sends_storage_headers.store(has_any, Ordering::Relaxed);
        }
        let idle = match ask.lane {
            Lane::Blob | Lane::File
                if retry_policy.bulk_expense == Expense::Download && !retry_policy.replaces_silence =>
            {
                self.timeouts.idle.map_or(Duration::MAX, Duration::from)
            }
            _ => self.timeouts.short_idle(),
        };
        Reply {
            host: name,
            speaker: ask.speaker,
            url: ask.url.clone(),
            has_asked_for_range: ask.headers.contains_key(RANGE),
            status: head.status,
            headers: head.headers,
            body: Body { incoming: incoming.into(), host, idle, waited: Duration::ZERO, turn, _slot: slot },
        }
    }

    /// Holds later requests back if the response asks for that.
    fn note_limit(
        &self,
        host: &Host,
        ask: &Ask<'_>,
        head: &http::response::Parts,
        retry_policy: &RetryPolicy,
    ) {
        let asked = retry_after(&head.headers);
        let pause = match (head.status, asked) {
            _ if ask.if_paused == Paused::WaitAsProbe => return,
            (StatusCode::TOO_MANY_REQUESTS, _) if ask.lane != Lane::Manifests => {
                host.width.back_off();
                if let Some(wait) = asked.filter(|wait| retry_policy.bears_reset(*wait)) {
                    let login = ask.headers.get(AUTHORIZATION);
                    self.resets.note(ask.url, login, Instant::now() + wait);
                    // The quota for anonymous requests says nothing about logins. One login can have several tokens.
                    if login.is_none() {
                        return;
                    }
                }
                asked.unwrap_or(UNSAID_PAUSE)
            }
            (StatusCode::SERVICE_UNAVAILABLE, Some(asked)) => asked,
            _ => return,
        };
        let pause = pause.min(self.max_retry_after).min(retry_policy.max_retry_after());
        self.pauses.note(ask.url, None, Instant::now() + pause);
    }

    async fn head(
        &self,
        host: &Host,
        ask: &Ask<'_>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Result<Response<Incoming>, Unsent>, OriginError> {
        let limit = match ask.lane {
            Lane::File if retry_policy.bulk_expense == Expense::Download => {
                self.timeouts.response.map_or(Duration::MAX, Duration::from)
            }
            _ => self.timeouts.short_response(),
        };
        let (sent, began) = (ask.client.request(self.request(ask)?), Instant::now());
        let response = retry_policy.run(&host_and_port(ask.url), Wait::Response, limit, sent).await;
        if let Ok(Ok(_)) = response {
            host.has_answered.store(true, Ordering::Relaxed);
            if ask.lane == Lane::Bulk {
                host.width.record_response(began.elapsed());
            }
        }
        response
    }

    /// A proxy of plain requests reads its own authorization from each of them; that of a tunnel is read once.
    pub fn request(&self, ask: &Ask<'_>) -> Result<Request<StreamedBody>, OriginError> {
        let bad_name = || OriginError::Name(host_and_port(ask.url));
        let uri: Uri = ask.url.as_str().parse().map_err(|_| bad_name())?;
        let mut request = Request::new(ask.body.body());
        *request.method_mut() = ask.method.clone();
        *request.uri_mut() = uri;
        *request.headers_mut() = ask.headers.clone();
        let host = HeaderValue::from_bytes(host_and_port(ask.url).as_bytes()).map_err(|_| bad_name())?;
        let headers = request.headers_mut();
        headers.insert(HOST, host);
        let proxy = self.proxies.to_url(ask.url).filter(|_| ask.url.scheme() == "http");
        if let Some(authorization) = proxy.and_then(|proxy| proxy.authorization.clone()) {
            headers.insert(PROXY_AUTHORIZATION, authorization);
        }
        headers.entry(USER_AGENT).or_insert(HeaderValue::from_static(AGENT));
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        Ok(request)
    }

    /// A connection slot and a turn in the budget, once nobody has asked us to stay away any more: one wait for all requests to the host, those
    /// that queued for the slot meanwhile included.
    async fn slot(
        &self,
        host: &Host,
        ask: &Ask<'_>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<(OwnedSemaphorePermit, Option<BudgetTurn>), OriginError> {
        let (slots, expense) = match ask.lane {
            Lane::Blob | Lane::File | Lane::Bulk => (&host.bulk, retry_policy.bulk_expense),
            Lane::Quick | Lane::Manifests => (&host.quick, Expense::Request),
            Lane::Parts => (&host.parts, Expense::Request),
            Lane::PlainParts(expense) => (&host.plain_parts, expense),
        };
        let queue = self.timeouts.queue.get();
        loop {
            let slot = timeout(queue, slots.clone().acquire_owned())
                .await
                .map_err(|_| OriginError::Timeout { host: host.name.clone(), wait: Wait::Queue })?
                .expect("the slots of a host are never closed");
            let turn = self.budgets.turn_within(&host_and_port(ask.url), expense, queue).await?;
            let reset = self.resets.ahead_of(ask.url, ask.headers.get(AUTHORIZATION));
            let reset = reset.filter(|_| ask.lane != Lane::Manifests);
            let Some(until) = self.pauses.ahead_of(ask.url, None).max(reset) else { return Ok((slot, turn)) };
            drop((slot, turn));
            if let Some(reset) = reset.filter(|_| ask.if_paused == Paused::Wait)
                && retry_policy.bears_reset(reset - Instant::now())
            {
                retry_policy.wait_for_reset(reset).await;
                continue;
            }
            let is_too_far = until > Instant::now() + self.max_retry_after;
            if ask.if_paused == Paused::Leave || is_too_far || !retry_policy.bears(until) {
                let retry_after = Some(until.saturating_duration_since(Instant::now()));
                let detail = Detail::default();
                return Err(OriginError::RateLimited { host: host.name.clone(), retry_after, detail });
            }
            retry_policy.rest_until(until).await;
        }
    }
}

/// The body of a response; holds a connection slot until it is dropped.
pub(crate) struct Body {
    /// Never locked. The mutex only makes a reply `Sync`.
    incoming: Mutex<StreamedBody>,
    pub host: Arc<Host>,
    idle: Duration,
    /// For the next bytes, so far.
    waited: Duration,
    turn: Option<BudgetTurn>,
    _slot: OwnedSemaphorePermit,
}

#[derive(Debug)]
pub(crate) enum BodyFault {
    Stalled(OriginError),
    Lost(Cause),
}

impl BodyFault {
    /// The error of a read that has `received` so many of the `expected` bytes.
    pub fn at(self, host: &str, received: u64, expected: u64) -> OriginError {
        match self {
            Self::Stalled(error) => error,
            Self::Lost(cause) => {
                OriginError::Truncated { host: host.to_owned(), received, expected, source: Some(cause) }
            }
        }
    }
}

impl Body {
    /// The next bytes, never empty; none at the end.
    pub async fn chunk(&mut self, retry_policy: &mut RetryPolicy) -> Result<Option<Bytes>, BodyFault> {
        if let Some(turn) = &self.turn {
            turn.until_paid().await;
        }
        loop {
            let left = self.idle.saturating_sub(self.waited);
            let watch = Stopwatch::start(&mut self.waited);
            let frame =
                retry_policy.run(&self.host.name, Wait::Body, left, self.incoming.get_mut().frame()).await;
            drop(watch);
            if matches!(frame, Err(OriginError::Timeout { wait: Wait::Body, .. }))
                && std::mem::take(&mut retry_policy.replaces_silence)
            {
                // The next response gets all the time that containerd would give it.
                retry_policy.arrived();
            }
            let frame = frame.map_err(BodyFault::Stalled)?;
            self.waited = Duration::ZERO;
            let frame = match frame {
                None => return Ok(None),
                Some(Ok(frame)) => frame,
                Some(Err(error)) => return Err(BodyFault::Lost(Arc::new(error))),
            };
            if let Ok(data) = frame.into_data()
                && !data.is_empty()
            {
                self.host.bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
                self.turn.iter().for_each(|turn| turn.received(data.len()));
                return Ok(Some(data));
            }
        }
    }

    /// Waits for no single chunk longer than `limit` from now on.
    pub fn shorten_idle(&mut self, limit: Duration) {
        self.idle = self.idle.min(limit);
    }

    /// Reads a body of up to 4 KiB to its end, so that the connection can be used again.
    pub async fn drain(self, retry_policy: &mut RetryPolicy) {
        let _ = self.read_document(4096, retry_policy).await;
    }

    /// All of a body. Fails if it is longer than `limit`, or breaks off.
    pub async fn read_document(
        mut self,
        limit: usize,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Vec<u8>, OriginError> {
        let host = self.host.name.clone();
        let expected = self.incoming.get_mut().size_hint().exact().unwrap_or_default();
        let mut whole = Vec::with_capacity(limit.min(expected as usize));
        loop {
            let received = whole.len() as u64;
            match self.chunk(retry_policy).await {
                Ok(None) => return Ok(whole),
                Ok(Some(data)) if whole.len() + data.len() > limit => {
                    return Err(OriginError::TooLong { host, expected: limit as u64 });
                }
                Ok(Some(data)) => whole.extend_from_slice(&data),
                Err(fault) => return Err(fault.at(&host, received, expected)),
            }
        }
    }
}

/// The host of an http(s) URL, with the port where it is not the scheme's own.
pub(crate) fn host_and_port(url: &Url) -> String {
    let host = url.host_str().unwrap_or_default();
    url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"))
}

pub(crate) fn unreachable_host(host: &str, error: Unsent) -> OriginError {
    let host = host.to_owned();
    if let Some(address) = addresses::refused(&error) {
        return OriginError::Address { host, address };
    }
    let tls = is_tls(&error);
    let source: Cause = Arc::new(error);
    if tls { OriginError::Tls { host, source } } else { OriginError::Connect { host, source } }
}

fn is_tls(error: &Unsent) -> bool {
    find_cause::<rustls::Error>(error).is_some()
}
