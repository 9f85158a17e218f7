//! Jobs: asked for, listed, followed, ended and tried again.

use std::collections::HashMap;
use std::time::Duration;

use axum::extract::Path;
use axum::{Extension, Json};
use d7y_chassis::Secret;
use d7y_manager_core::{Pod, Scope};
use d7y_manager_db::entity::job;
use d7y_manager_db::{JobState, RegistryLogin, Timestamp};
use d7y_types::FileRef;
use http::StatusCode;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use super::access::{Call, Caller, ONLY_PREHEATS};
use super::audit::{self, Change, Changed};
use super::body::{Sent, ignoring};
use super::error::ApiError;
use super::file_lookup;
use super::files;
use super::job_view::JobView;
use super::listing::Listing;
use super::pages::Paged;
use super::preheated;
use crate::manager::App;
use crate::preheat::{
    CANCELLED, DEFAULT_TIMEOUT, Kind, MAX_IPS, MAX_TIMEOUT, PreheatArgs, REMOVAL, RequestPart, Terms,
    Unwished, Wish, pin_end,
};

pub(super) const MAX_BIO_CHARS: usize = 1024;

/// The keys of Dragonfly's job requests that d7y ignores.
const IGNORED_KEYS: &str = "cdn_cluster_ids result seed_peer_cluster_ids user_id";
/// The same for their `args`. Harbor sends some of these.
const IGNORED_ARGS: &str = "application concurrent_count concurrent_peer_count concurrent_task_count \
    content_for_calculating_task_id enable_task_id_based_blob_digest filter filteredQueryParams \
    filtered_query_params hdfs load_to_cache object_storage own_platforms piece_length tag task_id urls";

/// A new job.
#[derive(Default, Deserialize, JsonSchema)]
#[schemars(transform = ignoring(IGNORED_KEYS))]
pub(super) struct JobRequest {
    /// Description.
    #[schemars(length(max = MAX_BIO_CHARS))]
    bio: Option<String>,
    /// `preheat`, or `delete_task` to remove the content from the caches. A removal's default scope is all_peers, or with `selector` only those nodes. Without `files`, it
    /// also removes what earlier jobs have preheated under this name.
    #[serde(rename = "type")]
    #[schemars(extend("enum" = ["preheat", REMOVAL]))]
    kind: String,
    args: ArgsRequest,
    /// Ids of the clusters. Default: all clusters that have a scheduler or peers, and allow preheats.
    scheduler_cluster_ids: Option<Vec<i64>>,
    /// Names of the clusters, as an alternative to their ids.
    #[serde(default)]
    clusters: Vec<String>,
    /// Makes this job one of several that are judged together.
    request: Option<RequestPart>,
}

/// The content to preheat and the target peers.
#[derive(Default, Deserialize, JsonSchema)]
#[schemars(transform = ignoring(IGNORED_ARGS))]
struct ArgsRequest {
    /// `image` or `file`. Default: `image`.
    #[serde(rename = "type", default)]
    #[schemars(extend("enum" = ["", "image", "file"]))]
    kind: String,
    /// An image's name, or the URL of its manifest.
    url: String,
    /// For the type `file`: the files as `d7y preheat` lists them, with `url` as their display name. Without them the manager looks up
    /// `url`, which is a public http(s) URL or `hf://ORG/NAME`.
    #[serde(default)]
    #[schemars(schema_with = "files::schema")]
    files: Vec<FileRef>,
    /// Platforms of the image, such as linux/arm64, separated by commas. Default: each node's own, and for a seed those of the nodes.
    platform: Option<String>,
    /// Restricts the job to nodes with these labels, in the syntax of `kubectl get -l`. `||` separates alternatives.
    selector: Option<String>,
    /// Set for a Kubernetes workload. The job is only for Nodes that the scheduler could choose for this pod.
    pod: Option<Pod>,
    /// Leave out Kubernetes Nodes that are not meant to run d7y. Otherwise they count as offline nodes.
    allow_nodes_without_d7y: Option<bool>,
    /// single_seed_peer, all_seed_peers, all_peers, or a share of the nodes such as 25%. Default: all_peers with `min_share` or
    /// `selector`, and otherwise single_seed_peer.
    #[serde(default)]
    scope: String,
    /// With all_peers, the percentage of nodes to preheat, from 1 to 100. With another scope, 0 is the same as leaving it out.
    #[schemars(range(max = 100))]
    percentage: Option<u32>,
    /// Number of nodes to preheat, or of seeds with all_seed_peers. Overrides `percentage`. 0 is the same as leaving it out.
    count: Option<u32>,
    /// Addresses or names of the peers to preheat. Overrides `scope` and `count`.
    #[schemars(length(max = MAX_IPS))]
    ips: Option<Vec<String>>,
    /// The job succeeds if this percentage of the nodes in its scope has the content, offline nodes included. Without it, every
    /// connected peer must have it, and at least one node must be reached if any is known.
    #[schemars(range(min = 1, max = 100))]
    min_share: Option<u32>,
    /// Until this time, peers evict the content only after the rest of their cache. An RFC 3339 time, or a duration from now such as
    /// 48h; at most 30 days. It replaces an earlier pin of the same content, so 0s ends that pin. Shortening another user's pin
    /// needs the permission `all-jobs`.
    pin_until: Option<String>,
    /// Time limit in nanoseconds, at most a week. 0 means one hour.
    #[serde(default)]
    timeout: u64,
    #[serde(flatten)]
    login: BroughtLogin,
}

