//! The way through an HTTP proxy: which requests take it, as Go's httpproxy decides, by which containerd pulls, and how.

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::{HeaderValue, Uri};
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tower::Service;
use url::Url;

use crate::net::addresses::services::is_service;
use crate::net::addresses::{Connector, Reach, leads_to};
use crate::net::stranded::Lifetime;

/// A proxy's answer to CONNECT has some hundred bytes.
const MAX_HEAD_BYTES: usize = 8 << 10;

/// The proxy settings from the configuration and the environment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Proxies {
    https: Option<Proxy>,
    http: Option<Proxy>,
    /// The hosts that may be reached at all, with a proxy or without.
    pub reach: Reach,
    exempt: Vec<Exempt>,
}

/// An HTTP proxy; its password goes to nobody else.
#[derive(Debug, Clone)]
pub(crate) struct Proxy {
    base: Uri,
    /// Its host and port, for people.
    pub name: String,
    pub authorization: Option<HeaderValue>,
}

/// An entry of NO_PROXY.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Exempt {
    host: ExemptHost,
    port: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum ExemptHost {
    All,
    Network(IpNet),
    /// The name itself and what is below it, or only the latter.
    Domain {
        suffix: String,
        itself: bool,
    },
}

impl Proxies {
    /// `configured` is for all requests and comes before the environment; NO_PROXY exempts from both.
    pub fn new(configured: Option<&str>, env: impl Fn(&str) -> Option<String>) -> Self {
        let either = |upper: &str, lower: &str| {
            [upper, lower].into_iter().filter_map(&env).find(|value| !value.is_empty())
        };
        let of = |upper: &str, lower: &str| {
            let text = configured.map(str::to_owned).or_else(|| either(upper, lower))?;
            let proxy = Proxy::parse(&text);
            if proxy.is_none() {
                tracing::warn!(variable = upper, "the variable is not a valid http proxy URL; ignoring it");
            }
            proxy
        };
        let exempt = either("NO_PROXY", "no_proxy").unwrap_or_default();
        Self {
            reach: Reach::Anybody,
            https: of("HTTPS_PROXY", "https_proxy"),
            http: of("HTTP_PROXY", "http_proxy"),
            exempt: exempt.split(',').filter_map(Exempt::parse).collect(),
        }
    }

    /// Without this very process, which the environment of a whole machine may name.
    pub fn but(self, own: Option<SocketAddr>) -> Self {
        let is_other = |proxy: &Proxy| {
            let url = Url::parse(&proxy.base.to_string()).ok();
            !url.zip(own).is_some_and(|(url, own)| leads_to(&url, own))
        };
        Self { https: self.https.filter(is_other), http: self.http.filter(is_other), ..self }
    }

    pub fn within(&self, reach: Reach) -> Arc<Self> {
        Arc::new(Self { reach, ..self.clone() })
    }

    /// The proxy to a host, if there is one on the way. Never to this machine itself, or to a Service of its cluster.
    pub fn to(&self, scheme: &str, host: &str, port: Option<u16>) -> Option<&Proxy> {
        let proxy = if scheme == "https" { &self.https } else { &self.http }.as_ref()?;
        let host =
            host.trim_start_matches('[').trim_end_matches(']').trim_end_matches('.').to_ascii_lowercase();
        let address = host.parse::<IpAddr>().ok();
        if host == "localhost" || address.is_some_and(|address| address.is_loopback()) || is_service(&host) {
            return None;
        }
        let port = port.unwrap_or(if scheme == "https" { 443 } else { 80 });
        (!self.exempt.iter().any(|exempt| exempt.covers(&host, address, port))).then_some(proxy)
    }

    pub fn to_url(&self, url: &Url) -> Option<&Proxy> {
        self.to(url.scheme(), url.host_str()?, url.port())
    }
}

impl Proxy {
    /// `http://user:password@host:port`, or without scheme.
    pub fn parse(text: &str) -> Option<Self> {
        let text = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
        let url = Url::parse(&text).ok().filter(|url| url.scheme() == "http")?;
        let name = format!("{}:{}", url.host_str()?, url.port().unwrap_or(80));
        let mut authorization =
            login_of(&url).and_then(|login| HeaderValue::from_bytes(login.as_bytes()).ok());
        authorization.iter_mut().for_each(|header| header.set_sensitive(true));
        Some(Self { base: format!("http://{name}/").parse().ok()?, name, authorization })
    }

