//! The addresses that a registry client may reach when strangers choose the hosts that it asks.
//!
//! The manager resolves whatever image somebody names in a preheat, and follows where that leads. What is only there for
//! this machine or this link (its own services, a cloud's metadata with the machine's credentials) it must not reach for
//! them. Looked at where the connection is made: after DNS, for each redirect and each token service alike. Private
//! networks, where registries live, are refused only to the authors of pods.

pub(super) mod services;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::{GaiResolver, Name};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tower::Service;
use url::{Host, Url};

use crate::config::OriginConfig;

type BoxError = Box<dyn Error + Send + Sync>;

/// Finds a lost connection within a minute, long before a silent download times out.
const TCP_KEEPALIVE: Duration = Duration::from_secs(15);
/// The wait for this machine's resolver before a name is left to a proxy. Behind a proxy, the resolver may not answer at all.
const PROXIED_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// A name whose lookup has timed out is left to the proxy for this long. Each lookup delays a connection and occupies a thread.
const PROXIED_LOOKUP_PAUSE: Duration = Duration::from_secs(60);

/// Addresses of cloud metadata services, which hold a machine's identity and credentials, outside the ranges that are refused anyway.
const METADATA: [IpAddr; 7] = [
    // Alibaba Cloud.
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    // Azure's wire server.
    IpAddr::V4(Ipv4Addr::new(168, 63, 129, 16)),
    // Oracle Cloud.
    IpAddr::V4(Ipv4Addr::new(192, 0, 0, 192)),
    // AWS over IPv6.
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    // EKS Pod Identity over IPv6.
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x23)),
    // Google Cloud over IPv6.
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
    // Oracle Cloud over IPv6.
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xc1, 0, 0, 0, 0, 0xa9fe, 0xa9fe)),
];

/// The hosts that a client may connect to.
#[derive(Debug, Clone, Default)]
pub(crate) enum Reach {
    #[default]
    Anybody,
    /// Not what only this machine or this link has, except the hosts that the configuration names.
    Guarded(Arc<BTreeSet<String>>),
    /// The same, and not this machine under any other address either: a firewall may close its ports to the one who asks.
    Elsewhere(Arc<BTreeSet<String>>),
    /// The same, and no private network: a NetworkPolicy may close that to the pod whose author asks.
    Public(Arc<BTreeSet<String>>),
}

/// A host that may not be reached.
#[derive(Debug, thiserror::Error)]
#[error("{address} is a restricted address")]
pub(crate) struct Refused {
    pub address: IpAddr,
}

impl Reach {
    /// The reach of the configuration's own user, who may be a pod's author.
    pub fn of(config: &OriginConfig) -> Self {
        if config.is_for_tenant { Self::Public(config.hosts()) } else { Self::Anybody }
    }

    /// True when a host that the configuration does not name may not be reached at this address.
    fn refuses(&self, address: IpAddr) -> io::Result<bool> {
        Ok(match self {
            Self::Anybody => false,
            Self::Guarded(_) => is_refused(address),
            Self::Public(_) if is_private(address) => true,
            Self::Elsewhere(_) | Self::Public(_) => {
                is_refused(address) || is_local(address)? || is_local(unwrapped(address))?
            }
        })
    }

    /// True when nothing is guarded, or `uri` leads to a host that the configuration names: with this port, or without one.
    pub fn is_free(&self, uri: &Uri) -> bool {
        let (Self::Guarded(named) | Self::Elsewhere(named) | Self::Public(named)) = self else {
            return true;
        };
        let host = uri.host().unwrap_or_default().to_ascii_lowercase();
        let with_port = uri.port_u16().map(|port| format!("{host}:{port}"));
        named.contains(&host) || with_port.is_some_and(|host| named.contains(&host))
    }
}

