//! The three ends of a request to the proxy, the hub's endpoint or the S3 gateway: a file of the swarm, the origin's own answer, or a refusal.
//!
//! Each is counted, and named to the client in `Cache-Status` (RFC 9211).

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use d7y_origin::{FileAccess, Forwarder, OriginError, Renewal, root_cause};
use d7y_peer_core::Shedder;
use d7y_types::{ByteRange, FileRef, Priority};
use futures_util::StreamExt;
use http::header::{
    CONNECTION, CONTENT_LENGTH, COOKIE, EXPECT, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, RETRY_AFTER, TE,
    TRANSFER_ENCODING, UPGRADE, VIA,
};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Version};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::upgrade;
use hyper_util::rt::TokioIo;
use tokio::sync::Semaphore;

use crate::endpoints::web::{self, Visit, WebAnswer};
use crate::services::Services;
use d7y_peer_engine::metrics::{ByWay, Way};
use d7y_peer_engine::priorities::SHED;
use d7y_peer_engine::read::deliver::{Deliveries, Located, Unshared};

/// Files that are given at once, each with up to half a MiB for a slow client; further requests are passed on.
const MAX_DOWNLOADS: usize = 1024;
/// RFC 9110, section 7.6.1.
const HOP_BY_HOP: [HeaderName; 8] = [
    CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION,
    TE,
    TRANSFER_ENCODING,
    UPGRADE,
];

/// The reason why a request is passed on, as docs/how-to/proxy.md lists them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bypass(pub &'static str);

