//! Requests of other programs, sent as they are: no redirect is followed, no answer is asked for twice, and no credential of this
//! peer is added. They take none of the connection slots that layers wait for.

use std::collections::HashMap;
use std::io;
use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use d7y_types::{Expense, FileRef};
use http::header::{ACCEPT_ENCODING, PROXY_AUTHORIZATION, TE, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri, Version};
use hyper::body::{Body, Incoming};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, Client};
use tokio::net::TcpStream;
use tower::ServiceExt;

use crate::config::{ConfigError, OriginConfig, RetryConfig};
use crate::error::{OriginError, Wait};
use crate::file::{DirectFile, SignedUrl};
use crate::net::addresses::{Reach, refused};
use crate::net::{
    AGENT, Payload, ProxyConnector, RetryPolicy, StreamedBody, Trust, connector, pool, unless_stranded,
    unreachable_host,
};
use crate::origin::{Origin, missing_ca};
use crate::web::access::FileAccess;

/// Of a request by HTTP/2. A server ends a connection after so many requests (nginx: 1,000), and drops those that wait behind the last.
const MAX_RESENDS: usize = 8;
/// A request that can be sent again waits at least this long on a closed connection.
const RESEND_AFTER: Duration = Duration::from_secs(1);
/// More than the endpoints accept downloads, so that no direct read waits for a connection.
const DIRECT_CONNECTIONS: NonZeroU32 = NonZeroU32::new(1 << 16).expect("not zero");

/// A client of any HTTP origin, with the proxies and certificate authorities that the configuration names.
#[derive(Debug)]
pub struct Forwarder {
    default: Clients,
    /// By host, with the port where it is not the scheme's own.
    with_own_ca: HashMap<String, Clients>,
    connector: ProxyConnector,
    /// Has the configuration, and the budgets for the requests that are this peer's own.
    origin: Origin,
    /// For [`Self::direct`]; made at its first use.
    direct: OnceLock<Option<Origin>>,
}

#[derive(Debug)]
struct Clients {
    http1: Client<HttpsConnector<ProxyConnector>, StreamedBody>,
    /// HTTP/2 where the origin has it.
    negotiating: Client<HttpsConnector<ProxyConnector>, StreamedBody>,
}

impl Origin {
    /// A forwarder that reaches what this origin's configuration allows.
    ///
    /// # Errors
    /// A file of certificate authorities cannot be read any more.
    pub fn forwarder(&self) -> Result<Forwarder, ConfigError> {
        self.forwarder_within(Reach::of(&self.config))
    }

    /// A forwarder for others: no address of this machine, of its link or of a cloud's metadata is reached, unless the
    /// configuration names the host.
    ///
    /// # Errors
    /// As [`Self::forwarder`].
    pub fn guarded_forwarder(&self) -> Result<Forwarder, ConfigError> {
        self.forwarder_within(Reach::Elsewhere(self.config.hosts()))
    }

    /// True if `origin.registries` lists the host of this URL.
    pub fn lists_host_of(&self, url: &str) -> bool {
        url.parse().is_ok_and(|url| Reach::Public(self.config.hosts()).is_free(&url))
    }

    /// A forwarder that reaches the hosts from which a file with this access may be read.
    pub(crate) fn forwarder_for(&self, access: &FileAccess) -> Result<Arc<Forwarder>, OriginError> {
        let reach = access.reach(&self.config).unwrap_or_else(|| Reach::of(&self.config));
        self.forwarder_within(reach).map(Arc::new).map_err(|_| missing_ca())
    }

    fn forwarder_within(&self, reach: Reach) -> Result<Forwarder, ConfigError> {
        let proxies = self.fetcher.transport.proxies.within(reach);
        let connector = connector(&self.config.timeouts, &proxies);
        let (default, with_own_ca) =
            Trust::system().clients(&self.config.registries, |tls| Clients::new(&tls, &connector))?;
        Ok(Forwarder { default, with_own_ca, connector, origin: self.clone(), direct: OnceLock::new() })
    }
}

impl Clients {
    fn new(tls: &rustls::ClientConfig, tcp: &ProxyConnector) -> Self {
        let https = || HttpsConnectorBuilder::new().with_tls_config(tls.clone()).https_or_http();
        let mut pool = pool();
        pool.http1_preserve_header_case(true);
        Self {
            http1: pool.build(https().enable_http1().wrap_connector(tcp.clone())),
            negotiating: pool.build(https().enable_all_versions().wrap_connector(tcp.clone())),
        }
    }

    /// Sends a request without a body, and again where its connection ends before the answer. The client would do so itself, but its
    /// own connection has not ended (RFC 9113, section 8.7; RFC 9110, section 9.2.2).
    async fn insist(&self, head: Parts) -> Option<Result<Response<Incoming>, legacy::Error>> {
        let send = || {
            let request = Request::from_parts(head.clone(), StreamedBody::default());
            unless_stranded(request, RESEND_AFTER, |request| self.negotiating.request(request))
        };
        for _ in 0..MAX_RESENDS {
            match send().await {
                Some(Err(error)) if !error.is_connect() => {}
                None => {}
                ended => return ended,
            }
        }
        send().await
    }
}

