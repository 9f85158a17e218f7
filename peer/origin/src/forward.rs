//! Requests of other programs, sent as they are: no redirect is followed, no answer is asked for twice, and no credential of this
//! peer is added. They take none of the connection slots that layers wait for.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use d7y_types::{ByteRange, Expense, FileRef};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use http::header::{ACCEPT_ENCODING, PROXY_AUTHORIZATION, RANGE, TE, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri, Version};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, Client};
use tokio::net::TcpStream;
use tower::ServiceExt;

use crate::addresses::{Reach, refused};
use crate::budget::{BudgetTurn, BudgetTurns};
use crate::config::{ConfigError, ConfigFault, Timeouts};
use crate::error::{OriginError, Wait};
use crate::file::{FileAccess, FileHead, refuses_access};
use crate::origin::Origin;
use crate::proxy::{Proxies, ProxyConnector};
use crate::tls::Trust;
use crate::transport::{AGENT, StreamedBody, connector, pool, unreachable_host};

/// Read ahead of a client, for each connection; the head of an answer has to fit.
const BUFFER_BYTES: usize = 128 << 10;
/// Of a request by HTTP/2. A server ends a connection after so many requests (nginx: 1,000), and drops those that wait behind the last.
const MAX_RESENDS: usize = 8;
/// A longer range is a download to the cluster's budget.
const SHORT_BYTES: u64 = 1 << 20;

/// A client of any HTTP origin, with the proxies and certificate authorities that the configuration names.
#[derive(Debug)]
pub struct Forwarder {
    default: Clients,
    /// By host, with the port where it is not the scheme's own.
    with_own_ca: HashMap<String, Clients>,
    connector: ProxyConnector,
    timeouts: Timeouts,
    /// For the requests that are this peer's own.
    budgets: Arc<BudgetTurns>,
}

#[derive(Debug)]
struct Clients {
    http1: Client<HttpsConnector<ProxyConnector>, StreamedBody>,
    /// HTTP/2 where the origin has it.
    negotiating: Client<HttpsConnector<ProxyConnector>, StreamedBody>,
}

impl Origin {
    /// A forwarder for the user of this process: it reaches what he does.
    ///
    /// # Errors
    /// A file of certificate authorities cannot be read any more.
    pub fn forwarder(&self) -> Result<Forwarder, ConfigError> {
        self.forwarder_within(Reach::Anybody).map_err(|fault| ConfigError(vec![fault]))
    }

    /// A forwarder for others: no address of this machine, of its link or of a cloud's metadata is reached, unless the
    /// configuration names the host.
    ///
    /// # Errors
    /// As [`Self::forwarder`].
    pub fn guarded_forwarder(&self) -> Result<Forwarder, ConfigError> {
        self.forwarder_within(Reach::elsewhere(self.config.hosts())).map_err(|fault| ConfigError(vec![fault]))
    }

    fn forwarder_within(&self, reach: Reach) -> Result<Forwarder, ConfigFault> {
        let proxies = Arc::new(Proxies::clone(&self.fetcher.transport.proxies).within(reach));
        let (connector, system) = (connector(&self.config.timeouts, &proxies), Trust::system());
        let mut with_own_ca = HashMap::new();
        for registry in &self.config.registries {
            let Some(path) = &registry.ca_file else { continue };
            let host = registry.host.to_ascii_lowercase();
            let trust = system
                .with_ca_file(path)
                .map_err(|source| ConfigFault::CaFile { host: host.clone(), source })?;
            with_own_ca.insert(host, Clients::new(trust, &connector)?);
        }
        let default = Clients::new(system, &connector)?;
        let (timeouts, budgets) = (self.config.timeouts.clone(), self.budgets().clone());
        Ok(Forwarder { default, with_own_ca, connector, timeouts, budgets })
    }
}

impl Clients {
    fn new(trust: Trust, tcp: &ProxyConnector) -> Result<Self, ConfigFault> {
        let tls = trust.client_config().map_err(ConfigFault::Tls)?;
        let https = || HttpsConnectorBuilder::new().with_tls_config(tls.clone()).https_or_http();
        let mut pool = pool();
        pool.http1_preserve_header_case(true).http1_max_buf_size(BUFFER_BYTES);
        Ok(Self {
            http1: pool.build(https().enable_http1().wrap_connector(tcp.clone())),
            negotiating: pool.build(https().enable_all_versions().wrap_connector(tcp.clone())),
        })
    }

