//! A job as Dragonfly shows it, which Harbor reads, and with how far it is.

use std::collections::BTreeMap;

use d7y_manager_core::Holders;
use d7y_manager_db::entity::job;
use d7y_manager_db::{JobState, Placement, PlacementState, Stored, Timestamp};
use d7y_types::Content;
use schemars::JsonSchema;
use serde::Serialize;

use super::files;
use super::listing::Listed;
use super::pages::time;
use crate::preheat::{
    Bytes, CANCELLED, OUT_OF_TIME, PreheatArgs, RequestPart, Terms, Variant, announced, is_removal, share,
    task_of,
};

/// A preheat, or a removal.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Job")]
pub(super) struct JobView {
    id: i64,
    created_at: String,
    updated_at: String,
    /// Always 0, for Dragonfly's clients.
    is_del: u8,
    task_id: String,
    bio: String,
    #[serde(rename = "type")]
    kind: String,
    /// PENDING, SUCCESS or FAILURE, as in Dragonfly. `outcome` is more exact.
    state: String,
    outcome: Outcome,
    /// The number of peers in the job's scope that it did not reach or finish. Null while it runs, and if it was cancelled or never chose
    /// peers.
    missed_peers: Option<usize>,
    /// The time from the job's creation until its end, or until now.
    duration_ms: u64,
    /// A copy of `args.url`.
    url: String,
    args: PreheatArgs,
    /// Id of the user who started the job. 0 for a warm-up, or for a pod that waits for a node. -1 for a caller that Kubernetes has authorized.
    user_id: i64,
    /// That user's name. Null if there is no such user.
    user_name: Option<String>,
    /// The number of peers, if the job is for certain peers in place of its scope, as a retry is.
    named_peers: Option<usize>,
    scheduler_clusters: Vec<JobCluster>,
    /// A copy of `scheduler_clusters`, for Dragonfly's clients.
    seed_peer_clusters: Vec<JobCluster>,
    /// Why the job failed, what it waits for, or which peers it did not reach.
    note: String,
    /// Whether the job failed because it timed out.
    overdue: bool,
    /// The manifest digest that the image name resolved to, once it is known.
    manifest: Option<String>,
    /// The digest of the image's index, if it has one. It names all platforms.
    index: Option<String>,
    /// The manifests that the job brings, one for each platform that its peers need. Empty for a preheat of files.
    platforms: Vec<JobPlatform>,
    /// The job's place in a request, if it is judged together with others.
    request: Option<RequestPart>,
    /// Known once the job has ended, unless it was cancelled or never chose peers.
    holders: Option<Holders>,
    /// How long the peers keep the content after the job has succeeded. 0 if another job of its request has failed.
    keep_seconds: u32,
    result: JobResult,
    /// Detailed progress. Omitted in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<JobProgress>,
}

/// The result of a job. `partial` is a success that missed some peers, and `stopped` a job that a user has cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "JobOutcome")]
pub(super) enum Outcome {
    Running,
    Done,
    Partial,
    Failed,
    Stopped,
}

/// `Database::jobs` has the same rule in SQL, to filter and sort by it.
pub(super) fn outcome(job: &job::Model) -> Outcome {
    match job.state {
        JobState::Pending => Outcome::Running,
        JobState::Success if Terms::of(job).is_some_and(|it| it.missed_count() > 0) => Outcome::Partial,
        JobState::Success => Outcome::Done,
        JobState::Failure if job.note.starts_with(CANCELLED) => Outcome::Stopped,
        JobState::Failure => Outcome::Failed,
    }
}

/// One manifest of a job's image.
#[derive(Serialize, JsonSchema)]
struct JobPlatform {
    /// Such as linux/arm64. Null if the image names none.
    platform: Option<String>,
    manifest: String,
    /// The index of its first layer in `progress.layers`.
    first_layer: usize,
    layer_count: usize,
}

/// A peer in the job's scope on which the job never began.
#[derive(Serialize, JsonSchema)]
struct MissedPeer {
    scheduler_cluster_id: i64,
    peer: String,
    /// Null for a connected peer, and if `reason` is `state unknown`, as it is without a scheduler.
    offline_since: Option<String>,
    /// Why the job had nothing for a peer that it chose, such as an image that lacks the peer's platform. Or why a Node has no peer.
    reason: Option<String>,
}

impl Listed for JobView {
    const FIELDS: &'static [&'static str] = &["id", "state", "outcome", "user_id", "bio"];
    const TIMES: &'static [&'static str] = &["url", "created_at"];
    const COLUMNS: &'static [&'static str] =
        &["id", "state", "outcome", "missed_peers", "user_name", "bio", "url", "created_at"];
}

