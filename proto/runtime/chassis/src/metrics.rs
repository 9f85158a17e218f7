//! Metrics and health over HTTP: `GET /metrics` (OpenMetrics text), `GET /healthy`, and what a daemon has to tell
//! people as JSON documents. The documents are for this machine only: whoever asks from elsewhere, as a scraper or a pod
//! may, has metrics and health.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fmt::Debug;
use std::hash::Hash;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{EncodeLabelSet, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::family::{Family, MetricConstructor};
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Metric;
use rustix::event::{PollFd, PollFlags, Timespec};
use serde::Serialize;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};

use crate::daemon::DaemonName;
use crate::descriptors::{self, Spare};
use crate::listen::ACCEPT_RETRY;
use crate::quotas::Quotas;
use crate::tasks::Tasks;
use crate::telemetry;

/// Connections served at once per listener: a few scrapers and probes; the rest wait in the backlog.
const MAX_CONNECTIONS: usize = 256;
/// Of one address; further ones are closed at once, so that no pod keeps the kubelet's probe out.
const MAX_CONNECTIONS_PER_ADDRESS: usize = 32;
/// A request's head; those of browsers with their cookies have some KiB.
const MAX_HEAD_BYTES: usize = 64 << 10;
/// How long a client may take to send its request's head.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one connection may live; a scrape takes milliseconds.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Whether the daemon can do its work, by part. Clones are the same state.
#[derive(Debug, Clone, Default)]
pub struct Health(Arc<Mutex<BTreeMap<&'static str, String>>>);

impl Health {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn recover(&self, part: &'static str) {
        self.0.lock().remove(part);
    }

    /// From now on `/healthy` answers 503 with the reason, until [`Health::recover`] of the same part.
    pub fn fail(&self, part: &'static str, reason: impl Into<String>) {
        self.0.lock().insert(part, reason.into());
    }

    /// The reasons why the daemon is not healthy.
    pub fn check(&self) -> Result<(), String> {
        let failed = self.0.lock();
        if failed.is_empty() {
            return Ok(());
        }
        Err(failed.iter().map(|(part, reason)| format!("{part}: {reason}")).collect::<Vec<_>>().join("\n"))
    }

    /// As [`Health::check`], but a process that has used up its file descriptors is not healthy either.
    pub fn check_process(&self) -> Result<(), String> {
        descriptors::check().and_then(|()| self.check())
    }
}

/// A daemon's metrics, and what they are.
#[derive(Debug)]
pub struct Registry {
    prefix: String,
    metrics: prometheus_client::registry::Registry,
    described: Vec<Described>,
}

/// A metric for the reference and for the check of dashboards.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Described {
    /// As Prometheus stores it; of a histogram without `_bucket`, `_sum` and `_count`.
    pub name: String,
    pub kind: String,
    pub labels: Vec<DescribedLabel>,
    pub help: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DescribedLabel {
    pub name: String,
    /// All that there may be, or some of very many.
    pub values: Vec<String>,
    pub are_all: bool,
}

/// A set of labels whose values are known beforehand, or of which there are examples.
pub trait Labels: EncodeLabelSet + Clone + Eq + Hash + Send + Sync + Debug + 'static {
    /// Whether there are no values but those of [`Labels::sets`].
    const ARE_ALL: bool = true;

    fn sets() -> Vec<Self>;
}

impl Registry {
    /// `name` without the daemon's prefix and without the `_total` of counters.
    pub fn register(&mut self, name: &'static str, help: &'static str, metric: impl Metric) {
        let kind = metric.metric_type().as_str().to_owned();
        let suffix = match kind.as_str() {
            "counter" => "_total",
            "info" => "_info",
            _ => "",
        };
        let name_there = format!("{}_{name}{suffix}", self.prefix);
        self.described.push(Described { name: name_there, kind, labels: Vec::new(), help });
        self.metrics.register(name, help, metric);
    }

    /// As [`Registry::register`], of a metric with labels. If all their values are known, every series starts at 0: Prometheus sees no
    /// increase in a series that appears with its first event.
    pub fn register_family<S: Labels, M, C: MetricConstructor<M>>(
        &mut self,
        name: &'static str,
        help: &'static str,
        family: &Family<S, M, C>,
    ) where
        Family<S, M, C>: Metric + Clone,
    {
        if S::ARE_ALL {
            S::sets().iter().for_each(|set| drop(family.get_or_create(set)));
        }
        self.register(name, help, family.clone());
        if let Some(described) = self.described.last_mut() {
            described.labels = labels::<S>();
        }
    }

    pub fn described(&self) -> &[Described] {
        &self.described
    }

    /// All samples, as `/metrics` shows them.
    pub fn text(&self) -> Result<String, std::fmt::Error> {
        let mut text = String::new();
        encode(&mut text, &self.metrics)?;
        Ok(text)
    }
}

