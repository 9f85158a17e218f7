//! An HTTP proxy (RFC 9110, sections 7.6 and 9.3.6) whose cache is the swarm.
//!
//! A request passes `gate`, then `rules`, which say whom it goes to and whether it may be shared; `sharing` asks the origin what the
//! file is. All that is not shared is passed on. HTTPS is tunnelled, but for the hosts that `authority` makes certificates for.

mod authority;
mod gate;
mod lingering;
mod rules;
mod sharing;
#[cfg(feature = "fuzzing")]
pub mod testing;

use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Once};
use std::time::Instant;

use d7y_chassis::obstacle::Obstacle;
use futures_util::future::BoxFuture;
use http::header::{AUTHORIZATION, COOKIE, HOST, PROXY_AUTHENTICATE, RETRY_AFTER};
use http::{HeaderValue, Method, Request, StatusCode};
use hyper::body::{Body, Incoming};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::upgrade::{self, OnUpgrade};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio_rustls::TlsAcceptor;

use self::authority::Authority;
use self::gate::Gate;
use self::lingering::{LingeringBody, gather_refusal};
use self::rules::{Rules, Target};
use self::sharing::Sharing;
use crate::config::Config;
use crate::endpoints::gateway::Gateway;
use crate::endpoints::web::{self, Visit, WebAnswer};
use d7y_peer_engine::access::blocklist::BLOCKED;
use d7y_peer_engine::metrics::Way;

/// Requests at once in one connection of HTTP/2: the least that RFC 9113 recommends (section 6.5.2).
const MAX_STREAMS: u32 = 100;

pub struct Proxy {
    gateway: Arc<Gateway>,
    gate: Gate,
    rules: Rules,
    sharing: Sharing,
    /// The certificate authority, present when any host is decrypted.
    authority: Option<Authority>,
    distrusted: Once,
}

impl Proxy {
    pub fn new(gateway: Arc<Gateway>, config: &Config) -> anyhow::Result<Self> {
        let authority = (!config.proxy.decrypt.is_empty()).then(|| Authority::open(config));
        Ok(Self {
            gate: Gate::new(&config.proxy, Instant::now()),
            rules: Rules::new(&config.proxy)?,
            sharing: Sharing::new(gateway.forwarder.clone()),
            authority: authority.transpose()?,
            gateway,
            distrusted: Once::new(),
        })
    }

    /// Checks the certificate authority that [`Self::new`] would read, without creating one.
    pub fn check(config: &Config) -> Result<(), Obstacle> {
        if config.proxy.listen.is_none() || config.proxy.decrypt.is_empty() || Authority::is_new(config) {
            return Ok(());
        }
        Authority::open(config).map(drop)
    }

