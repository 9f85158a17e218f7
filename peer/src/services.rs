//! The parts of a running peer that its endpoints, jobs and maintenance tasks share.

use std::sync::Arc;

use d7y_chassis::tasks::Tasks;
use d7y_origin::Origin;
use d7y_peer_engine::cluster::Cluster;
use d7y_peer_engine::entry::{Engine, EngineParts};
use d7y_peer_engine::metrics::Metrics;
use d7y_peer_engine::rates::Rates;
use d7y_peer_engine::trust::Trust;
use d7y_store::Store;

use crate::overview::Overview;

/// The daemon creates each of these at its start, and gives the engine its own handles to those that it needs.
pub struct Services {
    pub engine: Arc<Engine>,
    pub store: Arc<Store>,
    pub origin: Arc<Origin>,
    pub trust: Arc<Trust>,
    pub cluster: Arc<Cluster>,
    pub overview: Overview,
    pub metrics: Arc<Metrics>,
    pub rates: Arc<Rates>,
    pub tasks: Tasks,
}

impl Services {
    /// Creates the engine. Also returns its fetch loop, which the caller runs in a task.
    pub fn new(parts: EngineParts) -> (Arc<Self>, impl Future<Output = ()> + Send) {
        let (store, origin, trust) = (parts.store.clone(), parts.origin.clone(), parts.trust.clone());
        let (cluster, metrics) = (parts.cluster.clone(), parts.metrics.clone());
        let (rates, tasks) = (parts.rates.clone(), parts.tasks.clone());
        let (engine, fetch_loop) = Engine::new(parts);
        let overview = Overview::default();
        (
            Arc::new(Self { engine, store, origin, trust, cluster, overview, metrics, rates, tasks }),
            fetch_loop,
        )
    }
}