/// A cluster in which a job runs.
#[derive(Clone, Serialize, JsonSchema)]
struct JobCluster {
    id: i64,
}

/// The result in Dragonfly's format. Its peers are omitted in lists of jobs.
#[derive(Serialize, JsonSchema)]
struct JobResult {
    group_uuid: String,
    state: String,
    created_at: String,
    updated_at: String,
    /// Always has one element.
    job_states: Vec<JobPart>,
}

/// The state of a job in Dragonfly's format.
#[derive(Serialize, JsonSchema)]
struct JobPart {
    task_uuid: String,
    task_name: &'static str,
    state: String,
    results: Vec<ClusterResult>,
    /// The job's note, if the job failed.
    error: String,
    created_at: String,
    ttl: u8,
}

/// The peers of a cluster that succeeded, and those that failed.
#[derive(Serialize, JsonSchema)]
struct ClusterResult {
    success_tasks: Vec<PeerResult>,
    failure_tasks: Vec<PeerResult>,
    scheduler_cluster_id: i64,
}

/// The result on one peer.
#[derive(Serialize, JsonSchema)]
struct PeerResult {
    url: String,
    hostname: String,
    /// Always empty.
    ip: &'static str,
    /// The reason for a failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    description: Option<String>,
}

/// The progress of each layer on each peer.
#[derive(Serialize, JsonSchema)]
struct JobProgress {
    /// The bytes that the chosen peers have, summed over all of them. A layer counts with its size in the registry. In a removal, the
    /// bytes that were freed. Null until a peer is chosen.
    bytes_done: Option<u64>,
    /// The bytes that they need in all. Null while that is unknown, and in a removal.
    bytes_total: Option<u64>,
    /// The recent rate of all peers together. Null if there was no progress in the last 5 s, and once the job has ended.
    bytes_per_second: Option<u64>,
    /// The time until the end at that rate. Null if the rate or the total is unknown.
    seconds_left: Option<u64>,
    layers: Vec<JobLayer>,
    placements: Vec<JobPlacement>,
    /// Peers that the job did not reach, at most 1000. Known once the job has ended.
    missed: Vec<MissedPeer>,
}

/// A layer or a file.
#[derive(Serialize, JsonSchema)]
struct JobLayer {
    task: String,
    digest: Option<String>,
    size: Option<u64>,
    /// The name of a file; null for a layer.
    name: Option<String>,
    /// False for a file of up to 64 KiB, whose holders the schedulers do not track.
    tracked: bool,
}

/// The progress of one layer on one peer.
#[derive(Serialize, JsonSchema)]
struct JobPlacement {
    scheduler_cluster_id: i64,
    peer: String,
    /// Index into `layers`, starting at 0.
    layer: i32,
    /// waiting, fetching, done or failed.
    state: String,
    /// In a removal, the bytes that were freed.
    bytes_done: i64,
    /// Total size in bytes. 0 until it is known.
    bytes_total: i64,
    /// The part of the layer that the peer has, from 0 to 1.
    share: f64,
    /// Why it failed or waits. In a removal that is done, why the layer stays.
    error: String,
}

impl JobView {
    pub fn of(job: &job::Model, user_name: Option<String>) -> Self {
        Self { user_name, ..Self::with(job, &[]) }
    }

    pub fn with_progress(
        job: &job::Model,
        user_name: Option<String>,
        layers: &[Content],
        placements: &[Placement],
    ) -> Self {
        let Terms { missed, rate, .. } = Terms::of(job).unwrap_or_default();
        let freed =
            || placements.iter().map(|row| row.bytes_done.unsigned_abs()).fold(0, u64::saturating_add);
        let Bytes { done, total } = match is_removal(job) {
            true => Bytes { done: freed(), total: None },
            false => Bytes::of(layers, placements.iter()),
        };
        let rate = rate.filter(|_| job.state == JobState::Pending).and_then(|rate| rate.at(Timestamp::now()));
        let missed = missed.into_iter().map(|peer| MissedPeer {
            scheduler_cluster_id: peer.cluster,
            peer: peer.name,
            offline_since: peer.offline_since.map(time),
            reason: peer.reason,
        });
        let progress = JobProgress {
            bytes_done: (!placements.is_empty()).then_some(done),
            bytes_total: total,
            bytes_per_second: rate,
            seconds_left: total
                .zip(rate)
                .map(|(total, rate)| total.saturating_sub(done).div_ceil(rate.max(1))),
            missed: missed.collect(),
            layers: layers.iter().map(Into::into).collect(),
            placements: placements.iter().map(Into::into).collect(),
        };
        Self { progress: Some(progress), user_name, ..Self::with(job, placements) }
    }

