//! What goes on in the clusters now. A tenant is shown the tenant's clusters only.

use std::collections::{BTreeSet, HashSet};

use axum::Json;
use axum::extract::{Path, Query};
use d7y_manager_db::ANY_JOB;
use d7y_manager_db::entity::member;
use d7y_origin::image::{ImageName, Platform};
use d7y_proto::observe::{Holder, LocateRequest, Peer, Task, Vitals};
use d7y_types::{LayerRef, Sha256Digest};
use futures_util::future::join_all;
use http::{StatusCode, Uri};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::access::{Call, Caller};
use super::audit::{self, Changed};
use super::error::ApiError;
use super::openapi::Incomplete;
use super::pages::{Page, PageQuery};
use super::tenure::{HolderReports, PeerTenure};
use super::{offline, preheated};
use crate::auth::pace::Cost;
use crate::auth::reach::Reach;
use crate::manager::App;
use crate::preheat::{Keyring, Reader};
use crate::survey::{self, Cluster, PeerOrder, PeerPlace, Problem, Sample, Sum, Trouble, problems_of};
use crate::zones::Zone;

/// Of one cluster, in the overview.
const MAX_PROBLEMS: usize = 20;
const MAX_PARENTS: usize = 64;

#[derive(Serialize, JsonSchema)]
pub(super) struct Overview {
    /// The manager's version.
    version: &'static str,
    /// Problems of the manager itself, such as an unavailable database.
    problems: Vec<Problem>,
    clusters: Vec<LiveCluster>,
    /// Upper bound in milliseconds of each bucket of `cold_starts`. The last bucket has no bound.
    cold_start_bounds_ms: &'static [u64],
}

/// A cluster's state when the manager last polled its schedulers.
#[derive(Serialize, JsonSchema)]
struct LiveCluster {
    id: i64,
    name: String,
    schedulers: Vec<LiveMember>,
    /// The reason why the cluster's peers are not all known. If it is set, `seeds` and `nodes` are null, and `zones` is empty.
    unknown: Option<String>,
    seeds: Option<Sum>,
    nodes: Option<Sum>,
    /// The 64 zones with the most peers.
    zones: Vec<Zone>,
    /// Known nodes and seeds that are connected to no scheduler. `/api/v1/peers/offline` lists them.
    offline: usize,
    /// The 20 most severe problems.
    problems: Vec<Problem>,
    problem_count: usize,
}

/// A scheduler or a seed peer.
#[derive(Serialize, JsonSchema)]
pub(super) struct LiveMember {
    cluster_id: i64,
    name: String,
    address: String,
    version: String,
}

/// A peer as of its last heartbeat.
#[derive(Serialize, JsonSchema)]
pub(super) struct LivePeer {
    cluster_id: i64,
    #[serde(flatten)]
    peer: Peer,
    problems: Vec<Problem>,
}