/// True when a URL leads to what this process listens at.
pub(crate) fn leads_to(url: &Url, own: SocketAddr) -> bool {
    let is_own = |host: IpAddr| {
        // Only an address of this machine can be bound.
        host.is_loopback()
            || own.ip() == host
            || (own.ip().is_unspecified() && UdpSocket::bind((host, 0)).is_ok())
    };
    url.port_or_known_default() == Some(own.port())
        && match url.host() {
            Some(Host::Ipv4(host)) => is_own(host.into()),
            Some(Host::Ipv6(host)) => is_own(host.into()),
            Some(Host::Domain(name)) => name == "localhost",
            None => false,
        }
}

/// Asks the kernel whether an address is one of this machine's. Connecting a UDP socket looks up a route, and sends nothing.
fn is_local(address: IpAddr) -> io::Result<bool> {
    // IPv4 has routes only from local addresses, even where `ip_nonlocal_bind` lets any be bound. IPv6 has routes from any bound
    // address, but chooses a local destination as its own source.
    let source = if address.is_ipv4() { address } else { Ipv6Addr::UNSPECIFIED.into() };
    let routed = UdpSocket::bind((source, 0))
        .and_then(|socket| socket.connect((address, 1)).and_then(|()| socket.local_addr()));
    routed.map(|source| source.ip() == address).or_else(|error| match Errno::from_io_error(&error) {
        Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::NOBUFS | Errno::ADDRINUSE) => Err(error),
        _ => Ok(false),
    })
}

fn unwrapped(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V6(v6) => embedded(v6).map_or(address, IpAddr::V4),
        IpAddr::V4(_) => address,
    }
}

/// True for the ranges of RFC 1918, 6598, 2544 and 4193 and for class E, from which clusters take their addresses.
fn is_private(address: IpAddr) -> bool {
    match unwrapped(address) {
        IpAddr::V4(v4) => {
            v4.is_private()
                || matches!(v4.octets(), [100, 64..128, ..] | [198, 18 | 19, ..] | [240..=255, ..])
        }
        IpAddr::V6(v6) => v6.is_unique_local(),
    }
}