/// A registry login for the new job. It is deleted when the job ends.
#[derive(Deserialize, JsonSchema)]
#[schemars(transform = ignoring(""))]
pub(super) struct RetryRequest {
    #[serde(flatten)]
    login: BroughtLogin,
}

/// A registry login for this job only. It is deleted when the job ends.
#[derive(Default, Deserialize, JsonSchema)]
struct BroughtLogin {
    /// Registry user for this job only.
    username: Option<String>,
    /// Registry password. It is deleted when the job ends.
    password: Option<Secret>,
    /// Only `Authorization` is used, as an alternative to a user name and password.
    headers: Option<HashMap<String, Secret>>,
}

impl JobRequest {
    /// One seed is to have the image.
    pub fn preheat(url: String, headers: Option<HashMap<String, Secret>>) -> Self {
        let login = BroughtLogin { headers, ..BroughtLogin::default() };
        let args = ArgsRequest { url, login, ..ArgsRequest::default() };
        Self { kind: "preheat".into(), args, ..Self::default() }
    }

    /// Without its clusters.
    fn check(&self, now: Timestamp) -> Result<Wish, ApiError> {
        let asked = &self.args;
        let is_removal = self.kind == REMOVAL;
        let (kind, url, resolved) = match (self.kind.as_str(), asked.kind.as_str()) {
            ("preheat" | REMOVAL, "image" | "") => (Kind::Image, asked.url.clone(), None),
            (REMOVAL, "file") if asked.files.is_empty() => (Kind::File, files::shown(&asked.url), None),
            ("preheat" | REMOVAL, "file") => {
                (Kind::File, files::shown(&asked.url), Some(files::tasks(&asked.files)?))
            }
            _ => {
                return Err(ApiError::bad(
                    "the job's type must be preheat or delete_task, and args.type must be image or file",
                ));
            }
        };
        let args = PreheatArgs {
            url,
            kind,
            platform: asked.platform.clone().unwrap_or_default(),
            own_platforms: false,
            selector: asked.selector.clone().unwrap_or_default(),
            pod: asked.pod.clone(),
            allow_nodes_without_d7y: asked.allow_nodes_without_d7y == Some(true),
            scope: match (asked.scope.as_str(), asked.selector.as_deref().unwrap_or_default()) {
                ("", "") if is_removal => "all_peers".to_owned(),
                // The other nodes still need the seeds' copies.
                ("", _) if is_removal => "100%".to_owned(),
                (scope, _) => scope.to_owned(),
            },
            // Clients written in Go send 0 for a number that is not set.
            percentage: asked.percentage.filter(|percent| *percent > 0 || asked.scope == "all_peers"),
            count: asked.count.filter(|count| *count > 0),
            ips: asked.ips.clone().unwrap_or_default(),
            min_share: asked.min_share,
            pin_until: asked
                .pin_until
                .as_ref()
                .map(|text| pin_end(text, now))
                .transpose()
                .map_err(ApiError::bad)?,
        };
        let timeout = match Duration::from_nanos(asked.timeout) {
            Duration::ZERO => DEFAULT_TIMEOUT,
            given => given.min(MAX_TIMEOUT),
        };
        let (args, bio) =
            (args.checked().map_err(ApiError::bad)?, bio(self.bio.clone().unwrap_or_default())?);
        // The share would be that of one seed, so a gate could pass while no node has the image.
        let is_one_seed = args.ips.is_empty() && args.scope() == Some(Scope::SingleSeed);
        if args.min_share.is_some() && is_one_seed && self.request.is_none() {
            return Err(ApiError::bad(
                "a minimum share needs more than a single seed; use the scope all-peers",
            ));
        }
        let request = self.request.clone().map(RequestPart::checked).transpose().map_err(ApiError::bad)?;
        Ok(Wish {
            login: asked.login.check()?,
            resolved,
            request,
            is_removal,
            ..Wish::new(args, bio, timeout)
        })
    }
}

