//! What goes on in the clusters now.

use std::cmp::Reverse;
use std::collections::HashSet;

use axum::extract::{Path, Query, State};
use axum::{Extension, Json};
use d7y_manager_db::ANY_JOB;
use d7y_origin::image::{ImageName, Platform};
use d7y_proto::observe::{LocateRequest, Peer, Traffic};
use d7y_types::Sha256Digest;
use futures_util::future::join_all;
use http::{StatusCode, Uri};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::access::Caller;
use super::audit::{self, Changed};
use super::error::ApiError;
use super::pace::Cost;
use super::pages::{Page, PageQuery};
use crate::manager::App;
use crate::survey::{Cluster, problems_of};

/// Of one cluster, in the overview.
const MAX_PROBLEMS: usize = 20;
const MAX_PARENTS: usize = 64;

pub(super) async fn overview(State(app): State<App>) -> Result<Json<Value>, ApiError> {
    let (rows, surveyed) = (app.db.clusters().await?, app.survey.clusters());
    let unseen = if app.survey.is_settling() { Cluster::default() } else { Cluster::unseen() };
    let clusters = rows.iter().map(|row| {
        let seen = surveyed.get(&row.id).unwrap_or(&unseen);
        let schedulers = seen
            .schedulers
            .iter()
            .map(|row| json!({ "name": row.name, "address": row.address, "version": row.version }));
        json!({
            "id": row.id,
            "name": row.name,
            "schedulers": schedulers.collect::<Vec<_>>(),
            "seeds": seen.seeds,
            "nodes": seen.nodes,
            "problems": seen.problems[..seen.problems.len().min(MAX_PROBLEMS)],
            "problem_count": seen.problems.len(),
        })
    });
    let (clusters, unhealthy) = (clusters.collect::<Vec<_>>(), app.health.check().err());
    Ok(Json(json!({ "version": env!("CARGO_PKG_VERSION"), "unhealthy": unhealthy, "clusters": clusters })))
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Which {
    cluster: Option<i64>,
    #[serde(default)]
    search: String,
    #[serde(default)]
    sort: Sort,
}

/// By name after that.
#[derive(Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Sort {
    #[default]
    Health,
    Name,
    Store,
    Download,
    Upload,
    Waiting,
}

impl Which {
    fn has(&self, cluster: i64) -> bool {
        self.cluster.is_none_or(|wanted| wanted == cluster)
    }
}

/// Of one cluster, or the sum of all.
pub(super) async fn throughput(State(app): State<App>, Query(which): Query<Which>) -> Json<Value> {
    let surveyed = app.survey.clusters();
    Json(json!(crate::survey::throughput(
        surveyed.iter().filter(|(id, _)| which.has(**id)).map(|(_, cluster)| cluster),
    )))
}

pub(super) async fn peers(
    State(app): State<App>,
    Query(which): Query<Which>,
    page: PageQuery,
    uri: Uri,
) -> Page<Value> {
    let surveyed = app.survey.clusters();
    let fits = |peer: &Peer| {
        [&peer.name, &peer.address]
            .into_iter()
            .chain(peer.vitals.as_ref().map(|vitals| &vitals.version))
            .any(|text| text.contains(&which.search))
    };
    let clusters = surveyed.iter().filter(|(id, _)| which.has(**id));
    let all = clusters.flat_map(|(id, cluster)| cluster.peers.iter().map(|(peer, _)| (*id, peer)));
    let mut found: Vec<_> = all.filter(|(_, peer)| fits(peer)).collect();
    found.sort_by(|(_, a), (_, b)| a.name.cmp(&b.name));
    found.sort_by_cached_key(|(_, peer)| Reverse(which.sort.rank(peer)));
    let shown: Vec<_> = page.of(&found).iter().map(|(cluster, peer)| view(*cluster, peer)).collect();
    page.answer(&uri, &shown, found.len() as u64)
}

impl Sort {
    fn rank(self, peer: &Peer) -> u64 {
        let Traffic { origin_bytes, seed_bytes, node_bytes, uploaded_bytes } =
            peer.per_second.unwrap_or_default();
        match (self, &peer.vitals) {
            (Self::Name, _) | (_, None) => 0,
            (Self::Health, _) => problems_of(peer).len() as u64 * 2 + u64::from(peer.is_seed),
            (Self::Store, Some(vitals)) => vitals.store_bytes,
            (Self::Waiting, Some(vitals)) => vitals.waiting_reads,
            (Self::Download, _) => origin_bytes.saturating_add(seed_bytes).saturating_add(node_bytes),
            (Self::Upload, _) => uploaded_bytes,
        }
    }
}

