//! `GET /status`: the peer at a glance, for `d7y status`.

use std::sync::Arc;

use d7y_chassis::metrics::Views;
use d7y_peer_engine::Engine;
use d7y_proto::local::DiskStatus;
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

/// The speed of the store's disk, and its effect since the peer started. [`DiskStatus`] describes the fields.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DiskView {
    pub write_bytes_per_second: u64,
    pub buffered_bytes: u64,
    pub buffer_limit_bytes: u64,
    pub behind_ms: u64,
    pub discarded_bytes: u64,
    pub upload_wait_ms: u64,
}

impl DiskView {
    /// True while the disk is a second behind, or has filled half of a smaller buffer.
    pub fn is_behind(&self) -> bool {
        let rate = self.write_bytes_per_second;
        rate > 0 && self.buffered_bytes > rate.min(self.buffer_limit_bytes / 2)
    }
}

impl From<DiskStatus> for DiskView {
    fn from(disk: DiskStatus) -> Self {
        Self {
            write_bytes_per_second: disk.write_bytes_per_second,
            buffered_bytes: disk.buffered_bytes,
            buffer_limit_bytes: disk.buffer_limit_bytes,
            behind_ms: disk.behind_ms,
            discarded_bytes: disk.discarded_bytes,
            upload_wait_ms: disk.upload_wait_ms,
        }
    }
}

pub(super) fn disk_status(engine: &Engine) -> DiskStatus {
    let disk = engine.cache.disk_state();
    DiskStatus {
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
    let usage = services.engine.cache.usage();
    let mut layers: Vec<_> = services
        .engine
        .cache
        .layers()
        .into_iter()
        .map(|layer| {
            let received = tally.of(layer.digest());
            LayerView {
                digest: layer.digest().to_string(),
                chunks: layer.chunk_count(),
                chunks_present: layer.readable().count(),
                chunks_unverified: layer.unverified_chunks(),
                device_bytes: layer.device_bytes(),
                origin_bytes: received.map_or(0, |received| received.origin_bytes),
                seed_bytes: received.map_or(0, |received| received.seed_bytes),
                node_bytes: received.map_or(0, |received| received.node_bytes),
                reused_bytes: layer.reused_bytes(),
                quiet_ms: received.map(|received| received.quiet().as_millis() as u64),
                incomplete: services.engine.downloader.why_incomplete(&layer),
            }
        })
        .collect();
    layers.sort_by(|a, b| a.digest.cmp(&b.digest));
    let role = |seed| if seed { Role::Seed } else { Role::Node };
    let (parents, unshared) =
        (tally.parents().into_iter(), services.engine.opener.unshared().list().into_iter());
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
            disk: disk_status(&services.engine).into(),
        },
        parents: parents
            .map(|parent| ParentView { address: parent.address.to_string(), role: role(parent.seed) })
            .collect(),
        layers,
        untrusted_seeds: services
            .trust
            .doubted_seeds()
            .into_iter()
            .map(|(public_key, address)| UntrustedSeedView { address, public_key })
            .collect(),
        schedulers: services.overview.schedulers(),
        gossip,
        zone: Some(config.topology.zone.clone())
            .filter(|zone| !zone.is_empty())
            .or_else(|| services.overview.assigned_zone()),
        layers_at_risk: RiskView::all(&services.engine.completer),
        unshared: unshared.map(|(repository, cause)| UnsharedView { repository, cause }).collect(),
    }
}