impl BroughtLogin {
    fn check(&self) -> Result<Option<RegistryLogin>, ApiError> {
        let username = self.username.clone().filter(|name| !name.is_empty());
        match (username, self.password.as_ref().filter(|password| !password.is_empty())) {
            (Some(username), Some(password)) => {
                return Ok(Some(RegistryLogin::password(username, password.expose().to_owned())));
            }
            (None, None) => {}
            _ => return Err(ApiError::bad("username and password must be given together")),
        }
        let header =
            self.headers.iter().flatten().find(|(name, _)| name.eq_ignore_ascii_case("authorization"));
        let header = header.map(|(_, value)| value.expose()).filter(|value| !value.is_empty());
        Ok(header.map(RegistryLogin::authorization))
    }
}

/// A way into the parser, for tests/fuzz.
#[cfg(feature = "fuzzing")]
pub(crate) fn exercise(body: &[u8]) {
    if let Ok(wanted) = serde_json::from_slice::<JobRequest>(body).map(|request| request.check(Timestamp(0)))
    {
        assert!(wanted.is_err() || wanted.is_ok_and(|wanted| wanted.timeout <= MAX_TIMEOUT));
    }
}

pub(super) async fn create(
    Call { app, caller }: Call,
    Sent(request): Sent<JobRequest>,
) -> Changed<Json<JobView>> {
    let job = add(&app, &caller, request).await?;
    Ok((made(&job), Json(JobView::of(&job, (!caller.is_pipeline()).then_some(caller.name)))))
}

/// Makes a job that begins at once.
pub(super) async fn add(app: &App, caller: &Caller, mut request: JobRequest) -> Result<job::Model, ApiError> {
    // All pipelines are one user, so ownership would not protect them from each other.
    if caller.is_pipeline() && (request.kind == REMOVAL || request.args.pin_until.is_some()) {
        return Err(ApiError::forbidden(ONLY_PREHEATS));
    }
    if request.kind == "preheat" && request.args.kind == "file" && request.args.files.is_empty() {
        request.args.files = file_lookup::find(app, &request.args.url).await?;
    }
    let (mut wish, ids) =
        (request.check(app.clock.wall())?, request.scheduler_cluster_ids.unwrap_or_default());
    if wish.is_removal && wish.resolved.is_none() {
        let earlier = preheated::content_named(app, caller, &wish.args.url).await?;
        wish.resolved =
            earlier.variants().first().map(|first| (first.manifest.clone(), earlier.tasks().to_vec()));
        wish.resolution = earlier.resolution().clone();
        if wish.resolved.is_none() && !wish.args.kind.is_image() {
            return Err(ApiError::conflict(
                "no earlier preheat has this name; list the files to remove in args.files".to_owned(),
            ));
        }
    }
    let clusters = app.cluster_ids(&caller.reach, &ids, &request.clusters).await?;
    start(app, caller, Wish { clusters, ..wish }).await
}