/// A gauge that is looked up at each scrape. A `bool` is 0 or 1.
#[derive(derive_more::Debug)]
#[debug("Sampled")]
pub struct Sampled<F>(pub F);

impl<T: Into<i64>, F: Fn() -> T> EncodeMetric for Sampled<F> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        let value: i64 = self.0().into();
        encoder.encode_gauge(&value)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }
}

/// As they are encoded.
fn labels<S: Labels>() -> Vec<DescribedLabel> {
    let family = Family::<S, Gauge>::default();
    S::sets().iter().for_each(|set| drop(family.get_or_create(set)));
    let mut registry = prometheus_client::registry::Registry::default();
    registry.register("m", "", family);
    let mut text = String::new();
    encode(&mut text, &registry).expect("a string takes all that is written to it");
    let mut values: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let sets = text.lines().filter_map(|line| line.strip_prefix("m{")?.split_once('}'));
    for pair in sets.flat_map(|(set, _)| set.split(',')) {
        let (name, value) = pair.split_once('=').expect("a label is a name and a value");
        values.entry(name.to_owned()).or_default().insert(value.trim_matches('"').to_owned());
    }
    let described = |(name, values): (_, BTreeSet<_>)| DescribedLabel {
        name,
        values: values.into_iter().collect(),
        are_all: S::ARE_ALL,
    };
    values.into_iter().map(described).collect()
}

/// A registry whose names start with the daemon's (`d7y_peer_`), with the `build` info metric and the uptime in it.
pub fn registry(name: DaemonName, version: &'static str) -> Registry {
    let prefix = name.as_str().replace('-', "_");
    let metrics = prometheus_client::registry::Registry::with_prefix(prefix.clone());
    let mut registry = Registry { prefix, metrics, described: Vec::new() };
    registry.register("build", "Version of the running program", Info::new(vec![("version", version)]));
    if let Some(build) = registry.described.last_mut() {
        let values = vec!["1.2.3".to_owned()];
        build.labels.push(DescribedLabel { name: "version".to_owned(), values, are_all: false });
    }
    // Alerts need it for the events between a daemon's start and its first scrape.
    let start = Instant::now();
    let uptime = Sampled(move || i64::try_from(start.elapsed().as_secs()).unwrap_or(i64::MAX));
    registry.register("uptime_seconds", "Time since the program started", uptime);
    registry
}

