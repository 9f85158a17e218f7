//! The HTTP listeners for programs of this node. Mirror, proxy, the hub's endpoint and the S3 gateway may share one: the form of a request says
//! which of them is meant.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::listen;
use d7y_chassis::obstacle::Obstacle;
use d7y_chassis::tasks::Tasks;
use http::{HeaderMap, Request, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use crate::config::Config;
use crate::endpoints::gateway::Gateway;
use crate::endpoints::hub::HubEndpoint;
use crate::endpoints::mirror::Mirror;
use crate::endpoints::proxy::Proxy;
use crate::endpoints::s3::{self, S3Gateway};
use crate::endpoints::web::{self, Visit, WebAnswer};
use crate::services::Services;

/// Of one listener, tunnels included; more wait in the kernel's queue.
const MAX_CONNECTIONS: usize = 2048;

/// Each with the address that the configuration names.
pub struct Listeners(Vec<(SocketAddr, TcpListener)>);

/// The services of one listener.
struct EndpointListeners {
    port: Option<u16>,
    mirror: Option<Mirror>,
    proxy: Option<Arc<Proxy>>,
    hub: Option<HubEndpoint>,
    s3: Option<Arc<S3Gateway>>,
}

impl Listeners {
    pub async fn bind(config: &Config) -> anyhow::Result<Self> {
        let mut listeners = Self(Vec::new());
        for (key, address) in Self::addresses(config) {
            listeners.0.push((address, listen::bind(address, key).await?));
        }
        Ok(listeners)
    }

    /// The distinct configured addresses, each with its first key. Services with the same address share a listener.
    pub fn addresses(config: &Config) -> Vec<(&'static str, SocketAddr)> {
        let mut addresses = Vec::new();
        let Config { mirror, proxy, hub, s3, .. } = config;
        for (key, address) in [
            ("mirror.listen", mirror.listen),
            ("proxy.listen", proxy.listen),
            ("hub.listen", hub.listen),
            ("s3.listen", s3.listen),
        ] {
            if let Some(address) = address.filter(|new| addresses.iter().all(|(_, known)| known != new)) {
                addresses.push((key, address));
            }
        }
        addresses
    }

    /// The address that a configured one has become.
    pub fn bound(&self, configured: Option<SocketAddr>) -> Option<SocketAddr> {
        self.0.iter().find(|(address, _)| Some(*address) == configured)?.1.local_addr().ok()
    }

    /// The work of each, which never ends.
    pub fn open(self, services: &Arc<Services>) -> anyhow::Result<Vec<impl Future<Output = ()> + use<>>> {
        let (config, tasks) = (&services.config, &services.tasks);
        let forwarder =
            config.proxy.listen.or(config.hub.listen).map(|_| services.origin.guarded_forwarder());
        let gateway = forwarder
            .transpose()
            .map_err(Obstacle::configured)?
            .map(|forwarder| Arc::new(Gateway::new(services, forwarder)));
        let mut serving = Vec::new();
        for (address, listener) in self.0 {
            let gateway_at = |listen| gateway.clone().filter(|_| listen == Some(address));
            let proxy = gateway_at(config.proxy.listen).map(|gateway| Proxy::new(gateway, config));
            let hub = gateway_at(config.hub.listen).map(|gateway| HubEndpoint::new(gateway, &config.hub));
            let mirror = (config.mirror.listen == Some(address))
                .then(|| Mirror::new(services.clone(), config.mirror.clone()));
            let s3 = (config.s3.listen == Some(address))
                .then(|| S3Gateway::new(services, &config.s3))
                .transpose()?;
            let port = listener.local_addr().ok().map(|bound| bound.port());
            let endpoints = EndpointListeners {
                port,
                mirror,
                s3,
                proxy: proxy.transpose()?.map(Arc::new),
                hub: hub.transpose()?,
            };
            serving.push(Arc::new(endpoints).serve(listener, tasks.clone(), config.proxy.tunnel_idle.get()));
        }
        Ok(serving)
    }
}

impl EndpointListeners {
    async fn serve(self: Arc<Self>, listener: TcpListener, tasks: Tasks, tunnel_idle: Duration) {
        let places = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        while let Ok(place) = places.clone().acquire_owned().await {
            let (stream, _) = listen::accept(&listener).await;
            let visit = Visit { tasks: tasks.clone(), place: Arc::new(place), tunnel_idle };
            visit.spawn("a program's connection", self.clone().connection(stream, visit.clone()));
        }
    }

    async fn connection(self: Arc<Self>, stream: TcpStream, visit: Visit) -> io::Result<()> {
        stream.set_nodelay(true)?;
        setsockopt(&stream, sockopt::TcpUserTimeout, &(web::STALLED_SECONDS * 1000))?;
        setsockopt(&stream, sockopt::TcpKeepIdle, &(web::STALLED_SECONDS / 2))?;
        setsockopt(&stream, sockopt::KeepAlive, &true)?;
        let service = service_fn(|request| {
            let (this, visit) = (self.clone(), visit.clone());
            // An idle connection is not to hold the room of an answer.
            Box::pin(async move { Ok::<_, Infallible>(this.answer(request, &visit).await) })
        });
        web::serve_http1(stream, service).await
    }

    /// Some S3 clients put the whole URL into the request line (RFC 9112, section 3.2.2). Beside a proxy, only the port tells their
    /// requests from those that the proxy is to send to a store.
    fn is_for_s3_gateway(&self, request: &Request<Incoming>) -> bool {
        // A Service may have another port. The gateway refuses Signature Version 2 in any case.
        let is_version_2 = web::text(request.headers(), http::header::AUTHORIZATION)
            .is_some_and(|it| it.starts_with("AWS "));
        let is_here =
            request.uri().port_u16().or(Some(80)) == self.port || (self.proxy.is_none() && !is_version_2);
        self.s3.is_some() && is_here && request.uri().scheme_str() == Some("http") && s3::is_signed(request)
    }

    async fn answer(&self, request: Request<Incoming>, visit: &Visit) -> WebAnswer {
        let is_of_proxy = request.uri().authority().is_some() && !self.is_for_s3_gateway(&request);
        let is_of_registry = request.uri().path().split('/').nth(1) == Some("v2");
        let not_here = |problem| web::whole(StatusCode::BAD_REQUEST, HeaderMap::new(), problem);
        match self {
            Self { proxy: Some(proxy), .. } if is_of_proxy => proxy.answer(request, visit).await,
            _ if is_of_proxy => not_here("d7y: there is no proxy at this address; see proxy.listen\n"),
            Self { s3: Some(s3), hub, .. }
                if s3::is_signed(&request) || (hub.is_none() && !is_of_registry) =>
            {
                s3.answer(request).await
            }
            Self { mirror: Some(mirror), hub, .. } if is_of_registry || hub.is_none() => {
                mirror.answer(request).await
            }
            Self { hub: Some(hub), .. } => hub.answer(request, visit).await,
            _ => not_here(
                "d7y: this is a proxy; name it in http_proxy and https_proxy, or see mirror.listen and hub.listen\n",
            ),
        }
    }
}