    /// The `CONNECT` request that asks for a tunnel (RFC 9110, section 9.3.6).
    fn connect(&self, target: &str) -> Vec<u8> {
        let mut head = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n").into_bytes();
        if let Some(authorization) = &self.authorization {
            head.extend_from_slice(b"Proxy-Authorization: ");
            head.extend_from_slice(authorization.as_bytes());
            head.extend_from_slice(b"\r\n");
        }
        head.extend_from_slice(b"\r\n");
        head
    }
}

/// The user and password of a URL, as the value of `Authorization`.
pub(crate) fn login_of(url: &Url) -> Option<String> {
    (!url.username().is_empty() || url.password().is_some()).then(|| {
        let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        format!("Basic {}", BASE64_STANDARD.encode(&*percent_decode_str(&login).decode_utf8_lossy()))
    })
}

impl Exempt {
    fn parse(text: &str) -> Option<Self> {
        let text = text.trim().to_ascii_lowercase();
        if text.is_empty() {
            return None;
        }
        if let Some((address, bits)) = text.split_once('/') {
            let network = IpNet::new(address.parse().ok()?, bits.parse().ok()?).ok()?;
            return Some(Self { host: ExemptHost::Network(network), port: None });
        }
        let whole = text.trim_start_matches('[').trim_end_matches(']');
        let (host, port) = match (whole.parse::<IpAddr>(), text.rsplit_once(':')) {
            (Err(_), Some((host, port))) => {
                (host.trim_start_matches('[').trim_end_matches(']'), Some(port.parse().ok()?))
            }
            _ => (whole, None),
        };
        let host = match host.parse::<IpAddr>() {
            _ if host == "*" => ExemptHost::All,
            Ok(address) => ExemptHost::Network(address.to_canonical().into()),
            Err(_) => {
                let name = host.strip_prefix('*').unwrap_or(host);
                let suffix = format!(".{}", name.trim_start_matches('.'));
                ExemptHost::Domain { suffix, itself: !name.starts_with('.') }
            }
        };
        Some(Self { host, port })
    }

    fn covers(&self, host: &str, address: Option<IpAddr>, port: u16) -> bool {
        let host_fits = match (&self.host, address) {
            (ExemptHost::All, _) => true,
            (ExemptHost::Network(network), Some(address)) => network.contains(&address.to_canonical()),
            (ExemptHost::Domain { suffix, itself }, None) => {
                host.ends_with(suffix) || (*itself && host == &suffix[1..])
            }
            _ => false,
        };
        host_fits && self.port.is_none_or(|only| only == port)
    }
}

/// Connects to hosts, through a proxy where there is one: for https by a tunnel, in which TLS is spoken with the host
/// itself; for http by requests in absolute form.
#[derive(Debug, Clone)]
pub(crate) struct ProxyConnector {
    pub tcp: Connector,
    pub proxies: Arc<Proxies>,
}

/// A connection to a host or to its proxy.
pub(crate) struct OutboundConnection {
    io: TokioIo<TcpStream>,
    absolute_form: bool,
    lifetime: Lifetime,
}

impl OutboundConnection {
    fn new(io: TokioIo<TcpStream>) -> Self {
        Self { io, absolute_form: false, lifetime: Lifetime::default() }
    }

    pub fn into_tcp(self) -> TcpStream {
        self.io.into_inner()
    }
}

impl Service<Uri> for ProxyConnector {
    type Response = OutboundConnection;
    type Error = Box<dyn std::error::Error + Send + Sync>;
    type Future = Pin<Box<dyn Future<Output = Result<OutboundConnection, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, target: Uri) -> Self::Future {
        let scheme = target.scheme_str().unwrap_or("https").to_owned();
        let host = target.host().unwrap_or_default().to_owned();
        let proxy = self.proxies.to(&scheme, &host, target.port_u16()).cloned();
        let connector = self.tcp.clone();
        let tunnel = (scheme == "https").then(|| format!("{host}:{}", target.port_u16().unwrap_or(443)));
        Box::pin(async move {
            let Some(proxy) = proxy else {
                return Ok(OutboundConnection::new(connector.connect(target).await?));
            };
            connector.check_proxied(&target).await?;
            let name = proxy.name.clone();
            let failed = |source| ProxyError { proxy: name, source };
            // The proxy itself is the operator's choice.
            let io = match connector.unguarded(proxy.base.clone()).await {
                Ok(io) => io,
                Err(error) => return Err(failed(io::Error::other(error)).into()),
            };
            let Some(tunnel) = tunnel else {
                return Ok(OutboundConnection { absolute_form: true, ..OutboundConnection::new(io) });
            };
            let mut tcp = io.into_inner();
            open_tunnel(&mut tcp, &proxy.connect(&tunnel)).await.map_err(failed)?;
            Ok(OutboundConnection::new(TokioIo::new(tcp)))
        })
    }
}