/// True when an address is refused for hosts that the configuration does not name.
fn is_refused(address: IpAddr) -> bool {
    let inner = unwrapped(address);
    let of_here = match inner {
        IpAddr::V4(v4) => v4.octets()[0] == 0 || v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    of_here
        || inner.is_loopback()
        || inner.is_unspecified()
        || inner.is_multicast()
        || METADATA.contains(&inner)
}

/// The IPv4 address that an IPv6 one stands for: mapped, compatible, NAT64 (RFC 6052), 6to4 (RFC 3056).
fn embedded(address: Ipv6Addr) -> Option<Ipv4Addr> {
    let v4 = |high: u16, low: u16| Ipv4Addr::from_bits((u32::from(high) << 16) | u32::from(low));
    match address.segments() {
        [0, 0, 0, 0, 0, 0, 0, 0 | 1] => None,
        [0, 0, 0, 0, 0, 0 | 0xffff, high, low] | [0x64, 0xff9b, 0, 0, 0, 0, high, low] => Some(v4(high, low)),
        [0x2002, high, low, ..] => Some(v4(high, low)),
        _ => None,
    }
}

/// Connects to whom it may.
#[derive(Debug, Clone)]
pub(crate) struct Connector {
    reach: Reach,
    free: HttpConnector<Filter>,
    guarded: HttpConnector<Filter>,
}

impl Connector {
    pub fn new(reach: Reach, timeout: Duration) -> Self {
        let [free, guarded] = [Reach::Anybody, reach.clone()].map(|reach| {
            let mut tcp = HttpConnector::new_with_resolver(Filter(GaiResolver::new(), reach));
            tcp.enforce_http(false);
            tcp.set_nodelay(true);
            tcp.set_keepalive(Some(TCP_KEEPALIVE));
            tcp.set_keepalive_interval(Some(TCP_KEEPALIVE));
            tcp.set_keepalive_retries(Some(3));
            tcp.set_connect_timeout(Some(timeout));
            tcp
        });
        Self { reach, free, guarded }
    }

    /// Refuses an address that is written out and may not be reached: no resolver is asked for it.
    fn check(&self, uri: &Uri) -> Result<(), BoxError> {
        match uri.host().unwrap_or_default().trim_matches(['[', ']']).parse() {
            Ok(address) if self.reach.refuses(address)? => Err(Refused { address }.into()),
            _ => Ok(()),
        }
    }

    /// Refuses a target before a proxy is asked for it. The proxy resolves the name again, and may get another address.
    pub async fn check_proxied(&self, uri: &Uri) -> Result<(), BoxError> {
        if self.reach.is_free(uri) {
            return Ok(());
        }
        self.check(uri)?;
        if matches!(self.reach, Reach::Elsewhere(_) | Reach::Public(_)) {
            let host = uri.host().unwrap_or_default();
            let found = unless_unanswered(host, tokio::net::lookup_host((host, 0))).await;
            for address in found.into_iter().flatten().flatten().map(|found| found.ip()) {
                if self.reach.refuses(address)? {
                    return Err(Refused { address }.into());
                }
            }
        }
        Ok(())
    }

    /// Connects to a host, or to the address of a Kubernetes Service, unless it may not be reached.
    pub async fn connect(&self, uri: Uri) -> Result<TokioIo<TcpStream>, BoxError> {
        let is_free = self.reach.is_free(&uri);
        if uri.host().is_some_and(services::is_service) {
            // The operator may have given a host of the configuration its address in /etc/hosts.
            let host = (uri.host().unwrap_or_default().to_owned(), 0);
            let is_resolved = is_free && tokio::net::lookup_host(host).await.is_ok();
            match if is_resolved { None } else { services::address_of(&uri).await } {
                Some(address) if matches!(self.reach, Reach::Public(_)) && !is_free => {
                    return Err(Refused { address: address.ip() }.into());
                }
                // With IPVS the address is also this machine's, but the kernel forwards the Service's own ports.
                Some(address) if !is_refused(address.ip()) => {
                    return self.unguarded(format!("http://{address}").parse()?).await;
                }
                _ => {}
            }
        }
        if is_free {
            return self.unguarded(uri).await;
        }
        self.check(&uri)?;
        Ok(self.guarded.clone().call(uri).await?)
    }

    /// Connects wherever the operator says.
    pub async fn unguarded(&self, uri: Uri) -> Result<TokioIo<TcpStream>, BoxError> {
        Ok(self.free.clone().call(uri).await?)
    }
}

/// The result of `lookup`, unless it times out or has recently done so for this host.
async fn unless_unanswered<T>(host: &str, lookup: impl Future<Output = T>) -> Option<T> {
    static UNANSWERED: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());
    UNANSWERED.lock().retain(|_, since| since.elapsed() < PROXIED_LOOKUP_PAUSE);
    if UNANSWERED.lock().contains_key(host) {
        return None;
    }
    let found = timeout(PROXIED_LOOKUP_TIMEOUT, lookup).await.ok();
    if found.is_none() {
        UNANSWERED.lock().insert(host.to_owned(), Instant::now());
    }
    found
}

/// Resolves names, and leaves out what may not be reached.
#[derive(Debug, Clone)]
struct Filter(GaiResolver, Reach);

impl Service<Name> for Filter {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.0.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let (resolving, reach) = (self.0.call(name), self.1.clone());
        Box::pin(async move {
            let (mut refused, mut kept) = (Vec::new(), Vec::new());
            for address in resolving.await? {
                if reach.refuses(address.ip())? { refused.push(address) } else { kept.push(address) }
            }
            match refused.first() {
                Some(first) if kept.is_empty() => Err(Refused { address: first.ip() }.into()),
                _ => Ok(kept.into_iter()),
            }
        })
    }
}