fn view(cluster: i64, peer: &Peer) -> Value {
    let mut view = json!(peer);
    (view["cluster_id"], view["problems"]) = (json!(cluster), json!(problems_of(peer)));
    view
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Inspected {
    #[serde(flatten)]
    peer: Value,
    /// Not taken apart here: it is the peer's word, and could take many times its size.
    #[schemars(with = "Option<Vec<Value>>")]
    starts: Option<Box<RawValue>>,
}

/// Asks the peer itself; when it does not answer, `silent` says why, beside what its heartbeats told.
pub(super) async fn peer(
    State(app): State<App>,
    Path((id, name)): Path<(i64, String)>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<Inspected>, ApiError> {
    app.logins.pace.admit(caller.payer(), Cost::Question)?;
    let surveyed = app.survey.clusters();
    let missing = || ApiError::not_found("no such peer is connected to a scheduler of this cluster");
    let cluster = surveyed.get(&id).ok_or_else(missing)?;
    let (peer, scheduler) = cluster.peer(&name).ok_or_else(missing)?;
    let report = match peer.vitals.as_ref().is_some_and(|vitals| vitals.version.is_empty()) {
        true => Err("the peer is too old to be asked; upgrade it".to_owned()),
        false => app.survey.inspect(scheduler, name).await,
    };
    let mut peer = view(id, peer);
    peer["silent"] = json!(report.as_ref().err());
    let report = report.unwrap_or_default();
    let addresses: HashSet<_> = report.parents.split(' ').take(MAX_PARENTS).collect();
    let parents = cluster.peers.iter().filter(|(other, _)| addresses.contains(&*other.address));
    peer["parents"] = parents.map(|(parent, _)| parent.name.as_str()).collect();
    (peer["tasks"], peer["task_count"]) = (json!(report.tasks), json!(report.task_count));
    Ok(Json(Inspected { peer, starts: RawValue::from_string(report.starts).ok() }))
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Named {
    name: String,
    platform: Option<String>,
}

/// The layers of an image, asked of its registry as for a preheat.
pub(super) async fn image(
    State(app): State<App>,
    Query(named): Query<Named>,
) -> Changed<Result<Json<Value>, ApiError>> {
    let name: ImageName = named.name.parse().map_err(|error| ApiError::bad(format!("{error}")))?;
    let platform = named
        .platform
        .filter(|text| !text.is_empty())
        .map_or_else(|| Ok(Platform::own()), |text| text.parse());
    let platform = platform.map_err(|error| ApiError::bad(format!("{error}")))?;
    Ok((audit::made(json!({ "image": name.to_string() })), layers(&app, &name, &platform).await))
}

async fn layers(app: &App, name: &ImageName, platform: &Platform) -> Result<Json<Value>, ApiError> {
    let image = app
        .resolve(ANY_JOB, name, platform)
        .await
        .map_err(|error| ApiError::new(StatusCode::FAILED_DEPENDENCY, error.sentence()))?;
    let layers: Vec<_> = image
        .layers
        .iter()
        .map(|layer| json!({ "task": layer.task(), "digest": layer.digest, "size": layer.size }))
        .collect();
    Ok(Json(json!({ "name": name.to_string(), "manifest": image.manifest, "layers": layers })))
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Located {
    /// With commas between them.
    tasks: String,
}

pub(super) async fn holders(
    State(app): State<App>,
    Query(located): Query<Located>,
    page: PageQuery,
    Extension(caller): Extension<Caller>,
) -> Result<Json<Value>, ApiError> {
    app.logins.pace.admit(caller.payer(), Cost::Question)?;
    let tasks: Option<Vec<_>> =
        located.tasks.split(',').map(|task| Some(task.parse::<Sha256Digest>().ok()?.0.to_vec())).collect();
    let tasks = tasks
        .filter(|tasks| tasks.len() <= LocateRequest::MAX_TASKS)
        .ok_or_else(|| ApiError::bad("tasks are 1 to 128 digests (sha256:...) with commas between them"))?;
    let surveyed = app.survey.clusters();
    let schedulers: Vec<_> = surveyed.values().flat_map(|cluster| &cluster.schedulers).collect();
    let answers =
        join_all(schedulers.iter().map(|scheduler| app.survey.locate(scheduler, tasks.clone()))).await;
    let (mut all, mut silent) = (Vec::new(), Vec::new());
    for (scheduler, answer) in schedulers.into_iter().zip(answers) {
        match answer {
            Ok(holders) => all.extend(holders.into_iter().map(|holder| (scheduler.cluster_id, holder))),
            Err(error) => silent.push(format!("{}: {error}", scheduler.name)),
        }
    }
    if surveyed.is_empty() || surveyed.values().any(|cluster| cluster.schedulers.is_empty()) {
        silent.push("a cluster has none".to_owned());
    }
    // A peer that has just moved is with two schedulers.
    all.sort_by(|a, b| (a.0, &a.1.name).cmp(&(b.0, &b.1.name)));
    all.dedup_by(|a, b| (a.0, &a.1.name) == (b.0, &b.1.name));
    let mut copies = vec![0_u64; tasks.len()];
    for place in all.iter().flat_map(|(_, holder)| &holder.complete) {
        if let Some(count) = copies.get_mut(*place as usize) {
            *count += 1;
        }
    }
    let whole = all.iter().filter(|(_, holder)| holder.complete.len() == tasks.len()).count();
    let shown: Vec<_> = page
        .of(&all)
        .iter()
        .map(|(cluster, holder)| {
            let mut view = json!(holder);
            view["cluster_id"] = json!(cluster);
            view
        })
        .collect();
    Ok(Json(
        json!({ "holders": shown, "count": all.len(), "whole": whole, "copies": copies, "silent": silent }),
    ))
}
