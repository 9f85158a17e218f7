//! `GET /status`: the peer at a glance, for `d7y status`.

use std::sync::Arc;

use d7y_chassis::metrics::Views;
use d7y_peer_engine::Engine;
pub use d7y_proto::local::DiskStatus as DiskView;
use d7y_store::StoredTask;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::config::Role;
pub use crate::overview::{GossipView, RiskView, SchedulersView};
use crate::services::Services;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StatusView {
    pub peer_id: String,
    pub role: Role,
    pub scheduler_connected: bool,
    /// Works without a scheduler, by its configuration or by a flag.
    pub standalone: bool,
    pub store: StoreView,
    /// Peers with an open connection to fetch from.
    pub parents: Vec<ParentView>,
    pub layers: Vec<LayerView>,
    pub untrusted_seeds: Vec<UntrustedSeedView>,
    pub schedulers: SchedulersView,
    /// Absent unless the peer uses gossip.
    pub gossip: Option<GossipView>,
    /// `topology.zone`, or else the zone that a scheduler named for the latest download.
    pub zone: Option<String>,
    pub layers_at_risk: Vec<RiskView>,
    pub unshared: Vec<UnsharedView>,
}

/// A repository whose layers this node has downloaded itself, because a seed could not get them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct UnsharedView {
    pub repository: String,
    /// The seed's message.
    pub cause: String,
}

/// A seed that gives indexes signed with a key that this node does not trust: they are of no use here.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UntrustedSeedView {
    pub address: String,
    pub public_key: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoreView {
    pub directory: String,
    pub kept_bytes: u64,
    pub limit_bytes: u64,
    pub evicted_layers: u64,
    pub disk: DiskView,
}

pub(super) fn disk_status(engine: &Engine) -> DiskView {
    let disk = engine.cache.disk_state();
    DiskView {
        write_bytes_per_second: disk.write_bytes_per_second.unwrap_or(0),
        buffered_bytes: disk.buffered_bytes,
        buffer_limit_bytes: disk.limit_bytes,
        behind_ms: disk.behind_for.as_millis() as u64,
        discarded_bytes: disk.discarded_bytes,
        upload_wait_ms: engine.uploads.disk_wait().as_millis() as u64,
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ParentView {
    pub address: String,
    pub role: Role,
}

/// Bytes are as they were transferred, since the peer started.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LayerView {
    /// `sha256:...`
    pub digest: String,
    pub chunks: u32,
    pub chunks_present: u32,
    /// Written before the last reboot, and not counted as present until they are verified.
    pub chunks_unverified: u32,
    pub device_bytes: u64,
    pub origin_bytes: u64,
    pub seed_bytes: u64,
    pub node_bytes: u64,
    /// Not transferred: other layers of this node have the same chunks.
    pub reused_bytes: u64,
    /// The time since the last bytes came; nothing when none came since the start.
    pub quiet_ms: Option<u64>,
    /// For a file that is not completely cached, the reason.
    pub incomplete: Option<String>,
}

/// The views that the peer serves beside its metrics.
pub(crate) fn views(services: Arc<Services>, gossip: Option<watch::Receiver<GossipView>>) -> Views {
    let view = move || status(&services, gossip.as_ref().map(|view| *view.borrow()));
    Views::default().with("/status", view)
}

fn status(services: &Services, gossip: Option<GossipView>) -> StatusView {
    let (config, tally) = (&services.config, &services.metrics.tally);
    let (engine, zone) = (&services.engine, &config.topology.zone);
    let usage = engine.cache.usage();
    let mut layers: Vec<_> = engine.cache.tasks().iter().map(|task| layer_view(services, task)).collect();
    layers.sort_by(|a, b| a.digest.cmp(&b.digest));
    let role = |seed| if seed { Role::Seed } else { Role::Node };
    let (parents, unshared) = (tally.parents().into_iter(), engine.opener.unshared().list().into_iter());
    let doubted = services.trust.doubted_seeds().into_iter();
    let schedulers = *services.schedulers.lock();
    StatusView {
        peer_id: services.identity.name().to_string(),
        role: config.role,
        scheduler_connected: services.cluster.is_connected(),
        standalone: config.standalone,
        store: StoreView {
            directory: config.store.directory.display().to_string(),
            kept_bytes: usage.kept_bytes,
            limit_bytes: usage.limit_bytes,
            evicted_layers: usage.evicted_layers,
            disk: disk_status(engine),
        },
        parents: parents
            .map(|parent| ParentView { address: parent.address.to_string(), role: role(parent.seed) })
            .collect(),
        layers,
        untrusted_seeds: doubted
            .map(|(public_key, address)| UntrustedSeedView { address, public_key })
            .collect(),
        schedulers,
        gossip,
        zone: if zone.is_empty() { services.assigned_zone.lock().clone() } else { Some(zone.clone()) },
        layers_at_risk: RiskView::all(&engine.completer),
        unshared: unshared.map(|(repository, cause)| UnsharedView { repository, cause }).collect(),
    }
}

fn layer_view(services: &Services, task: &StoredTask) -> LayerView {
    let received = services.metrics.tally.of(task.digest());
    LayerView {
        digest: task.digest().to_string(),
        chunks: task.chunk_count(),
        chunks_present: task.readable().count(),
        chunks_unverified: task.unverified_chunks(),
        device_bytes: task.device_bytes(),
        origin_bytes: received.map_or(0, |received| received.origin_bytes),
        seed_bytes: received.map_or(0, |received| received.seed_bytes),
        node_bytes: received.map_or(0, |received| received.node_bytes),
        reused_bytes: task.reused_bytes(),
        quiet_ms: received.map(|received| received.quiet().as_millis() as u64),
        incomplete: services.engine.downloader.why_incomplete(task),
    }
}