    fn with(job: &job::Model, placements: &[Placement]) -> Self {
        let (terms, clusters) = (Terms::of(job).unwrap_or_default(), job.cluster_ids());
        let is_counted = job.state == JobState::Success || terms.holders.is_some();
        let missed_peers = Some(terms.missed_count()).filter(|count| is_counted || *count > 0);
        let until = if job.state == JobState::Pending { Timestamp::now().0 } else { job.updated_at };
        let Terms { args, chosen, request, holders, resolution, keep_seconds, .. } = terms;
        let is_named = clusters.iter().all(|id| chosen.iter().any(|(cluster, _)| cluster == id));
        let platform = |Variant { platforms, built_for, manifest, tasks, .. }| JobPlatform {
            platform: (!platforms.is_empty()).then(|| platforms.join(",")).or(built_for),
            manifest,
            first_layer: tasks.start,
            layer_count: tasks.len(),
        };
        let index = resolution.root.map(|root| root.to_string());
        let index = index.filter(|root| resolution.variants.iter().all(|variant| variant.manifest != *root));
        let used =
            resolution.variants.into_iter().filter(|variant| !variant.is_unused && args.kind.is_image());
        let platforms = used.map(platform).collect();
        let (state, name) = (job.state.to_value(), format!("preheat-{}", job.id));
        let (created_at, updated_at) = (time(job.created_at), time(job.updated_at));
        let has_failed = job.state == JobState::Failure;
        let part = JobPart {
            task_uuid: name.clone(),
            task_name: "preheat",
            state: state.clone(),
            results: clusters.iter().map(|cluster| result(*cluster, &args.url, placements)).collect(),
            error: if has_failed { job.note.clone() } else { String::new() },
            created_at: created_at.clone(),
            ttl: 0,
        };
        let clusters: Vec<_> = clusters.into_iter().map(|id| JobCluster { id }).collect();
        Self {
            id: job.id,
            created_at: created_at.clone(),
            updated_at: updated_at.clone(),
            is_del: 0,
            task_id: name.clone(),
            bio: job.bio.clone(),
            kind: job.kind.clone(),
            state: state.clone(),
            outcome: outcome(job),
            missed_peers,
            duration_ms: u64::try_from(until.saturating_sub(job.created_at)).unwrap_or(0),
            url: args.url.clone(),
            args,
            user_id: job.user_id,
            user_name: None,
            named_peers: is_named.then_some(chosen.len()),
            scheduler_clusters: clusters.clone(),
            seed_peer_clusters: clusters,
            note: job.note.clone(),
            overdue: has_failed && job.note.starts_with(OUT_OF_TIME),
            manifest: job.manifest.clone(),
            index,
            platforms,
            request,
            holders,
            keep_seconds,
            result: JobResult { group_uuid: name, state, created_at, updated_at, job_states: vec![part] },
            progress: None,
        }
    }
}

fn result(cluster: i64, url: &str, placements: &[Placement]) -> ClusterResult {
    let mut peers: BTreeMap<&str, (bool, Option<&str>)> = BTreeMap::new();
    for row in placements.iter().filter(|row| row.cluster_id == cluster) {
        let peer = peers.entry(&row.peer).or_insert((true, None));
        peer.0 &= row.state == PlacementState::Done;
        if row.state == PlacementState::Failed {
            peer.1 = Some(&row.error);
        }
    }
    let ended = peers.into_iter().filter(|(_, (is_done, error))| *is_done || error.is_some());
    let ended = ended.map(|(peer, (_, error))| PeerResult {
        url: url.to_owned(),
        hostname: peer.to_owned(),
        ip: "",
        description: error.map(str::to_owned),
    });
    let (success_tasks, failure_tasks) = ended.partition(|peer| peer.description.is_none());
    ClusterResult { success_tasks, failure_tasks, scheduler_cluster_id: cluster }
}

impl From<&Content> for JobLayer {
    fn from(content: &Content) -> Self {
        let (digest, name) = match content {
            Content::Layer(layer) => (Some(layer.digest), None),
            Content::File(file) => {
                (file.digest, Some(if file.title.is_empty() { &file.url } else { &file.title }))
            }
        };
        let (size, name) = (content.bytes(), name.map(|name| files::shown(name)));
        let (task, digest) = (task_of(content).to_string(), digest.map(|digest| digest.to_string()));
        Self { task, digest, size, name, tracked: announced(content).is_some() }
    }
}

impl From<&Placement> for JobPlacement {
    fn from(row: &Placement) -> Self {
        Self {
            scheduler_cluster_id: row.cluster_id,
            peer: row.peer.clone(),
            layer: row.layer,
            state: row.state.to_value(),
            bytes_done: row.bytes_done,
            bytes_total: row.bytes_total,
            share: share(row),
            error: row.error.clone(),
        }
    }
}
