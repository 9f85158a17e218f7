//! The parts of a running peer that its endpoints, jobs and maintenance tasks share.

use std::sync::Arc;

use d7y_chassis::tasks::Tasks;
use d7y_origin::Origin;
use d7y_peer_engine::cluster::Cluster;
use d7y_peer_engine::completion::Completer;
use d7y_peer_engine::entry::{Engine, EngineParts};
use d7y_peer_engine::metrics::Metrics;
use d7y_peer_engine::rates::Rates;
use d7y_peer_engine::trust::Trust;
use d7y_store::Store;

use crate::overview::Overview;

/// The daemon creates each of these at its start, and gives the engine its own handles to those that it needs.
pub struct Services {
    pub engine: Arc<Engine>,
    pub completer: Arc<Completer>,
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
        // Before anything is counted towards the store's limit, which the layers of images are not.
        let (completer, overview) = (Completer::new(&engine), Overview::default());
        let services =
            Self { engine, completer, store, origin, trust, cluster, overview, metrics, rates, tasks };
        (Arc::new(services), fetch_loop)
    }
}