/// JSON documents served beside the metrics, each made anew for every request, on a thread that may block.
#[derive(Clone, Default)]
pub struct Views(BTreeMap<&'static str, View>);

type View = Arc<dyn Fn() -> serde_json::Result<Vec<u8>> + Send + Sync>;

impl Views {
    pub fn with<T: Serialize>(
        mut self,
        path: &'static str,
        view: impl Fn() -> T + Send + Sync + 'static,
    ) -> Self {
        self.0.insert(path, Arc::new(move || serde_json::to_vec(&view())));
        self
    }
}

struct Server {
    registry: Arc<Registry>,
    health: Health,
    views: Views,
    tasks: Tasks,
}

/// Serves metrics and health on every listener until tasks are told to stop, the drain included.
pub fn serve(tasks: &Tasks, listeners: Vec<TcpListener>, registry: Arc<Registry>, health: Health) {
    serve_views(tasks, listeners, registry, health, Views::default());
}

/// As [`serve`], with documents of the daemon's own.
pub fn serve_views(
    tasks: &Tasks,
    listeners: Vec<TcpListener>,
    registry: Arc<Registry>,
    health: Health,
    views: Views,
) {
    let views = views.with("/events", || telemetry::recent().all());
    let server = Arc::new(Server { registry, health, views, tasks: tasks.clone() });
    for listener in listeners {
        tasks.supervise("metrics listener", server.clone().accept(listener));
    }
}

impl Server {
    async fn accept(self: Arc<Self>, listener: TcpListener) {
        let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        let (mut spare, closed) = (Spare::new(), Arc::new(Notify::new()));
        let places = Quotas::new(MAX_CONNECTIONS_PER_ADDRESS).of_all(MAX_CONNECTIONS);
        while let Ok(slot) = slots.clone().acquire_owned().await {
            // Its place may be free only once the connection that took it is closed.
            let accepted = loop {
                spare.take_back();
                tokio::select! {
                    accepted = listener.accept() => break accepted,
                    () = closed.notified() => {}
                }
            };
            let accepted = match accepted {
                // In the spare one's place; that is taken back once this connection, or another one, is over.
                Err(error)
                    if descriptors::are_used_up(&error) && somebody_asks(&listener) && spare.give_up() =>
                {
                    listener.accept().await
                }
                accepted => accepted,
            };
            let (stream, remote) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::debug!("metrics accept: {error}");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                    continue;
                }
            };
            let Some(place) = places.take(&remote.ip().into(), 1) else { continue };
            let (server, closed) = (self.clone(), closed.clone());
            self.tasks.background("metrics connection", async move {
                let _ = tokio::time::timeout(CONNECTION_TIMEOUT, server.connection(stream, remote)).await;
                drop((place, slot));
                closed.notify_one();
            });
        }
    }

    async fn connection(self: Arc<Self>, stream: TcpStream, remote: SocketAddr) {
        let is_here = stream.local_addr().is_ok_and(|own| is_here(own.ip(), remote.ip()));
        let service = service_fn(|request| async {
            let request = request;
            Ok::<_, Infallible>(self.answer(&request, is_here).await)
        });
        let served = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .max_buf_size(MAX_HEAD_BYTES)
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service)
            .await;
        if let Err(error) = served {
            tracing::debug!("metrics connection: {error}");
        }
    }

    /// Documents only for who asks on this machine: they say what it runs, and from whom it has it.
    async fn answer(&self, request: &Request<Incoming>, is_here: bool) -> Response<Full<Bytes>> {
        let path = request.uri().path();
        match (request.method(), path, self.views.0.get(path)) {
            (&Method::GET, "/metrics", _) => self.metrics(),
            (&Method::GET, "/healthy", _) => self.healthy(),
            // For liveness probes. A restart does not repair what fails `/healthy`, such as a full disk.
            (&Method::GET, "/alive", _) => text(StatusCode::OK, "ok\n"),
            (_, _, Some(_)) if !is_here => {
                text(StatusCode::FORBIDDEN, format!("{path} is available only from the local machine\n"))
            }
            (&Method::GET, _, Some(view)) => document(view.clone()).await,
            (_, "/metrics" | "/healthy" | "/alive", _) | (_, _, Some(_)) => {
                text(StatusCode::METHOD_NOT_ALLOWED, "GET only\n")
            }
            _ => text(StatusCode::NOT_FOUND, self.not_here()),
        }
    }

    fn not_here(&self) -> String {
        let paths: Vec<_> =
            ["/alive", "/metrics", "/healthy"].into_iter().chain(self.views.0.keys().copied()).collect();
        format!("not found; the available paths are {}\n", paths.join(", "))
    }

    fn metrics(&self) -> Response<Full<Bytes>> {
        match self.registry.text() {
            Ok(body) => typed(OPENMETRICS, body),
            Err(_) => text(StatusCode::INTERNAL_SERVER_ERROR, "a metric could not be encoded\n"),
        }
    }

    fn healthy(&self) -> Response<Full<Bytes>> {
        let state = match self.tasks.shutdown().has_begun() {
            true => Err("draining".to_owned()),
            false => self.health.check_process(),
        };
        match state {
            Ok(()) => text(StatusCode::OK, "ok\n"),
            Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, reason + "\n"),
        }
    }
}

/// A connection that waits to be accepted. Without a free descriptor accepting fails whether or not there is one, and
/// the spare descriptor is for somebody.
fn somebody_asks(listener: &TcpListener) -> bool {
    let mut waiting = [PollFd::new(listener, PollFlags::IN)];
    rustix::event::poll(&mut waiting, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

/// Whether whoever connects from `remote` to `own` is on this machine: packets from elsewhere have no address of ours.
fn is_here(own: IpAddr, remote: IpAddr) -> bool {
    own.to_canonical() == remote.to_canonical() || remote.to_canonical().is_loopback()
}

fn text(status: StatusCode, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response
}

fn typed(content_type: &'static str, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = text(StatusCode::OK, body);
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(content_type));
    response
}

async fn document(view: View) -> Response<Full<Bytes>> {
    match tokio::task::spawn_blocking(move || view()).await {
        Ok(Ok(body)) => typed("application/json", body),
        _ => text(StatusCode::INTERNAL_SERVER_ERROR, "failed to generate the document\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_are_for_this_machine() {
        for (own, remote, expected) in [
            ("127.0.0.1", "127.0.0.1", true),
            ("127.0.0.1", "127.0.0.9", true),
            ("::1", "::1", true),
            ("::ffff:127.0.0.1", "::ffff:127.0.0.1", true),
            ("10.0.0.5", "10.0.0.5", true),
            ("::ffff:10.0.0.5", "10.0.0.5", true),
            ("10.0.0.5", "10.0.0.6", false),
            ("10.0.0.5", "192.168.7.1", false),
            ("2001:db8::1", "2001:db8::2", false),
        ] {
            assert_eq!(is_here(own.parse().unwrap(), remote.parse().unwrap()), expected, "{remote} to {own}");
        }
    }
}
