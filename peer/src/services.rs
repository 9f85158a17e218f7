//! The parts of a running peer that its endpoints, jobs and maintenance tasks share.
//!
//! The store is not among them. Endpoints reach stored content only through the engine, and the start gives the store itself to the
//! maintenance tasks that need it.

use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::metrics::Health;
use d7y_chassis::tasks::Tasks;
use d7y_identity::Identity;
use d7y_origin::Origin;
use d7y_peer_engine::cluster::Cluster;
use d7y_peer_engine::metrics::Metrics;
use d7y_peer_engine::rates::Rates;
use d7y_peer_engine::trust::Trust;
use d7y_peer_engine::{Engine, EngineParts};

use crate::config::{Config, Role};
use crate::overview::Overview;

pub struct Services {
    /// As it was at the start. `Reloadable` passes on the keys that can change.
    pub config: Config,
    pub identity: Identity,
    pub engine: Engine,
    pub origin: Arc<Origin>,
    pub trust: Arc<Trust>,
    pub cluster: Arc<Cluster>,
    pub overview: Overview,
    pub health: Health,
    pub metrics: Arc<Metrics>,
    pub rates: Arc<Rates>,
    pub tasks: Tasks,
    /// How long a read waits for the swarm before it goes to the origin.
    pub origin_fallback_after: Duration,
}

/// The forms in which a peer stores the layers of a preheated image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forms {
    /// Indexed, for the snapshotter.
    Layers,
    /// As the registry's blobs, for the mirror.
    Blobs,
    Both,
}

impl Services {
    pub fn new(engine: Engine, parts: EngineParts, config: &Config) -> Arc<Self> {
        let EngineParts { identity, origin, trust, cluster, metrics, rates, tasks, .. } = parts;
        Arc::new(Self {
            config: config.clone(),
            identity,
            engine,
            origin,
            trust,
            cluster,
            overview: Overview::default(),
            health: Health::new(),
            metrics,
            rates,
            tasks,
            origin_fallback_after: config.fetch.origin_fallback_after.get(),
        })
    }

    /// True when this host's runtime gets the registry's blobs from this peer, so that the seeds should keep them.
    pub fn wants_blobs(&self) -> bool {
        self.config.mirror.listen.is_some() || self.engine.opener.has_runtime_wanted_blob()
    }

    /// A snapshotter that requests blobs does not make its node need them: containers start without them, and the seeds have them.
    pub fn forms(&self, cluster_wants_blobs: bool) -> Forms {
        let Config { role, mirror, erofs_cache, .. } = &self.config;
        let has_mirror = mirror.listen.is_some();
        // containerd's own erofs snapshotter takes layers from the erofs cache.
        let mounts_layers = erofs_cache.containerd.is_some() || self.engine.completer.has_snapshotter();
        match role {
            Role::Seed if cluster_wants_blobs || has_mirror => Forms::Both,
            Role::Node if has_mirror && mounts_layers => Forms::Both,
            Role::Node if has_mirror => Forms::Blobs,
            Role::Seed | Role::Node => Forms::Layers,
        }
    }
}