/// The address for which a connection was refused here, if that is why it failed.
pub(crate) fn refused(error: &(dyn Error + 'static)) -> Option<IpAddr> {
    crate::error::find_cause::<Refused>(error).map(|refused| refused.address)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::RegistryConfig;

    fn naming(hosts: &[&str]) -> OriginConfig {
        let registries = hosts.iter().copied().map(RegistryConfig::new).collect();
        OriginConfig { registries, ..OriginConfig::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn unanswered_lookup_is_not_repeated_for_a_while() {
        assert_eq!(unless_unanswered("slow.test", std::future::pending::<()>()).await, None);
        assert_eq!(unless_unanswered("slow.test", async {}).await, None);
        assert_eq!(unless_unanswered("other.test", async {}).await, Some(()));
        tokio::time::advance(PROXIED_LOOKUP_PAUSE).await;
        assert_eq!(unless_unanswered("slow.test", async {}).await, Some(()));
    }

    #[test]
    fn what_only_this_machine_or_link_has_is_refused() {
        let refused = [
            "127.0.0.1",
            "127.9.9.9",
            "0.0.0.0",
            "fd00:ec2::23",
            "fd20:ce::254",
            "fd00:c1::a9fe:a9fe",
            "0.1.2.3",
            "169.254.169.254",
            "169.254.0.1",
            "224.0.0.1",
            "255.255.255.255",
            "100.100.100.200",
            "168.63.129.16",
            "192.0.0.192",
            "::",
            "::1",
            "fe80::1",
            "ff02::1",
            "fd00:ec2::254",
            "::ffff:127.0.0.1",
            "::ffff:169.254.169.254",
            "::127.0.0.1",
            "64:ff9b::7f00:1",
            "64:ff9b::a9fe:a9fe",
            "2002:7f00:1::",
            "2002:a9fe:a9fe::1",
        ];
        let reached = [
            "10.0.0.1",
            "172.16.0.1",
            "192.168.1.1",
            "100.64.0.1",
            "8.8.8.8",
            "192.0.2.1",
            "fd00::1",
            "fc00::1",
            "2001:db8::1",
            "::ffff:10.0.0.1",
            "64:ff9b::808:808",
            "2002:808:808::1",
        ];
        for (list, expected) in [(&refused[..], true), (&reached[..], false)] {
            for text in list {
                assert_eq!(is_refused(text.parse().unwrap()), expected, "{text}");
            }
        }
    }

    #[test]
    fn a_pod_reaches_a_private_network_only_at_a_named_host() {
        let config = naming(&["10.0.0.7:9000"]).for_tenant();
        let (pod, proxy) = (Reach::of(&config), Reach::Elsewhere(config.hosts()));
        for (address, is_private) in [
            ("10.0.0.7", true),
            ("172.31.255.1", true),
            ("192.168.77.1", true),
            ("100.64.0.1", true),
            ("fd00::7", true),
            ("::ffff:10.0.0.7", true),
            ("172.32.0.1", false),
            ("2001:db8::7", false),
        ] {
            let refusals = [&pod, &proxy].map(|reach| reach.refuses(address.parse().unwrap()).unwrap());
            assert_eq!(refusals, [is_private, false], "{address}");
        }
        assert!(pod.is_free(&"http://10.0.0.7:9000/".parse().unwrap()));
    }

    #[test]
    fn named_hosts_are_free() {
        let config = naming(&["Registry.Local:5000", "127.0.0.1:6000", "localhost", "[::1]:7"]);
        let reach = Reach::Guarded(config.hosts());
        for (uri, expected) in [
            ("http://registry.local:5000/v2/", true),
            ("http://registry.local/v2/", false),
            ("http://registry.local:22/v2/", false),
            ("http://127.0.0.1:6000/", true),
            ("http://127.0.0.1:6001/", false),
            ("https://localhost/", true),
            ("http://localhost:8001/", true),
            ("http://[::1]:7/", true),
            ("http://[::1]/", false),
        ] {
            assert_eq!(reach.is_free(&uri.parse().unwrap()), expected, "{uri}");
            assert!(Reach::Anybody.is_free(&uri.parse().unwrap()));
        }
    }
}
