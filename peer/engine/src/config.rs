//! The engine's settings, and the services that it is built from.

use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::tasks::Tasks;
use d7y_identity::Identity;
use d7y_origin::Origin;
use d7y_peer_core::Policy;
use d7y_types::Role;

use crate::cluster::Cluster;
use crate::cluster::seeds::SeedBook;
use crate::metrics::Metrics;
use crate::rates::Rates;
use crate::trust::Trust;

#[derive(Debug, Clone, Copy)]
pub struct EngineConfig {
    pub seed: bool,
    /// By the peers of other machines.
    pub reachable: bool,
    pub background: bool,
    pub origin_fallback_after: Duration,
    pub zstd_level: i32,
    pub layer_connections: Option<usize>,
    /// False if all members of the cluster may download private content.
    pub asks_for_tickets: bool,
    pub proof_lifetime: Duration,
}

impl EngineConfig {
    pub fn policy(&self) -> Policy {
        Policy { timeout: self.origin_fallback_after }
    }

    pub fn role(&self) -> Role {
        if self.seed { Role::Seed } else { Role::Node }
    }
}

/// The services that the daemon creates, and shares with the engine.
#[derive(Clone)]
pub struct EngineParts {
    pub config: EngineConfig,
    pub identity: Identity,
    pub trust: Arc<Trust>,
    pub origin: Arc<Origin>,
    pub cluster: Arc<Cluster>,
    pub seeds: Arc<SeedBook>,
    pub metrics: Arc<Metrics>,
    pub rates: Arc<Rates>,
    pub tasks: Tasks,
}