async fn start(app: &App, caller: &Caller, wish: Wish) -> Result<job::Model, ApiError> {
    let is_own_only = (wish.is_removal || wish.args.pin_until.is_some()) && !caller.has_all_jobs();
    let new = app.plan(caller.user_id, &caller.reach, Wish { is_own_only, ..wish }).await?;
    match app.refusal_of_plan(&new).await? {
        Some(why) => Err(ApiError::forbidden(why)),
        None => Ok(app.begin(new).await?),
    }
}

/// A new job, with the caller's rights, for what an ended one has left undone.
pub(super) async fn retry(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
    Sent(RetryRequest { login }): Sent<RetryRequest>,
) -> Changed<Json<JobView>> {
    let ended = find(&app, &caller, id).await?;
    caller.may_change("job", ended.user_id)?;
    if ended.state == JobState::Pending {
        return Err(ApiError::conflict(format!("job {id} is still running; wait for it, or stop it")));
    }
    let wish = Wish { login: login.check()?, ..app.rest_of(&ended).await? };
    let job = start(&app, &caller, wish).await?;
    Ok((made(&job), Json(JobView::of(&job, (!caller.is_pipeline()).then_some(caller.name)))))
}

/// `search` also looks at the arguments.
pub(super) async fn list(Call { app, caller }: Call, listing: Listing<JobView>) -> Paged<JobView> {
    let mut selection = listing.selection().clone();
    selection.equal.extend(caller.is_pipeline().then(|| ("user_id", caller.user_id.to_string())));
    let (jobs, total) = app.db.jobs(caller.reach.ids(), &selection).await?;
    let names = app.db.user_names(jobs.iter().map(|job| job.user_id).collect()).await?;
    Ok(listing.answer(jobs.iter().map(|job| JobView::of(job, names.get(&job.user_id).cloned())), total))
}

pub(super) async fn get(Call { app, caller }: Call, Path(id): Path<i64>) -> Result<Json<JobView>, ApiError> {
    let job = find(&app, &caller, id).await?;
    let (layers, placements) = (app.db.layers(id).await?, app.db.placements(id).await?);
    let user_name = app.db.user(job.user_id).await?.map(|user| user.name);
    Ok(Json(JobView::with_progress(&job, user_name, &layers, &placements)))
}

/// Ends a job that is under way: peers keep what has come. One that has ended stays as it is.
pub(super) async fn end(Call { app, caller }: Call, Path(id): Path<i64>) -> Result<StatusCode, ApiError> {
    let job = find(&app, &caller, id).await?;
    caller.may_change("job", job.user_id)?;
    let by = caller.name;
    let now = (app.clock.wall(), app.clock.steady());
    app.db.end_job(job.id, JobState::Failure, &format!("{CANCELLED} {by}"), now).await?;
    tracing::info!(job = id, by, "a preheat job was cancelled");
    Ok(StatusCode::OK)
}

/// For a tenant a job is there when all its clusters are his.
pub(super) async fn find(app: &App, caller: &Caller, id: i64) -> Result<job::Model, ApiError> {
    let job = app.db.job(id).await?.filter(|job| job.cluster_ids().iter().all(|id| caller.reach.has(*id)));
    let job = job.filter(|job| !caller.is_pipeline() || job.user_id == caller.user_id);
    job.ok_or_else(|| ApiError::missing("job", id))
}

pub(super) fn made(job: &job::Model) -> Extension<Change> {
    audit::made(json!({ "id": job.id, "type": job.kind, "args": Terms::of(job).map(|terms| terms.args) }))
}

pub(super) fn bio(text: String) -> Result<String, ApiError> {
    match text.chars().count() <= MAX_BIO_CHARS && !text.contains('\0') {
        true => Ok(text),
        false => Err(ApiError::bad("bio must have at most 1024 characters and no NUL")),
    }
}

impl From<Unwished> for ApiError {
    fn from(refusal: Unwished) -> Self {
        match refusal {
            Unwished::Unknown(why) => Self::bad(why),
            Unwished::Conflict(why) => Self::new(StatusCode::CONFLICT, why),
            Unwished::Database(error) => error.into(),
        }
    }
}
