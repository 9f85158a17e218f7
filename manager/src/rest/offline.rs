//! Nodes and seeds that were connected to a scheduler and are now connected to none.

use axum::extract::{Path, State};
use d7y_manager_db::entity::{member, peer};
use d7y_manager_db::{Kind, Selection, Stored};
use http::StatusCode;
use schemars::JsonSchema;
use serde::Serialize;

use super::access::{Call, Caller};
use super::audit::{self, Changed};
use super::error::ApiError;
use super::listing::{Listed, Listing};
use super::openapi::Incomplete;
use super::pages::{Page, time};
use crate::manager::App;
use crate::survey::{NO_SCHEDULER, Problem, Trouble};

/// Peers that the overview's problem names.
const NAMED: usize = 3;

/// A node or seed that is connected to no scheduler, and has not been revoked or forgotten.
#[derive(Serialize, JsonSchema)]
pub(super) struct OfflinePeer {
    name: String,
    /// `node` or `seed`.
    role: String,
    /// Its last address.
    address: String,
    cluster_id: i64,
    offline_since: String,
}

impl Listed for OfflinePeer {
    const FIELDS: &'static [&'static str] = &["name", "role", "address", "cluster_id"];
    const TIMES: &'static [&'static str] = &["offline_since"];
}

pub(super) async fn list(
    Call { app, caller }: Call,
    listing: Listing<OfflinePeer>,
) -> Result<Incomplete<Page<OfflinePeer>>, ApiError> {
    let (peers, schedulers) = (app.offline_peers().await?, app.alive(Kind::Scheduler).await?);
    let shown = peers.iter().filter(|peer| caller.reach.has(peer.cluster_id)).map(OfflinePeer::from);
    Ok(Incomplete(unscheduled(&app, &caller, &schedulers, listing.selection()), listing.cut(shown)))
}

/// A reason for each cluster of the list that has no scheduler. All peers of such a cluster appear offline.
pub(super) fn unscheduled(
    app: &App,
    caller: &Caller,
    alive: &[member::Model],
    list: &Selection,
) -> Vec<String> {
    let only = list.equal.iter().find(|(field, _)| field.ends_with("cluster_id"));
    let is_shown = |id: i64| caller.reach.has(id) && only.is_none_or(|(_, only)| *only == id.to_string());
    app.survey.unscheduled(&Vec::from_iter(alive), is_shown)
}

/// Fails for an offline peer, with the time or with the missing scheduler as the cause.
pub(super) async fn refuse_if_offline(app: &App, cluster: i64, name: &str) -> Result<(), ApiError> {
    let peers = app.offline_peers().await?;
    let Some(peer) = peers.iter().find(|peer| peer.cluster_id == cluster && peer.name == name) else {
        return Ok(());
    };
    if app.alive(Kind::Scheduler).await?.iter().all(|row| row.cluster_id != cluster) {
        return Err(ApiError::new(StatusCode::FAILED_DEPENDENCY, NO_SCHEDULER));
    }
    let since = time(peer.created_at);
    Err(ApiError::not_found(format!("{name} has been offline since {since}; run `d7y doctor` on its host")))
}

pub(super) async fn forget(State(app): State<App>, Path(name): Path<String>) -> Changed<StatusCode> {
    let mut peers = app.offline_peers().await?;
    peers.retain(|peer| peer.name == name);
    let first = peers.first().map(OfflinePeer::from);
    let first = first.ok_or_else(|| {
        ApiError::not_found("no offline peer has this name; it may have reconnected, or been forgotten")
    })?;
    for peer in &peers {
        app.db.forget_offline(app.horizon(), peer).await?;
    }
    app.survey_offline().await?;
    Ok((audit::changed(first, ()), StatusCode::OK))
}

/// One problem for all offline peers of a cluster.
pub(super) fn problem(peers: &[&peer::Model]) -> Option<Problem> {
    let named =
        peers.iter().take(NAMED).map(|peer| format!("{} offline since {}", peer.name, time(peer.created_at)));
    let more = (peers.len() > NAMED).then(|| format!("and {} more", peers.len() - NAMED));
    let detail = named.chain(more).collect::<Vec<_>>().join(", ");
    (!peers.is_empty()).then_some(Problem { kind: Trouble::PeersOffline, peer: None, detail })
}

impl From<&peer::Model> for OfflinePeer {
    fn from(row: &peer::Model) -> Self {
        let (name, role, address) = (row.name.clone(), row.role.to_value(), row.address.clone());
        Self { name, role, address, cluster_id: row.cluster_id, offline_since: time(row.created_at) }
    }
}