    pub async fn answer(self: &Arc<Self>, request: Request<Incoming>, visit: &Visit) -> WebAnswer {
        if !self.gate.knows(request.headers()) {
            let problem = "this proxy requires the login in proxy.login; use http://user:password@host:port";
            let mut refusal = self.gateway.refuse(StatusCode::PROXY_AUTHENTICATION_REQUIRED, problem);
            refusal.headers_mut().insert(PROXY_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"d7y\""));
            return refusal;
        }
        let Some(target) = Target::of(request.method(), request.uri()) else {
            let problem =
                "a proxy request must be for http://host/path without a login, or CONNECT host:port";
            return self.gateway.refuse(StatusCode::BAD_REQUEST, problem);
        };
        match (self.refusal(&target), request.method()) {
            (Some(refusal), _) => refusal,
            (None, &Method::CONNECT) => self.connect(request, target, visit).await,
            (None, _) => self.request(LingeringBody::wrap(request, &visit.tasks), &target, visit).await,
        }
    }

    fn refusal(&self, target: &Target) -> Option<WebAnswer> {
        if !self.gate.has_room(Instant::now()) {
            let mut refusal = self
                .gateway
                .refuse(StatusCode::TOO_MANY_REQUESTS, "the request rate exceeds proxy.requestsPerSecond");
            refusal.headers_mut().insert(RETRY_AFTER, 1.into());
            return Some(refusal);
        }
        self.blocked(target)
    }

    fn blocked(&self, target: &Target) -> Option<WebAnswer> {
        let is_blocked = self.gateway.services.engine.access.blocklist().has(&target.url);
        is_blocked.then(|| self.gateway.refuse(StatusCode::FORBIDDEN, BLOCKED))
    }

    async fn request(&self, mut request: Request<LingeringBody>, asked: &Target, visit: &Visit) -> WebAnswer {
        let method = request.method().clone();
        let (target, shared) = self.rules.apply(&method, asked, request.headers_mut());
        // A rule may have led it elsewhere.
        if let Some(refusal) = self.blocked(&target) {
            return refusal;
        }
        if !method.is_safe() {
            self.sharing.forget(&target);
        }
        let given = async {
            let offer = self.sharing.offer(&target, shared?, request.headers()).await?;
            self.gateway.give(request.headers(), offer).await.inspect_err(|_| self.sharing.forget(&target))
        };
        let why = match given.await {
            Ok(answer) => return answer,
            Err(why) => why,
        };
        let headers = request.headers_mut();
        if !target.is_server_of(asked) {
            headers.remove(AUTHORIZATION);
            headers.remove(COOKIE);
        }
        // Its spelling may be signed; another host than the rules have seen it must not name (RFC 9112, section 3.2.2).
        if let Some(host) = headers.remove(HOST)
            && host.to_str().is_ok_and(|host| target.is_at(host))
        {
            headers.insert(HOST, host);
        }
        *request.uri_mut() = target.uri;
        self.gateway.pass(request, why, visit).await
    }

    async fn connect(
        self: &Arc<Self>,
        request: Request<Incoming>,
        target: Target,
        visit: &Visit,
    ) -> WebAnswer {
        if !self.rules.connects_to(&target) {
            return self
                .gateway
                .refuse(StatusCode::FORBIDDEN, "this port is not listed under proxy.connectPorts");
        }
        let client = upgrade::on(request);
        match self
            .authority
            .as_ref()
            .filter(|_| self.rules.decrypts(&target))
            .map(|it| it.acceptor(target.host()))
        {
            Some(Ok(tls)) => {
                visit.spawn("a decrypted tunnel", self.clone().decrypt(client, tls, target, visit.clone()))
            }
            Some(Err(error)) => {
                return self.gateway.refuse(StatusCode::INTERNAL_SERVER_ERROR, &format!("{error:#}"));
            }
            None => match self.gateway.forwarder.tunnel(target.uri).await {
                Ok(origin) => {
                    self.gateway.count(Way::tunnelled);
                    visit.spawn("a tunnel", visit.silence().splice(client, origin));
                }
                Err(error) => return self.gateway.fail(&error),
            },
        }
        WebAnswer::default()
    }

    async fn decrypt(
        self: Arc<Self>,
        client: OnUpgrade,
        tls: TlsAcceptor,
        tunnel: Target,
        visit: Visit,
    ) -> io::Result<()> {
        let silence = visit.silence();
        let client = silence.client(client).await?;
        let client = tokio::time::timeout(web::HEADER_TIMEOUT, tls.accept(client)).await?.inspect_err(|error| {
            let remedy = "check that it trusts the CA from `d7y proxy ca` (logged only once)";
            self.distrusted.call_once(|| tracing::warn!(host = tunnel.host(), %error, "the TLS handshake with a proxy client failed; {remedy}"));
        })?;
        let is_http2 = client.get_ref().1.alpn_protocol() == Some(b"h2");
        let service = service_fn(
            move |request: Request<Incoming>| -> BoxFuture<'static, Result<WebAnswer, Infallible>> {
                let (this, tunnel, visit) = (self.clone(), tunnel.clone(), visit.clone());
                let is_http2_upload = is_http2 && !request.body().is_end_stream();
                Box::pin(async move {
                    let answer = this.decrypted(request, &tunnel, &visit).await;
                    Ok(if is_http2_upload { gather_refusal(answer).await } else { answer })
                })
            },
        );
        let serving = async {
            if is_http2 {
                let mut server = http2::Builder::new(TokioExecutor::new());
                server.max_concurrent_streams(MAX_STREAMS).max_send_buf_size(web::BUFFER_BYTES);
                server
                    .max_header_list_size(web::BUFFER_BYTES as u32)
                    .serve_connection(TokioIo::new(client), service)
                    .await
                    .map_err(io::Error::other)
            } else {
                web::serve_http1(client, service).await
            }
        };
        silence.bound(serving).await
    }

    async fn decrypted(&self, request: Request<Incoming>, tunnel: &Target, visit: &Visit) -> WebAnswer {
        let request = LingeringBody::wrap(request, &visit.tasks);
        let named = request
            .uri()
            .authority()
            .map(|host| host.as_str())
            .or_else(|| web::text(request.headers(), HOST));
        let is_here = request.method() != Method::CONNECT && named.is_none_or(|host| tunnel.is_at(host));
        let Some(target) = tunnel.with_path_of(request.uri()).filter(|_| is_here) else {
            return self.gateway.refuse(
                StatusCode::MISDIRECTED_REQUEST,
                "the request's host differs from the host in its CONNECT request",
            );
        };
        match self.refusal(&target) {
            Some(refusal) => refusal,
            None => self.request(request, &target, visit).await,
        }
    }
}
