//! The parts of a running peer that its endpoints, jobs and maintenance tasks share.
//!
//! The store is not among them. Endpoints reach stored content only through the engine, and the start gives the store itself to the
//! maintenance tasks that need it.

use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::tasks::Tasks;
use d7y_origin::Origin;
use d7y_peer_engine::cluster::Cluster;
use d7y_peer_engine::metrics::Metrics;
use d7y_peer_engine::rates::Rates;
use d7y_peer_engine::trust::Trust;
use d7y_peer_engine::{Engine, EngineParts};

use crate::config::{Config, OfflineConfig};
use crate::overview::Overview;
use crate::profile::Profile;

pub struct Services {
    pub engine: Engine,
    pub origin: Arc<Origin>,
    pub trust: Arc<Trust>,
    pub cluster: Arc<Cluster>,
    pub overview: Overview,
    pub profile: Profile,
    pub metrics: Arc<Metrics>,
    pub rates: Arc<Rates>,
    pub tasks: Tasks,
    /// How long a read waits for the swarm before it goes to the origin.
    pub origin_fallback_after: Duration,
    pub serves_outdated_files: bool,
    pub offline: OfflineConfig,
    pub proof_lifetime: Duration,
}

impl Services {
    pub fn new(engine: Engine, parts: EngineParts, config: &Config) -> Arc<Self> {
        let (profile, serves_outdated_files) = (config.profile(), config.fetch.serve_outdated_files);
        let offline = config.mirror.offline.clone();
        let EngineParts { config, origin, trust, cluster, metrics, rates, tasks, .. } = parts;
        let (overview, origin_fallback_after) = (Overview::default(), config.origin_fallback_after);
        Arc::new(Self {
            engine,
            origin,
            trust,
            cluster,
            overview,
            profile,
            metrics,
            rates,
            tasks,
            origin_fallback_after,
            serves_outdated_files,
            offline,
            proof_lifetime: config.proof_lifetime,
        })
    }
}
