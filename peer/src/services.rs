//! The parts of a running peer that its endpoints, jobs and maintenance tasks share.

use std::sync::Arc;

use d7y_chassis::tasks::Tasks;
use d7y_origin::Origin;
use d7y_peer_engine::cluster::Cluster;
use d7y_peer_engine::entry::Engine;
use d7y_peer_engine::metrics::Metrics;
use d7y_peer_engine::rates::Rates;
use d7y_peer_engine::trust::Trust;
use d7y_store::Store;

/// The daemon creates each of these at its start, and gives the engine its own handles to them.
pub struct Services {
    pub engine: Arc<Engine>,
    pub store: Arc<Store>,
    pub origin: Arc<Origin>,
    pub trust: Arc<Trust>,
    pub cluster: Arc<Cluster>,
    pub metrics: Arc<Metrics>,
    pub rates: Arc<Rates>,
    pub tasks: Tasks,
}