#[derive(Debug, thiserror::Error)]
#[error("failed to connect through the proxy {proxy}; check HTTPS_PROXY, NO_PROXY and origin.proxy")]
struct ProxyError {
    proxy: String,
    source: io::Error,
}

/// Nothing comes after the head: TLS begins with the client.
async fn open_tunnel(tcp: &mut TcpStream, request: &[u8]) -> io::Result<()> {
    tcp.write_all(request).await?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() >= MAX_HEAD_BYTES || tcp.read_buf(&mut head).await? == 0 {
            return Err(io::Error::other("its response to CONNECT is incomplete"));
        }
    }
    let status = head.split(|byte| *byte == b' ').nth(1).unwrap_or_default();
    match status {
        [b'2', _, _] => Ok(()),
        b"407" => Err(io::Error::other("it requires a valid user and password (407)")),
        other => {
            let status: String =
                String::from_utf8_lossy(other).chars().filter(char::is_ascii_digit).take(3).collect();
            Err(io::Error::other(format!("it answered {status} to CONNECT")))
        }
    }
}

impl Connection for OutboundConnection {
    fn connected(&self) -> Connected {
        self.lifetime.attach(self.io.connected().proxy(self.absolute_form))
    }
}

impl Read for OutboundConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl Write for OutboundConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxies(configured: Option<&str>, env: &[(&str, &str)]) -> Proxies {
        Proxies::new(configured, |name| {
            env.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn who_is_asked_through_a_proxy() {
        let exempt = "internal.example, .sub.example,*.star.example,10.0.0.0/8,192.0.2.7,port.example:5000,[2001:db8::1],";
        let proxies = proxies(
            None,
            &[
                ("HTTPS_PROXY", "http://user:p%40ss@secure.proxy:3128"),
                ("http_proxy", "plain.proxy"),
                ("NO_PROXY", exempt),
            ],
        );
        let table = [
            ("https://registry.example/", Some("secure.proxy:3128")),
            ("http://registry.example:5000/", Some("plain.proxy:80")),
            ("https://internal.example/", None),
            ("https://a.internal.example/", None),
            ("https://notinternal.example/", Some("secure.proxy:3128")),
            ("https://sub.example/", Some("secure.proxy:3128")),
            ("https://a.sub.example/", None),
            ("https://a.star.example/", None),
            ("https://10.1.2.3:5000/", None),
            ("https://11.1.2.3/", Some("secure.proxy:3128")),
            ("https://192.0.2.7/", None),
            ("https://192.0.2.8/", Some("secure.proxy:3128")),
            ("https://[2001:db8::1]/", None),
            ("https://[2001:db8::2]/", Some("secure.proxy:3128")),
            ("https://port.example:5000/", None),
            ("https://port.example/", Some("secure.proxy:3128")),
            ("http://localhost:5000/", None),
            ("http://127.0.0.1:5000/", None),
            ("http://[::1]:5000/", None),
        ];
        for (url, expected) in table {
            let proxy = proxies.to_url(&Url::parse(url).unwrap());
            assert_eq!(proxy.map(|proxy| proxy.name.as_str()), expected, "{url}");
        }
        let proxy = proxies.https.unwrap();
        let asked = String::from_utf8(proxy.connect("r.example:443")).unwrap();
        let expected = "CONNECT r.example:443 HTTP/1.1\r\nHost: r.example:443\r\n\
                        Proxy-Authorization: Basic dXNlcjpwQHNz\r\n\r\n";
        assert_eq!(asked, expected);
        assert!(!format!("{proxy:?}").contains("dXNl"), "{proxy:?}");
    }

    #[test]
    fn the_key_goes_before_the_environment_and_what_is_no_proxy_is_none() {
        let both =
            proxies(Some("http://key.proxy:1"), &[("HTTPS_PROXY", "http://env.proxy:2"), ("no_proxy", "*")]);
        assert_eq!(both.https.as_ref().unwrap().name, "key.proxy:1");
        assert!(both.to("https", "registry.example", None).is_none(), "NO_PROXY=* exempts all");
        for bad in ["socks5://proxy:1", "https://proxy:1", "http://", "://"] {
            assert!(Proxy::parse(bad).is_none(), "{bad}");
        }
        assert!(proxies(None, &[]).to("https", "registry.example", None).is_none());
    }
}