impl Forwarder {
    /// Sends a request with an absolute URI, and waits for as long as the caller does: it may be a long poll. One of HTTP/2 goes on
    /// in that version where the origin has it, if it can be sent again or wants trailers, as gRPC does.
    ///
    /// # Errors
    /// No answer came.
    pub async fn send(&self, mut request: Request<StreamedBody>) -> Result<Response<Incoming>, OriginError> {
        let (uri, host) = (request.uri().clone(), host_of(request.uri()));
        if uri.scheme_str() == Some("http")
            && let Some(proxy) =
                self.connector.proxies.to("http", uri.host().unwrap_or_default(), uri.port_u16())
            && let Some(login) = &proxy.authorization
        {
            request.headers_mut().insert(PROXY_AUTHORIZATION, login.clone());
        }
        let clients = self.with_own_ca.get(&host).unwrap_or(&self.default);
        let is_repeatable = request.method().is_safe() && request.body().is_end_stream();
        let is_http2 = std::mem::replace(request.version_mut(), Version::HTTP_11) == Version::HTTP_2;
        let sent = if is_http2 && is_repeatable {
            clients.insist(request.into_parts().0).await
        } else {
            let wants_trailers = is_http2 && request.headers().contains_key(TE);
            let client = if wants_trailers { &clients.negotiating } else { &clients.http1 };
            unless_stranded(request, self.response_timeout(), |request| client.request(request)).await
        };
        let Some(sent) = sent else {
            let closed = io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the connection closed before the request was sent",
            );
            return Err(OriginError::Connect { host, source: Arc::new(closed) });
        };
        sent.map_err(|error| unreachable_host(&host, error))
    }

    /// Asks as a peer does that reads a file: without a body, and for the bytes as they are.
    ///
    /// # Errors
    /// No answer came within `origin.timeouts.response`.
    pub async fn ask(
        &self,
        method: Method,
        url: &str,
        headers: HeaderMap,
    ) -> Result<Response<Incoming>, OriginError> {
        self.ask_with(method, url, headers, &Payload::NONE).await
    }

    pub(crate) async fn ask_with(
        &self,
        method: Method,
        url: &str,
        mut headers: HeaderMap,
        body: &Payload,
    ) -> Result<Response<Incoming>, OriginError> {
        let bad = |_| OriginError::Url(url.split('?').next().unwrap_or_default().chars().take(256).collect());
        let uri: Uri = url.parse().map_err(bad)?;
        let host = host_of(&uri);
        let queue = self.origin.config.timeouts.queue.get();
        let _turn = self.origin.budgets().turn_within(&host, Expense::Request, queue).await?;
        headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        let mut request = Request::new(body.body());
        (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) = (method, uri, headers);
        let answer = tokio::time::timeout(self.response_timeout(), self.send(request)).await;
        let answer = answer.map_err(|_| OriginError::Timeout { host, wait: Wait::Response })?;
        answer.map_err(OriginError::for_file)
    }

    /// Reads a file for a client of an endpoint, from the hosts that this forwarder reaches. A request that fails before any byte is not
    /// repeated, because the endpoint then passes the client's own request on.
    ///
    /// # Errors
    /// A file of certificate authorities cannot be read any more.
    pub fn direct(
        &self,
        file: FileRef,
        access: FileAccess,
        url: SignedUrl,
    ) -> Result<DirectFile, OriginError> {
        let make = || {
            let mut config = OriginConfig::clone(&self.origin.config);
            (config.max_connections_per_host, config.retry.attempts) = (DIRECT_CONNECTIONS, NonZeroU32::MIN);
            self.origin.with_reach(self.connector.proxies.reach.clone(), config)
        };
        let origin = self.direct.get_or_init(make).as_ref().ok_or_else(missing_ca)?;
        Ok(DirectFile::relayed(origin, file, access, url))
    }

    /// Any number of attempts, within `origin.timeouts.noProgress`.
    pub(crate) fn retry_policy(&self) -> RetryPolicy {
        let retry = RetryConfig { attempts: NonZeroU32::MAX, ..self.origin.config.retry.clone() };
        RetryPolicy::new(retry, self.origin.config.timeouts.no_progress.get())
    }

    fn response_timeout(&self) -> Duration {
        self.origin.config.timeouts.short_response()
    }

    /// True when a pod's author chooses the URLs.
    pub(crate) fn is_for_tenant(&self) -> bool {
        self.origin.config.is_for_tenant
    }

    /// A connection to the host and port of an https URI, without TLS: that is for the caller's client to speak.
    ///
    /// # Errors
    /// It cannot be reached, or may not.
    pub async fn tunnel(&self, uri: Uri) -> Result<TcpStream, OriginError> {
        let host = host_of(&uri);
        match tokio::time::timeout(self.response_timeout(), self.connector.clone().oneshot(uri)).await {
            Ok(Ok(stream)) => Ok(stream.into_tcp()),
            Ok(Err(error)) => Err(match refused(&*error) {
                Some(address) => OriginError::Address { host, address },
                None => OriginError::Connect { host, source: error.into() },
            }),
            Err(_) => Err(OriginError::Timeout { host, wait: Wait::Response }),
        }
    }
}

fn host_of(uri: &Uri) -> String {
    let host = uri.host().unwrap_or_default();
    uri.port_u16().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"))
}
