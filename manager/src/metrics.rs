use d7y_chassis::metrics::{Described, Labels, Registry, registry};
use d7y_chassis::spans::SpanCounts;
use d7y_identity::Identity;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use crate::daemon::DAEMON;

/// Declares a set of one label, with all values that it can have.
macro_rules! label {
    ($set:ident, $label:ident, $values:expr) => {
        #[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
        pub(crate) struct $set {
            pub $label: &'static str,
        }

        impl Labels for $set {
            fn sets() -> Vec<Self> {
                $values.map(|$label| Self { $label }).into()
            }
        }
    };
}

label!(ByKind, kind, ["scheduler", "seed"]);
label!(ByResult, result, ["right", "wrong", "throttled", "busy"]);
label!(ByState, state, ["pending", "success", "failure"]);
label!(ByOutcome, outcome, ["joined", "renewed", "refused"]);

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct ByStatus {
    pub status: u16,
}

impl Labels for ByStatus {
    const ARE_ALL: bool = false;

    fn sets() -> Vec<Self> {
        [200, 401, 404].map(|status| Self { status }).into()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct ByPeer {
    pub peer: String,
}

impl Labels for ByPeer {
    const ARE_ALL: bool = false;

    fn sets() -> Vec<Self> {
        vec![Self { peer: "node-1".to_owned() }]
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Metrics {
    pub members: Family<ByKind, Gauge>,
    pub jobs: Family<ByState, Gauge>,
    pub preheat_failures: Family<ByPeer, Gauge>,
    pub offline_peers: Gauge,
    pub discoveries: Counter,
    pub answers: Family<ByStatus, Counter>,
    pub logins: Family<ByResult, Counter>,
    pub certificates: Family<ByOutcome, Counter>,
    pub placed_bytes: Counter,
}

impl Metrics {
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register_family("members", "Connected schedulers and seeds", &metrics.members);
        registry.register_family("jobs", "Jobs by state", &metrics.jobs);
        let help = "Unix time of the last failed preheat on each peer. The name is empty if no peer caused the failure";
        registry.register_family("preheat_failure_timestamp_seconds", help, &metrics.preheat_failures);
        metrics.preheat_failures.get_or_create(&ByPeer::default()).set(0);
        registry.register(
            "offline_peers",
            "Known nodes and seeds that are connected to no scheduler",
            metrics.offline_peers.clone(),
        );
        registry.register(
            "discoveries",
            "Requests from peers for their schedulers, seeds and settings",
            metrics.discoveries.clone(),
        );
        registry.register_family("rest_answers", "REST responses by status code", &metrics.answers);
        registry.register_family("logins", "Logins with user and password by outcome", &metrics.logins);
        registry.register_family(
            "certificates",
            "Certificate requests from hosts by outcome",
            &metrics.certificates,
        );
        registry.register(
            "preheated_bytes",
            "Bytes that preheats put on peers",
            metrics.placed_bytes.clone(),
        );
        metrics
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