impl Bypass {
    pub fn first_of<const N: usize>(reasons: [(&'static str, bool); N]) -> Result<(), Self> {
        reasons.into_iter().find(|(_, holds)| *holds).map_or(Ok(()), |(reason, _)| Err(Self(reason)))
    }
}

/// A file that the origin has just said this client may have.
pub struct Offer {
    /// With its length.
    pub file: FileRef,
    pub access: FileAccess,
    /// Of the answer.
    pub headers: HeaderMap,
    /// As the client asks.
    pub priority: Priority,
    /// The client will ask for the other parts too.
    pub is_prefetched: bool,
    /// For a signed URL, which may expire during the download.
    pub renewal: Option<Renewal>,
}

impl Offer {
    /// For a client that can name no priority.
    pub fn new(file: FileRef, access: FileAccess, headers: HeaderMap) -> Self {
        Self { file, access, headers, priority: Priority::Normal, is_prefetched: false, renewal: None }
    }
}

pub struct Gateway {
    pub forwarder: Arc<Forwarder>,
    pub deliveries: Arc<Deliveries>,
    downloads: Arc<Semaphore>,
    pub services: Arc<Services>,
    /// This process in `Via`, by which a request is known that comes back.
    via: String,
}

impl Gateway {
    pub fn new(services: &Arc<Services>, forwarder: Forwarder) -> Self {
        let forwarder = Arc::new(forwarder);
        Self {
            deliveries: Deliveries::new(services.engine.files.clone(), forwarder.clone()),
            forwarder,
            downloads: Arc::new(Semaphore::new(MAX_DOWNLOADS)),
            services: services.clone(),
            via: format!("1.1 d7y-{:08x}", rand::random::<u32>()),
        }
    }

    /// Answers a GET that has these headers.
    pub async fn give(&self, asked: &HeaderMap, offer: Offer) -> Result<WebAnswer, Bypass> {
        let place = self.downloads.clone().try_acquire_owned().map_err(|_| Bypass("busy"))?;
        let Offer { file, access, mut headers, priority, is_prefetched, renewal } = offer;
        let priority = self.services.engine.files.priorities().of(&file, priority);
        if self.services.engine.files.sheds(&file, priority) {
            let mut refusal = self.refuse(StatusCode::SERVICE_UNAVAILABLE, SHED);
            refusal.headers_mut().insert(RETRY_AFTER, Shedder::recovery_time().as_secs().into());
            return Ok(refusal);
        }
        let (task, size) = (file.task(), file.version.bytes.ok_or(Bypass("no-length"))?);
        let is_here = self.services.engine.files.is_here(task);
        if !is_here && self.deliveries.is_corrupt(task) {
            let problem = "the origin's copy of this file does not match its sha256; upload the file again";
            return Ok(self.refuse(StatusCode::BAD_GATEWAY, problem));
        }
        headers.insert("x-dragonfly-task-id", web::value(task.to_hex()));
        headers.insert("x-dragonfly-task-download-finished", web::value(is_here));
        let all = HeaderMap::new();
        let (head, range) =
            web::ranged(if self.deliveries.is_spoiled(task) { &all } else { asked }, headers, size);
        let (way, status) = match self.deliveries.unshared(&file, range) {
            _ if is_here => (Way::hit, "hit"),
            None => (Way::swarm, "fwd=miss; stored"),
            Some(Unshared::TooLarge) => (Way::passed, "fwd=bypass; detail=too-large"),
            Some(Unshared::Glance) => (Way::passed, "fwd=bypass; detail=small-range"),
        };
        let whole =
            (is_prefetched && !is_here && self.has_room_for(&file)).then(|| (file.clone(), access.clone()));
        let parts =
            self.deliveries.begin(Located { file, access, renewal }, range, priority).inspect(move |_| {
                let _held = &place;
            });
        if let Some((file, access)) = whole {
            self.services.engine.files.prefetch(file, access, priority);
        }
        let body = web::begun(parts.boxed()).await.map_err(|_| Bypass("failed"))?;
        Ok(self.ended(head.map(|_| body), way, status))
    }

    pub fn has_room_for(&self, file: &FileRef) -> bool {
        self.deliveries.unshared(file, ByteRange::new(0, 0)) != Some(Unshared::TooLarge)
    }

    /// Sends a request with an absolute URI on, and its answer back.
    pub async fn pass(
        &self,
        mut request: Request<impl Body<Data = bytes::Bytes, Error = hyper::Error> + Send + 'static>,
        why: Bypass,
        visit: &Visit,
    ) -> WebAnswer {
        if web::list(request.headers(), VIA).contains(&self.via) {
            return self.refuse(
                StatusCode::LOOP_DETECTED,
                "the request is in a proxy loop; check origin.proxy and hub.endpoint",
            );
        }
        // The next proxy would echo this peer's login to it.
        if request.method().as_str().eq_ignore_ascii_case("TRACE") {
            return self.refuse(StatusCode::METHOD_NOT_ALLOWED, "TRACE is not supported");
        }
        if !is_plainly_framed(request.headers()) {
            return self.refuse(StatusCode::BAD_REQUEST, "only the chunked transfer coding is supported");
        }
        let client = upgrade::on(&mut request);
        for_next_hop(&mut request);
        request.headers_mut().append(VIA, web::value(&self.via));
        let is_broken = Arc::new(AtomicBool::new(false));
        let noted = is_broken.clone();
        let note = move |error: hyper::Error| {
            noted.store(true, Ordering::Relaxed);
            io::Error::other(error)
        };
        let mut answer =
            match self.forwarder.send(request.map(|body| body.map_err(note).boxed_unsync())).await {
                Ok(answer) => answer,
                Err(_) if is_broken.load(Ordering::Relaxed) => {
                    return self.refuse(
                        StatusCode::BAD_REQUEST,
                        "the request's body does not match its declared length, or its chunks are malformed",
                    );
                }
                Err(error) => return self.fail(&error),
            };
        if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
            let (origin, silence) = (upgrade::on(&mut answer), visit.silence());
            visit.spawn("an upgraded connection", async move {
                silence.splice(client, TokioIo::new(origin.await.map_err(io::Error::other)?)).await
            });
        }
        self.pass_back(answer, why)
    }

    /// The origin's answer, for the client.
    pub fn pass_back(&self, mut answer: Response<Incoming>, why: Bypass) -> WebAnswer {
        if !is_plainly_framed(answer.headers()) {
            return self
                .refuse(StatusCode::BAD_GATEWAY, "the origin uses a transfer coding other than chunked");
        }
        if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
            end_to_end(answer.headers_mut());
        }
        *answer.version_mut() = Version::HTTP_11;
        let answer = answer.map(|body| body.map_err(io::Error::other).boxed_unsync());
        self.ended(answer, Way::passed, &format!("fwd=bypass; detail={}", why.0))
    }

