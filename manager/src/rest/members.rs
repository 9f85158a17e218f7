//! Schedulers, seed peers and peers. Only those that are active are ever shown.

use d7y_manager_db::entity::{member, peer};
use d7y_manager_db::{Kind, PeerRole, Timestamp};
use schemars::JsonSchema;
use serde::Serialize;

use super::access::Call;
use super::error::ApiError;
use super::listing::{Listed, Listing};
use super::offline;
use super::openapi::Incomplete;
use super::pages::{Page, Paged, time};
use crate::manager::App;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Scheduler")]
pub(super) struct SchedulerView {
    #[serde(flatten)]
    member: MemberView,
    scheduler_cluster_id: i64,
    /// `schedule` and `preheat`, if they are enabled for its cluster.
    features: Vec<&'static str>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SeedPeer")]
pub(super) struct SeedView {
    #[serde(flatten)]
    member: MemberView,
    seed_peer_cluster_id: i64,
    /// Always `super`.
    #[serde(rename = "type")]
    kind: &'static str,
}

#[derive(Serialize, JsonSchema)]
struct MemberView {
    #[serde(flatten)]
    host: HostPart,
    /// Empty; for Dragonfly's clients.
    idc: &'static str,
    location: &'static str,
    version: String,
    last_keep_alive_at: String,
    updated_at: String,
}

/// A node or seed that is connected to a scheduler.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ConnectedPeer")]
pub(super) struct PeerView {
    #[serde(flatten)]
    host: HostPart,
    /// `normal`, or `super` for a seed peer.
    #[serde(rename = "type")]
    kind: &'static str,
    scheduler_cluster_id: i64,
}

#[derive(Serialize, JsonSchema)]
struct HostPart {
    id: i64,
    host_name: String,
    /// The address that the peer advertises. It may be a host name.
    ip: String,
    port: u16,
    /// Always `active`.
    state: &'static str,
    created_at: String,
}

impl Listed for SchedulerView {
    const FIELDS: &'static [&'static str] =
        &["id", "host_name", "ip", "port", "scheduler_cluster_id", "version", "state"];
}

impl Listed for SeedView {
    const FIELDS: &'static [&'static str] =
        &["id", "host_name", "ip", "port", "seed_peer_cluster_id", "version", "state"];
}

impl Listed for PeerView {
    const FIELDS: &'static [&'static str] =
        &["id", "host_name", "ip", "port", "type", "scheduler_cluster_id", "state"];
}

pub(super) async fn schedulers(
    Call { app, caller }: Call,
    listing: Listing<SchedulerView>,
) -> Paged<SchedulerView> {
    let clusters = app.db.clusters().await?;
    let view = |row: member::Model| {
        let own = clusters.iter().filter(|cluster| cluster.id == row.cluster_id);
        let switches =
            own.flat_map(|cluster| [("schedule", cluster.schedule), ("preheat", cluster.preheats)]);
        let features = switches.filter_map(|(name, is_on)| is_on.then_some(name)).collect();
        SchedulerView { scheduler_cluster_id: row.cluster_id, features, member: MemberView::of(&app, row) }
    };
    let alive = app.alive(Kind::Scheduler).await?.into_iter();
    Ok(listing.cut(alive.filter(|row| caller.reach.has(row.cluster_id)).map(view)))
}

pub(super) async fn seed_peers(Call { app, caller }: Call, listing: Listing<SeedView>) -> Paged<SeedView> {
    let view = |row: member::Model| SeedView {
        seed_peer_cluster_id: row.cluster_id,
        kind: "super",
        member: MemberView::of(&app, row),
    };
    let alive = app.alive(Kind::Seed).await?.into_iter();
    Ok(listing.cut(alive.filter(|row| caller.reach.has(row.cluster_id)).map(view)))
}

pub(super) async fn peers(
    Call { app, caller }: Call,
    listing: Listing<PeerView>,
) -> Result<Incomplete<Page<PeerView>>, ApiError> {
    let mut schedulers = app.alive(Kind::Scheduler).await?;
    let gaps = offline::unscheduled(&app, &caller, &schedulers, listing.selection());
    let view = |row: peer::Model| PeerView {
        host: HostPart::new(row.id, row.name, &row.address, row.created_at),
        kind: match row.role {
            PeerRole::Node => "normal",
            PeerRole::Seed => "super",
        },
        scheduler_cluster_id: row.cluster_id,
    };
    if listing.selection().is_plain() {
        schedulers.retain(|row| caller.reach.has(row.cluster_id));
        let (rows, total) = app.db.page_of_peers(&schedulers, listing.selection()).await?;
        return Ok(Incomplete(gaps, listing.answer(rows.into_iter().map(view), total)));
    }
    // The database does not have `ip`, `port` and `type` as they are shown.
    let shown = app.peers().await?.into_iter().filter(|row| caller.reach.has(row.cluster_id));
    Ok(Incomplete(gaps, listing.cut(shown.map(view))))
}

impl MemberView {
    fn of(app: &App, row: member::Model) -> Self {
        Self {
            host: HostPart::new(row.id, row.name, &row.address, row.created_at),
            idc: "",
            location: "",
            version: row.version,
            last_keep_alive_at: time(app.clock.on_the_wall(Timestamp(row.last_keep_alive_at)).0),
            updated_at: time(row.updated_at),
        }
    }
}

impl HostPart {
    fn new(id: i64, host_name: String, address: &str, created_at: i64) -> Self {
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        let (ip, port) = (host.trim_matches(['[', ']']).to_owned(), port.parse().unwrap_or(0));
        Self { id, host_name, ip, port, state: "active", created_at: time(created_at) }
    }
}