    /// Sends a request without a body, and again where its connection ends before the answer. The client would do so itself, but its
    /// own connection has not ended (RFC 9113, section 8.7; RFC 9110, section 9.2.2).
    async fn insist(&self, head: Parts) -> Result<Response<Incoming>, legacy::Error> {
        let send = || self.negotiating.request(Request::from_parts(head.clone(), StreamedBody::default()));
        for _ in 0..MAX_RESENDS {
            match send().await {
                Err(error) if !error.is_connect() => {}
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
        let sent = match std::mem::replace(request.version_mut(), Version::HTTP_11) {
            Version::HTTP_2 if is_repeatable => clients.insist(request.into_parts().0).await,
            Version::HTTP_2 if request.headers().contains_key(TE) => {
                clients.negotiating.request(request).await
            }
            _ => clients.http1.request(request).await,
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
        Ok(self.ask_in_turn(method, url, headers, Expense::Request).await?.0)
    }

    async fn ask_in_turn(
        &self,
        method: Method,
        url: &str,
        mut headers: HeaderMap,
        expense: Expense,
    ) -> Result<(Response<Incoming>, Option<BudgetTurn>), OriginError> {
        let bad = |_| OriginError::Url(url.split('?').next().unwrap_or_default().chars().take(256).collect());
        let uri: Uri = url.parse().map_err(bad)?;
        let host = host_of(&uri);
        let turn = self.budgets.turn_within(&host, expense, self.timeouts.queue).await?;
        headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        let mut request = Request::new(StreamedBody::default());
        (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) = (method, uri, headers);
        let answer = tokio::time::timeout(self.timeouts.response, self.send(request)).await;
        let answer = answer.map_err(|_| OriginError::Timeout { host, wait: Wait::Response })?;
        Ok((answer.map_err(OriginError::for_file)?, turn))
    }

    /// One answer that holds a range of this version of a file: bytes, each with its place, for an origin may send more.
    /// Ends without an error only behind the range.
    ///
    /// # Errors
    /// No answer came, or it is of something else.
    pub async fn read(
        &self,
        file: &FileRef,
        access: &FileAccess,
        range: ByteRange,
    ) -> io::Result<BoxStream<'static, io::Result<(u64, Bytes)>>> {
        let mut headers = access.headers.clone();
        if Some(range.length) != file.version.bytes {
            let part = format!("bytes={}-{}", range.offset, range.end().saturating_sub(1));
            headers.insert(RANGE, part.parse().expect("digits fit in a header"));
        }
        let expense = if range.length > SHORT_BYTES { Expense::Download } else { Expense::Request };
        let (answer, turn) =
            self.ask_in_turn(Method::GET, &file.url, headers, expense).await.map_err(io::Error::other)?;
        let (status, headers) = (answer.status(), answer.headers());
        if !status.is_success() {
            let kind = match refuses_access(status, &file.url) {
                true => io::ErrorKind::PermissionDenied,
                false => io::ErrorKind::Other,
            };
            return Err(io::Error::new(kind, format!("the origin answers {status}")));
        }
        let head = FileHead::new(status, headers.clone(), SystemTime::now());
        match head.start() {
            // Not by the digest: a client that asks for a range cannot check it.
            Some(start) if start <= range.offset && head.confirms(&file.version, None) => {
                let end = file.version.bytes.filter(|_| start < range.offset).unwrap_or(range.end());
                Ok(placed(answer.into_body(), start..end, self.timeouts.idle, turn))
            }
            _ => Err(io::Error::other("the origin has another file by now")),
        }
    }

    /// A connection to the host and port of an https URI, without TLS: that is for the caller's client to speak.
    ///
    /// # Errors
    /// It cannot be reached, or may not.
    pub async fn tunnel(&self, uri: Uri) -> Result<TcpStream, OriginError> {
        let host = host_of(&uri);
        match tokio::time::timeout(self.timeouts.response, self.connector.clone().oneshot(uri)).await {
            Ok(Ok(stream)) => Ok(stream.into_tcp()),
            Ok(Err(error)) => Err(match refused(&*error) {
                Some(address) => OriginError::Address { host, address },
                None => OriginError::Connect { host, source: error.into() },
            }),
            Err(_) => Err(OriginError::Timeout { host, wait: Wait::Response }),
        }
    }
}

fn placed(
    body: Incoming,
    bytes: Range<u64>,
    idle: Duration,
    turn: Option<BudgetTurn>,
) -> BoxStream<'static, io::Result<(u64, Bytes)>> {
    let parts = futures_util::stream::try_unfold(
        (body.into_data_stream(), bytes, turn),
        move |(mut body, bytes, turn)| async move {
            if bytes.is_empty() {
                return Ok(None);
            }
            if let Some(turn) = &turn {
                turn.until_paid().await;
            }
            let part = tokio::time::timeout(idle, body.next()).await?.ok_or(io::ErrorKind::UnexpectedEof)?;
            let part = part.map_err(io::Error::other)?;
            turn.iter().for_each(|turn| turn.received(part.len()));
            let rest = bytes.start.saturating_add(part.len() as u64)..bytes.end;
            Ok(Some(((bytes.start, part), (body, rest, turn))))
        },
    );
    parts.boxed()
}

fn host_of(uri: &Uri) -> String {
    let host = uri.host().unwrap_or_default();
    uri.port_u16().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"))
}