/// A peer and the details that it reported.
#[derive(Serialize, JsonSchema)]
pub(super) struct Inspected {
    #[serde(flatten)]
    peer: LivePeer,
    /// The reason why the peer did not respond. Its figures are then null, and its lists are empty.
    silent: Option<String>,
    /// Names of the peers that it downloads from.
    parents: Vec<String>,
    /// The 500 most recently used tasks.
    tasks: Vec<Task>,
    task_count: Option<u64>,
    /// Bytes of the cache that `tasks` does not account for: unfinished downloads, small files, traces and unlisted tasks.
    other_bytes: Option<u64>,
    // Not taken apart here: it is the peer's word, and could take many times its size.
    /// Its recent container starts, as `d7y why -o json` prints them. Null if no snapshotter responds.
    #[schemars(with = "Value")]
    starts: Option<Box<RawValue>>,
    /// The time (`at`) of the last `d7y doctor` run on its host, and its `checks` of kernel, containerd, disks and registries.
    /// Null if it has never run.
    #[schemars(with = "Value")]
    doctor: Option<Box<RawValue>>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct LiveImage {
    name: String,
    /// The digest of the image's manifest.
    manifest: String,
    /// The digest that the name has now: that of the image's index, or else of its manifest.
    digest: String,
    /// The digest that the name had at its last preheat, if that was another one.
    moved_from: Option<String>,
    /// Id of the last successful job that preheated this manifest under this name.
    preheat_job_id: Option<i64>,
    /// The image's layers, starting with the base layer.
    layers: Vec<LiveLayer>,
}

#[derive(Serialize, JsonSchema)]
struct LiveLayer {
    task: String,
    digest: String,
    /// Size at the registry, in bytes.
    size: u64,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct LiveHolders {
    /// One page of the peers that have these tasks.
    holders: Vec<LiveHolder>,
    /// Number of peers that have any part of these tasks.
    count: Option<usize>,
    /// Number of peers that have all of these tasks completely.
    whole: Option<usize>,
    /// For each task, the number of peers with a complete copy.
    copies: Vec<Option<usize>>,
    /// Schedulers that are missing or could not be queried, with the reason. If there is one, the numbers are lower bounds, and
    /// null in place of 0.
    silent: Vec<String>,
    /// Retention on the five holders with the least free space, ordered by nearest eviction.
    tenures: Vec<PeerTenure>,
}

#[derive(Clone, Serialize, JsonSchema)]
struct LiveHolder {
    cluster_id: i64,
    #[serde(flatten)]
    holder: Holder,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct OfCluster {
    /// A cluster's id. Default: the sum of all clusters.
    cluster: Option<i64>,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct WhichPeers {
    /// Return only the peers of the cluster with this id.
    cluster: Option<i64>,
    /// Return only peers whose name, address or version contains this text.
    #[serde(default)]
    search: String,
    /// Field to sort by, in descending order. Ties are sorted by name.
    #[serde(default)]
    sort: PeerOrder,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Named {
    /// Image name, such as registry.example/app:1.2.
    #[schemars(length(min = 1))]
    name: String,
    /// Platform of the image, such as linux/arm64. Default: the manager's platform.
    platform: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Located {
    /// 1 to 128 comma-separated digests (sha256:...).
    #[schemars(pattern("^sha256:[0-9a-f]{64}(,sha256:[0-9a-f]{64}){0,127}$"))]
    tasks: String,
}

pub(super) async fn overview(Call { app, caller }: Call) -> Json<Overview> {
    Json(Overview::of(&app, &caller.reach).await)
}

impl Overview {
    /// Needs nothing of the database that the last survey has not read.
    pub async fn of(app: &App, reach: &Reach) -> Self {
        // A cluster that was just made is in no survey yet. A database that is known to be ill is not waited for.
        let read = match app.health.check() {
            Ok(()) => app.db.clusters().await.map_err(|error| error.to_string()),
            Err(why) => Err(why),
        };
        let surveyed = app.survey.clusters();
        let unseen = if app.survey.is_settling() { Cluster::default() } else { Cluster::unseen() };
        let rows = read.as_ref().unwrap_or(&surveyed.rows).iter().filter(|row| reach.has(row.id));
        let offline = app.survey.offline();
        let clusters = rows.map(|row| {
            let seen = surveyed.get(&row.id).unwrap_or(&unseen);
            let offline: Vec<_> = offline.iter().filter(|peer| peer.cluster_id == row.id).collect();
            let mut problems: Vec<_> = seen.problems.iter().take(MAX_PROBLEMS).cloned().collect();
            // Without a scheduler, every peer appears offline although nothing is wrong with it.
            let is_unscheduled = problems.iter().any(|problem| problem.kind == Trouble::NoScheduler);
            let of_offline = offline::problem(&offline).filter(|_| !is_unscheduled);
            let problem_count = seen.problems.len() + usize::from(of_offline.is_some());
            problems.extend(of_offline);
            problems.sort_by_key(|problem| problem.kind);
            problems.truncate(MAX_PROBLEMS);
            let unknown = seen.unknown();
            let known = unknown.is_none().then_some(seen);
            LiveCluster {
                id: row.id,
                name: row.name.clone(),
                zones: known.map(|seen| seen.zones.clone()).unwrap_or_default(),
                schedulers: seen.schedulers.iter().map(LiveMember::from).collect(),
                unknown,
                seeds: known.map(|seen| seen.seeds),
                nodes: known.map(|seen| seen.nodes),
                offline: offline.len(),
                problems,
                problem_count,
            }
        });
        let clusters = clusters.collect();
        let problem =
            read.err().map(|detail| Problem { kind: Trouble::UnhealthyManager, peer: None, detail });
        Self {
            version: env!("CARGO_PKG_VERSION"),
            problems: problem.into_iter().collect(),
            clusters,
            cold_start_bounds_ms: &Vitals::COLD_START_BOUNDS_MS,
        }
    }
}

pub(super) async fn throughput(
    Call { app, caller }: Call,
    Query(of): Query<OfCluster>,
) -> Incomplete<Json<Vec<Sample>>> {
    let surveyed = app.survey.clusters();
    let shown = surveyed.iter().filter(|(id, _)| is_shown(**id, &caller, of.cluster));
    Incomplete(gaps(&app, &caller, of.cluster), Json(survey::throughput(shown.map(|(_, cluster)| cluster))))
}

pub(super) async fn peers(
    Call { app, caller }: Call,
    Query(which): Query<WhichPeers>,
    page: PageQuery,
    uri: Uri,
) -> Incomplete<Page<LivePeer>> {
    let surveyed = app.survey.clusters();
    let fits = |peer: &Peer| {
        [&peer.name, &peer.address]
            .into_iter()
            .chain(peer.vitals.as_ref().map(|vitals| &vitals.version))
            .any(|text| text.contains(&which.search))
    };
    let is_found = |place: &PeerPlace| {
        is_shown(place.cluster, &caller, which.cluster)
            && (which.search.is_empty() || fits(surveyed.peer_at(*place)))
    };
    let found: Vec<_> = surveyed.order(which.sort).iter().copied().filter(is_found).collect();
    let shown = page.of(&found).iter().map(|place| LivePeer::new(place.cluster, surveyed.peer_at(*place)));
    let rows = page.answer(&uri, &shown.collect::<Vec<_>>(), found.len() as u64);
    Incomplete(gaps(&app, &caller, which.cluster), rows)
}

/// Names the schedulers that the last survey lacks.
fn gaps(app: &App, caller: &Caller, wanted: Option<i64>) -> Vec<String> {
    let surveyed = app.survey.clusters();
    let shown =
        || surveyed.iter().filter(|(id, _)| is_shown(**id, caller, wanted)).map(|(_, cluster)| cluster);
    let schedulers: Vec<_> = shown().flat_map(|cluster| &cluster.schedulers).collect();
    let mut reasons = app.survey.unscheduled(&schedulers, |id| is_shown(id, caller, wanted));
    reasons.extend(shown().filter(|cluster| !cluster.schedulers.is_empty()).filter_map(Cluster::unknown));
    reasons
}

fn is_shown(cluster: i64, to: &Caller, wanted: Option<i64>) -> bool {
    to.reach.has(cluster) && wanted.is_none_or(|wanted| wanted == cluster)
}

/// Asks the peer itself. If it does not answer, `silent` says why.
pub(super) async fn peer(
    Call { app, caller }: Call,
    Path((id, name)): Path<(i64, String)>,
) -> Result<Json<Inspected>, ApiError> {
    app.logins.pace.admit(caller.payer(), Cost::Question)?;
    let surveyed = app.survey.clusters();
    let missing = || ApiError::not_found("no such peer is connected to a scheduler of this cluster");
    if !caller.reach.has(id) || surveyed.rows.iter().all(|row| row.id != id) {
        return Err(missing());
    }
    let unseen = Cluster::default();
    let cluster = surveyed.get(&id).unwrap_or(&unseen);
    let Some((peer, scheduler)) = cluster.peer(&name) else {
        offline::refuse_if_offline(&app, id, &name).await?;
        return Err(cluster
            .unknown()
            .map_or_else(missing, |why| ApiError::new(StatusCode::FAILED_DEPENDENCY, why)));
    };
    let report = app.survey.inspect(scheduler, name.clone()).await;
    let report = report
        .map_err(|why| format!("failed to query the peer through the scheduler {}: {why}", scheduler.name));
    let mut peer = LivePeer::new(id, peer);
    if report.is_err() {
        // The last survey may be older than the peer's death.
        offline::refuse_if_offline(&app, id, &name).await?;
        (peer.peer.vitals, peer.peer.per_second) = (None, None);
    }
    let (silent, report) = (report.as_ref().err().cloned(), report.unwrap_or_default());
    let addresses: HashSet<_> = report.parents.split(' ').take(MAX_PARENTS).collect();
    let parents = cluster.peers.iter().filter(|(other, _)| addresses.contains(&*other.address));
    Ok(Json(Inspected {
        peer,
        task_count: silent.is_none().then_some(report.task_count),
        silent,
        parents: parents.map(|(parent, _)| parent.name.clone()).collect(),
        tasks: report.tasks,
        other_bytes: report.other_bytes,
        starts: RawValue::from_string(report.starts).ok(),
        doctor: RawValue::from_string(report.doctor).ok(),
    }))
}

/// The layers of an image, asked of its registry as for a preheat; for a tenant with none of the manager's logins.
pub(super) async fn image(
    Call { app, caller }: Call,
    Query(named): Query<Named>,
) -> Changed<Result<Json<LiveImage>, ApiError>> {
    let name: ImageName = named.name.parse().map_err(|error| ApiError::bad(format!("{error}")))?;
    let platform = named
        .platform
        .filter(|text| !text.is_empty())
        .map_or_else(|| Ok(Platform::own()), |text| text.parse());
    let platform = platform.map_err(|error| ApiError::bad(format!("{error}")))?;
    let image = app.resolve(Reader::of_user(ANY_JOB, Keyring::of(&caller.reach)), &name, &platform).await;
    let image = image.map_err(|error| ApiError::new(StatusCode::FAILED_DEPENDENCY, error.sentence()));
    let earlier = preheated::jobs_named(&app, &caller, &name.to_string()).await?;
    let view = image.map(|image| LiveImage {
        name: name.to_string(),
        digest: image.root.to_string(),
        moved_from: preheated::last_digest(&earlier)
            .filter(|last| *last != image.root)
            .map(|last| last.to_string()),
        preheat_job_id: preheated::last_success(&earlier, &image.manifest.to_string()),
        manifest: image.manifest.to_string(),
        layers: image.layers.iter().map(LiveLayer::from).collect(),
    });
    Ok((audit::made(json!({ "image": name.to_string() })), view.map(Json)))
}

pub(super) async fn holders(
    Call { app, caller }: Call,
    Query(located): Query<Located>,
    page: PageQuery,
) -> Result<Json<LiveHolders>, ApiError> {
    app.logins.pace.admit(caller.payer(), Cost::Question)?;
    let tasks: Option<Vec<_>> =
        located.tasks.split(',').map(|task| Some(task.parse::<Sha256Digest>().ok()?.0.to_vec())).collect();
    let tasks = tasks
        .filter(|tasks| tasks.len() <= LocateRequest::MAX_TASKS)
        .ok_or_else(|| ApiError::bad("tasks must be 1 to 128 comma-separated digests (sha256:...)"))?;
    let surveyed = app.survey.clusters();
    let mut schedulers: Vec<_> = surveyed.values().flat_map(|cluster| &cluster.schedulers).collect();
    schedulers.retain(|scheduler| caller.reach.has(scheduler.cluster_id));
    let answers =
        join_all(schedulers.iter().map(|scheduler| app.survey.locate(scheduler, tasks.clone()))).await;
    let (mut all, mut silent) = (Vec::new(), app.survey.unscheduled(&schedulers, |id| caller.reach.has(id)));
    for (&member::Model { cluster_id, ref name, .. }, answer) in schedulers.into_iter().zip(answers) {
        match answer {
            Ok(holders) => all.extend(holders.into_iter().map(|holder| LiveHolder { cluster_id, holder })),
            Err(error) => silent.push(survey::unreachable_scheduler(&format!("{name}: {error}"))),
        }
    }
    // Each scheduler knows only some of a peer's tasks.
    all.sort_by(|a, b| a.key().cmp(&b.key()));
    all.dedup_by(|other, kept| kept.absorb(other));
    let mut copies = vec![0_usize; tasks.len()];
    for place in all.iter().flat_map(|row| &row.holder.complete) {
        if let Some(count) = copies.get_mut(*place as usize) {
            *count += 1;
        }
    }
    let whole = all.iter().filter(|row| row.holder.complete.len() == tasks.len()).count();
    let reports = HolderReports::of_the_fullest(&app, all.iter().map(LiveHolder::key).collect()).await;
    let tenures = reports.tenures(&located.tasks.split(',').map(str::to_owned).collect());
    let known = |count: usize| (count > 0 || silent.is_empty()).then_some(count);
    Ok(Json(LiveHolders {
        holders: page.of(&all).to_vec(),
        count: known(all.len()),
        whole: known(whole),
        copies: copies.into_iter().map(known).collect(),
        silent,
        tenures,
    }))
}

impl LivePeer {
    pub fn new(cluster_id: i64, peer: &Peer) -> Self {
        Self { cluster_id, peer: peer.clone(), problems: problems_of(peer) }
    }
}

impl LiveHolder {
    /// Adds another scheduler's row if it is about the same peer, and returns whether it is.
    fn absorb(&mut self, other: &Self) -> bool {
        if self.key() != other.key() {
            return false;
        }
        let (own, other) = (&mut self.holder, &other.holder);
        let complete: BTreeSet<u32> = own.complete.iter().chain(&other.complete).copied().collect();
        let partial: BTreeSet<u32> = own.partial.iter().chain(&other.partial).copied().collect();
        own.partial = partial.difference(&complete).copied().collect();
        own.complete = complete.into_iter().collect();
        true
    }

    fn key(&self) -> (i64, &str) {
        (self.cluster_id, &self.holder.name)
    }
}

impl From<&member::Model> for LiveMember {
    fn from(row: &member::Model) -> Self {
        let member::Model { cluster_id, name, address, version, .. } = row.clone();
        Self { cluster_id, name, address, version }
    }
}

impl From<&LayerRef> for LiveLayer {
    fn from(layer: &LayerRef) -> Self {
        Self { task: layer.task().to_string(), digest: layer.digest.to_string(), size: layer.size }
    }
}
