//! The parts of a running peer that its endpoints, jobs and maintenance tasks share.
//!
//! The store is not among them. Endpoints reach stored content only through the engine, and the start gives the store itself to the
//! maintenance tasks that need it.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::metrics::Health;
use d7y_peer_engine::{Engine, EngineParts};
use parking_lot::Mutex;

use crate::config::{Config, Role};
use crate::overview::SchedulersView;

/// Dereferences to the parts that it shares with the engine.
pub struct Services {
    /// As it was at the start. `Reloadable` passes on the keys that can change.
    pub config: Config,
    pub engine: Engine,
    pub health: Health,
    pub schedulers: Mutex<SchedulersView>,
    /// The zone in the latest assignment. A scheduler names it only if the cluster has several zones.
    pub assigned_zone: Mutex<Option<String>>,
    /// How long a read waits for the swarm before it goes to the origin.
    pub origin_fallback_after: Duration,
    parts: EngineParts,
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
        let (health, schedulers, assigned_zone) = Default::default();
        let (origin_fallback_after, config) = (config.fetch.origin_fallback_after.get(), config.clone());
        Arc::new(Self { config, engine, health, schedulers, assigned_zone, origin_fallback_after, parts })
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

impl Deref for Services {
    type Target = EngineParts;

    fn deref(&self) -> &EngineParts {
        &self.parts
    }
}