    pub fn refuse(&self, status: StatusCode, problem: &str) -> WebAnswer {
        self.count(if status.is_server_error() { Way::failed } else { Way::refused });
        let mut answer = web::typed(status, "text/plain; charset=utf-8", format!("d7y: {problem}\n"));
        // Clients show no body of a refused CONNECT or HEAD; those of the hub show this header.
        if let Ok(message) = HeaderValue::from_bytes(format!("d7y: {problem}").as_bytes()) {
            answer.headers_mut().insert("x-error-message", message);
        }
        answer
    }

    /// The answer where the origin gave none.
    pub fn fail(&self, error: &OriginError) -> WebAnswer {
        let cause = root_cause(error);
        let (status, problem) = match error {
            OriginError::Address { host, .. } => {
                let rule = "is this machine, a link-local address or a cloud's metadata address; add it to no_proxy or to origin.registries";
                (StatusCode::FORBIDDEN, format!("{host} {rule}"))
            }
            OriginError::Connect { host, .. } => {
                (StatusCode::BAD_GATEWAY, format!("cannot connect to {host}: {cause}"))
            }
            OriginError::Tls { host, .. } => {
                let remedy = "for a private CA, set origin.registries[].caFile";
                (StatusCode::BAD_GATEWAY, format!("TLS with {host} failed: {cause}; {remedy}"))
            }
            OriginError::Timeout { .. } => (StatusCode::GATEWAY_TIMEOUT, error.to_string()),
            _ => (StatusCode::BAD_GATEWAY, error.to_string()),
        };
        self.refuse(status, &problem)
    }

    pub fn count(&self, way: Way) {
        self.services.metrics.proxied_requests.get_or_create(&ByWay { way }).inc();
    }

    fn ended(&self, mut answer: WebAnswer, way: Way, status: &str) -> WebAnswer {
        self.count(way);
        answer.headers_mut().append("cache-status", web::value(format!("d7y; {status}")));
        answer
    }
}

/// Removes the headers that were about the connection which a message came by.
pub fn end_to_end(headers: &mut HeaderMap) {
    // The next reader must not find the end of the body elsewhere than we did (RFC 9112, section 6.3).
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    web::list(headers, CONNECTION).iter().for_each(|name| drop(headers.remove(name)));
    HOP_BY_HOP.into_iter().for_each(|name| drop(headers.remove(name)));
}

fn is_plainly_framed(headers: &HeaderMap) -> bool {
    !headers.contains_key(TRANSFER_ENCODING) || web::list(headers, TRANSFER_ENCODING) == ["chunked"]
}

fn for_next_hop(request: &mut Request<impl Body>) {
    let headers = request.headers_mut();
    let mut again = Vec::new();
    for (name, word) in [(TE, "trailers"), (TRANSFER_ENCODING, "chunked")] {
        if web::list(headers, name.clone()).iter().any(|member| member == word) {
            again.push((name, HeaderValue::from_static(word)));
        }
    }
    // Behind h2c further requests would pass that no rule sees.
    if let Some(protocol) =
        headers.get(UPGRADE).filter(|_| !web::list(headers, UPGRADE).contains(&"h2c".into()))
    {
        again.extend([(UPGRADE, protocol.clone()), (CONNECTION, HeaderValue::from_static("Upgrade"))]);
    }
    // HTTP/2 has them one by one (RFC 9113, section 8.2.3).
    let cookies: Vec<_> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        again.push((COOKIE, joined));
    }
    end_to_end(headers);
    // The client is told to continue once its body is read.
    headers.remove(EXPECT);
    again.into_iter().for_each(|(name, value)| drop(headers.insert(name, value)));
}
