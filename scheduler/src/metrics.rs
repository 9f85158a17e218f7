use std::sync::Arc;
use std::sync::atomic::Ordering;

use d7y_chassis::metrics::{Described, Labels, Registry, registry};
use d7y_chassis::spans::SpanCounts;
use d7y_identity::Identity;
use d7y_scheduler_core::{Budgets, Stats, ZoneSummary};
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use crate::DAEMON;
use crate::outbox::Outgoing;
use crate::status::SessionEnd;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RoleLabel {
    role: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReasonLabel {
    reason: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct HostLabel {
    host: String,
}

impl Labels for HostLabel {
    const ARE_ALL: bool = false;

    fn sets() -> Vec<Self> {
        vec![Self { host: "registry.example".to_owned() }]
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ZoneLabel {
    zone: String,
}

impl Labels for ZoneLabel {
    const ARE_ALL: bool = false;

    fn sets() -> Vec<Self> {
        vec![Self { zone: "zone-a".to_owned() }]
    }
}

impl Labels for RoleLabel {
    fn sets() -> Vec<Self> {
        ["node", "seed"].map(|role| Self { role }).into()
    }
}

impl Labels for ReasonLabel {
    fn sets() -> Vec<Self> {
        SessionEnd::REASONS.map(|reason| Self { reason }).into()
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Metrics {
    peers: Family<RoleLabel, Gauge>,
    zone_peers: Family<ZoneLabel, Gauge>,
    shown_zones: Arc<Mutex<Vec<ZoneSummary>>>,
    quarantined_peers: Gauge,
    pub quarantines: Counter,
    tasks: Gauge,
    open_tasks: Gauge,
    traces: Gauge,
    trace_bytes: Gauge,
    decisions: Counter,
    assignments: Counter,
    traces_sent: Counter,
    sessions_ended: Family<ReasonLabel, Counter>,
    budget_waiting_peers: Family<HostLabel, Gauge>,
    budget_connections: Family<HostLabel, Gauge>,
    pub refusals: Counter,
    pub messages: Counter,
}

impl Metrics {
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register_family("peers", "Connected peers", &metrics.peers);
        registry.register_family(
            "zone_peers",
            "Connected peers by zone. Zones found from round-trip times may have different names on each scheduler",
            &metrics.zone_peers,
        );
        registry.register(
            "quarantined_peers",
            "Connected peers that are quarantined for sending corrupt data",
            metrics.quarantined_peers.clone(),
        );
        registry.register(
            "quarantines",
            "Peers quarantined because two hosts reported corrupt data from them",
            metrics.quarantines.clone(),
        );
        registry.register(
            "tasks",
            "Layers and files that at least one peer has cached or is using",
            metrics.tasks.clone(),
        );
        registry.register("open_tasks", "Layers and files in use on any peer", metrics.open_tasks.clone());
        registry.register(
            "traces",
            "Recorded read orders of images, for prefetching",
            metrics.traces.clone(),
        );
        registry.register("trace_bytes", "Size of images' recorded read orders", metrics.trace_bytes.clone());
        registry.register(
            "decisions",
            "Times that the scheduler chose which peers a peer downloads from",
            metrics.decisions.clone(),
        );
        registry.register(
            "assignments_sent",
            "Messages queued for peers that tell them where to download from",
            metrics.assignments.clone(),
        );
        registry.register(
            "traces_sent",
            "Responses to peers' requests for an image's recorded read order (access trace)",
            metrics.traces_sent.clone(),
        );
        registry.register_family(
            "sessions_ended",
            "Connections from peers that ended, by reason",
            &metrics.sessions_ended,
        );
        let (waiting, connections) = (&metrics.budget_waiting_peers, &metrics.budget_connections);
        registry.register_family(
            "budget_waiting_peers",
            "Peers that are waiting for their turn under an origin's limits (originBudgets)",
            waiting,
        );
        registry.register_family(
            "budget_connections",
            "Active downloads from an origin that is listed in originBudgets",
            connections,
        );
        registry.register(
            "refusals",
            "Messages from peers that were refused because they exceeded a limit",
            metrics.refusals.clone(),
        );
        registry.register("messages_received", "Messages from peers", metrics.messages.clone());
        metrics
    }

    pub fn show(&self, stats: &Stats) {
        let level = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        self.peers.get_or_create(&RoleLabel { role: "node" }).set(level(stats.nodes));
        self.peers.get_or_create(&RoleLabel { role: "seed" }).set(level(stats.seeds));
        self.quarantined_peers.set(level(stats.quarantined));
        self.tasks.set(level(stats.tasks));
        self.open_tasks.set(level(stats.open_tasks));
        self.traces.set(level(stats.traces));
        self.trace_bytes.set(level(stats.trace_bytes));
        self.decisions.inner().store(stats.decisions, Ordering::Relaxed);
    }

    pub fn show_zones(&self, zones: Vec<ZoneSummary>) {
        let mut shown = self.shown_zones.lock();
        if *shown == zones {
            return;
        }
        let label = |zone: &ZoneSummary| ZoneLabel { zone: zone.name.to_string() };
        for gone in shown.iter().filter(|old| zones.iter().all(|zone| zone.name != old.name)) {
            self.zone_peers.remove(&label(gone));
        }
        for zone in &zones {
            self.zone_peers.get_or_create(&label(zone)).set(zone.peers.try_into().unwrap_or(i64::MAX));
        }
        *shown = zones;
    }

    pub fn show_budgets(&self, budgets: &Budgets) {
        for (budget, used) in budgets.all() {
            let host = HostLabel { host: budget.host.clone() };
            self.budget_waiting_peers
                .get_or_create(&host)
                .set(used.waiting_peers.try_into().unwrap_or(i64::MAX));
            self.budget_connections.get_or_create(&host).set(used.connections.try_into().unwrap_or(i64::MAX));
        }
    }

    pub fn forget_budgets(&self) {
        self.budget_waiting_peers.clear();
        self.budget_connections.clear();
    }

    pub fn count(&self, message: &Outgoing) {
        match message {
            Outgoing::Assignment(_) => self.assignments.inc(),
            Outgoing::Trace { .. } => self.traces_sent.inc(),
            _ => 0,
        };
    }

    pub fn session_ended(&self, end: &SessionEnd) {
        self.sessions_ended.get_or_create(&ReasonLabel { reason: end.reason() }).inc();
    }
}

/// All metrics of the daemon.
pub fn described() -> Vec<Described> {
    let mut registry = registry(DAEMON.name, DAEMON.version);
    Metrics::register(&mut registry);
    SpanCounts::register(&mut registry);
    Identity::unencrypted("").register(&mut registry);
    registry.described().to_vec()
}
