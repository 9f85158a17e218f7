//! Jobs: asked for, listed, followed.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use axum::extract::{Path, State};
use axum::{Extension, Json};
use d7y_manager_db::entity::{job, placement};
use d7y_manager_db::{JobState, Kind, NewJob, PlacementState, RegistryLogin};
use d7y_origin::image::{ImageName, Platform};
use d7y_types::{Content, FileRef};
use http::{StatusCode, Uri};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use super::access::Caller;
use super::audit::{self, Changed};
use super::error::ApiError;
use super::files;
use super::pages::{Page, PageQuery, time};
use crate::manager::App;
use crate::preheat::{self, OUT_OF_TIME, PreheatArgs, Scope};

/// As Dragonfly has it.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3600);
const MAX_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);
const MAX_BIO_CHARS: usize = 1024;

/// What Harbor and others send has more keys than are known here.
#[derive(Deserialize, JsonSchema)]
pub(super) struct JobRequest {
    #[serde(default)]
    bio: Option<String>,
    #[serde(rename = "type")]
    kind: String,
    args: ArgsRequest,
    #[serde(default)]
    scheduler_cluster_ids: Option<Vec<i64>>,
    /// The same by name.
    #[serde(default)]
    clusters: Vec<String>,
}

#[derive(Default, Deserialize, JsonSchema)]
struct ArgsRequest {
    #[serde(rename = "type", default)]
    kind: String,
    /// An image's name, or the URL of its manifest.
    url: String,
    /// For the type `file`; `url` is then their name for people.
    #[serde(default)]
    #[schemars(with = "Vec<serde_json::Map<String, Value>>")]
    files: Vec<FileRef>,
    #[serde(default)]
    platform: Option<String>,
    #[serde(default)]
    scope: String,
    #[serde(default)]
    percentage: Option<u32>,
    /// Nanoseconds; 0 for the default.
    #[serde(default)]
    timeout: u64,
    #[serde(default)]
    username: Option<String>,
    #[serde(default)]
    password: Option<String>,
    #[serde(default)]
    headers: Option<HashMap<String, String>>,
}

/// What a request asks for, once it is found to be sound.
struct Wanted {
    args: PreheatArgs,
    bio: String,
    timeout: Duration,
    /// For which registry.
    login: Option<(String, RegistryLogin)>,
    resolved: Option<(String, Vec<Content>)>,
}

impl JobRequest {
    /// One seed is to have the image.
    pub fn preheat(url: String, headers: Option<HashMap<String, String>>) -> Self {
        let args = ArgsRequest { url, headers, ..ArgsRequest::default() };
        Self { bio: None, kind: "preheat".into(), args, scheduler_cluster_ids: None, clusters: Vec::new() }
    }

    fn check(&self) -> Result<Wanted, ApiError> {
        if self.kind != "preheat" || !matches!(self.args.kind.as_str(), "image" | "" | "file") {
            return Err(ApiError::bad(
                "only jobs of type preheat with args of type image or file can be asked for",
            ));
        }
        let platform = match self.args.platform.as_deref().filter(|text| !text.is_empty()) {
            Some(text) => text.parse().map_err(|error| ApiError::bad(format!("{error}")))?,
            None => Platform::own(),
        };
        let scope = Scope::parse(&self.args.scope, self.args.percentage).map_err(ApiError::bad)?;
        let bio = self.bio.clone().unwrap_or_default();
        if bio.chars().count() > MAX_BIO_CHARS {
            return Err(ApiError::bad("bio has at most 1024 characters"));
        }
        let timeout = match Duration::from_nanos(self.args.timeout) {
            Duration::ZERO => DEFAULT_TIMEOUT,
            given => given.min(MAX_TIMEOUT),
        };
        if self.args.kind == "file" {
            let args = PreheatArgs {
                kind: preheat::Kind::File,
                ..PreheatArgs::new(&files::shown(&self.args.url), &platform, scope)
            };
            return Ok(Wanted {
                args,
                bio,
                timeout,
                login: None,
                resolved: Some(files::tasks(&self.args.files)?),
            });
        }
        let image: ImageName = self.args.url.parse().map_err(|error| ApiError::bad(format!("{error}")))?;
        let login = login(&self.args)?.map(|login| (image.registry.to_ascii_lowercase(), login));
        Ok(Wanted { args: PreheatArgs::new(&image, &platform, scope), bio, timeout, login, resolved: None })
    }
}

/// A way into the parser, for tests/fuzz.
#[cfg(feature = "fuzzing")]
pub(crate) fn exercise(body: &[u8]) {
    if let Ok(wanted) = serde_json::from_slice::<JobRequest>(body).map(|request| request.check()) {
        assert!(wanted.is_err() || wanted.is_ok_and(|wanted| wanted.timeout <= MAX_TIMEOUT));
    }
}

pub(super) async fn create(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Json(request): Json<JobRequest>,
) -> Changed<Json<Value>> {
    let view = view(&add(&app, caller, request).await?, &[]);
    Ok((audit::made(json!({ "id": view["id"], "args": view["args"] })), Json(view)))
}

/// Makes a job that begins at once.
pub(super) async fn add(app: &App, caller: Caller, request: JobRequest) -> Result<job::Model, ApiError> {
    let Wanted { args, bio, timeout, login, resolved } = request.check()?;
    let clusters = clusters(app, &request).await?;
    let now = app.clock.wall();
    let new = NewJob {
        kind: request.kind,
        bio,
        args: serde_json::to_string(&args).map_err(|_| ApiError::bad("args cannot be kept"))?,
        clusters,
        deadline: now.plus(timeout),
        user_id: caller.user_id,
        login,
        resolved,
    };
    let job = app.db.add_job(&app.vault, new, now).await?;
    app.new_job.notify_one();
    Ok(job)
}

pub(super) async fn find(app: &App, id: i64) -> Result<job::Model, ApiError> {
    let job = app.db.job(id).await?;
    job.ok_or_else(|| ApiError::not_found(format!("there is no job {id}")))
}

pub(super) async fn list(State(app): State<App>, page: PageQuery, uri: Uri) -> Result<Page<Value>, ApiError> {
    let (jobs, total) = app.db.jobs(page.number(), page.size()).await?;
    let views: Vec<_> = jobs.iter().map(|job| view(job, &[])).collect();
    Ok(page.answer(&uri, &views, total))
}

pub(super) async fn get(State(app): State<App>, Path(id): Path<i64>) -> Result<Json<Value>, ApiError> {
    let job = find(&app, id).await?;
    let (layers, placements) = (app.db.layers(id).await?, app.db.placements(id).await?);
    let mut view = view(&job, &placements);
    view["progress"] = progress(&layers, &placements);
    Ok(Json(view))
}

/// Ends a job that is under way: peers keep what has come. One that has ended stays as it is.
pub(super) async fn end(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<i64>,
) -> Result<StatusCode, ApiError> {
    let job = find(&app, id).await?;
    let by = caller.name;
    let now = (app.clock.wall(), app.clock.steady());
    app.db.end_job(job.id, JobState::Failure, &format!("ended by {by}"), now).await?;
    tracing::info!(job = id, by, "a job is ended");
    Ok(StatusCode::OK)
}

/// Those that are named; else all that have a scheduler now; else the default one, which may still get one.
async fn clusters(app: &App, request: &JobRequest) -> Result<Vec<i64>, ApiError> {
    let mut ids = request.scheduler_cluster_ids.clone().unwrap_or_default();
    for name in &request.clusters {
        let found = app.db.cluster_named(name).await?;
        let name: String = name.chars().take(64).collect();
        let Some(found) = found else {
            let known = app.db.known_clusters().await?;
            return Err(ApiError::bad(format!("there is no cluster {name:?}, {known}")));
        };
        ids.push(found.id);
    }
    for id in &ids {
        if app.db.cluster(*id).await?.is_none() {
            let known = app.db.known_clusters().await?;
            return Err(ApiError::bad(format!("there is no cluster {id}, {known}")));
        }
    }
    if ids.is_empty() {
        ids = app.alive(Kind::Scheduler).await?.into_iter().map(|row| row.cluster_id).collect();
    }
    if ids.is_empty() {
        ids.push(app.db.default_cluster(app.clock.wall()).await?.id);
    }
    ids.sort_unstable();
    ids.dedup();
    Ok(ids)
}

fn login(args: &ArgsRequest) -> Result<Option<RegistryLogin>, ApiError> {
    let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    match (given(&args.username), given(&args.password)) {
        (Some(username), Some(password)) => return Ok(Some(RegistryLogin::password(username, password))),
        (None, None) => {}
        _ => return Err(ApiError::bad("username and password go together")),
    }
    let headers = args.headers.iter().flatten();
    let header = headers.into_iter().find(|(name, _)| name.eq_ignore_ascii_case("authorization"));
    Ok(header.filter(|(_, value)| !value.is_empty()).map(|(_, value)| RegistryLogin::authorization(value)))
}

fn view(job: &job::Model, placements: &[placement::Model]) -> Value {
    let clusters: Vec<i64> = serde_json::from_str(&job.clusters).unwrap_or_default();
    let args: Value = serde_json::from_str(&job.args).unwrap_or_default();
    let state = match job.state {
        JobState::Pending => "PENDING",
        JobState::Success => "SUCCESS",
        JobState::Failure => "FAILURE",
    };
    json!({
        "id": job.id,
        "created_at": time(job.created_at),
        "updated_at": time(job.updated_at),
        "is_del": 0,
        "task_id": format!("preheat-{}", job.id),
        "bio": job.bio,
        "type": job.kind,
        "state": state,
        "args": args,
        "user_id": job.user_id,
        "scheduler_clusters": clusters.iter().map(|id| json!({ "id": id })).collect::<Vec<_>>(),
        "seed_peer_clusters": clusters.iter().map(|id| json!({ "id": id })).collect::<Vec<_>>(),
        "note": job.note,
        // Ended because its time was over; Dragonfly has no word for it.
        "overdue": job.state == JobState::Failure && job.note.starts_with(OUT_OF_TIME),
        "manifest": job.manifest,
        "result": result(job, state, &args, &clusters, placements),
    })
}

/// As Dragonfly's, with one result for each cluster; a task is the image on one peer.
fn result(
    job: &job::Model,
    state: &str,
    args: &Value,
    clusters: &[i64],
    placements: &[placement::Model],
) -> Value {
    let url = &args["url"];
    let results = clusters.iter().map(|cluster| {
        let mut peers: BTreeMap<&str, (bool, Option<&str>)> = BTreeMap::new();
        for row in placements.iter().filter(|row| row.cluster_id == *cluster) {
            let peer = peers.entry(&row.peer).or_insert((true, None));
            peer.0 &= row.state == PlacementState::Done;
            if row.state == PlacementState::Failed {
                peer.1 = Some(&row.error);
            }
        }
        let done = peers.iter().filter(|(_, (done, _))| *done);
        let done: Vec<_> = done.map(|(peer, _)| json!({ "url": url, "hostname": peer, "ip": "" })).collect();
        let failed = peers.iter().filter_map(|(peer, (_, error))| Some((peer, (*error)?)));
        let failed: Vec<_> = failed
            .map(|(peer, error)| json!({ "url": url, "hostname": peer, "ip": "", "description": error }))
            .collect();
        json!({ "success_tasks": done, "failure_tasks": failed, "scheduler_cluster_id": cluster })
    });
    let group = format!("preheat-{}", job.id);
    let (created_at, updated_at) = (time(job.created_at), time(job.updated_at));
    json!({
        "group_uuid": group,
        "state": state,
        "created_at": created_at,
        "updated_at": updated_at,
        "job_states": [{
            "task_uuid": group,
            "task_name": "preheat",
            "state": state,
            "results": results.collect::<Vec<_>>(),
            "error": if job.state == JobState::Failure { job.note.as_str() } else { "" },
            "created_at": created_at,
            "ttl": 0,
        }],
    })
}

/// How far each layer is on each peer.
fn progress(layers: &[Content], placements: &[placement::Model]) -> Value {
    let layers = layers.iter().map(|task| match task {
        Content::Layer(layer) => json!({ "task": layer.task(), "digest": layer.digest, "size": layer.size }),
        Content::File(file) => {
            json!({ "task": file.task(), "digest": file.digest, "size": file.version.bytes })
        }
    });
    let placements = placements.iter().map(|row| {
        json!({
            "scheduler_cluster_id": row.cluster_id,
            "peer": row.peer,
            "layer": row.layer,
            "state": match row.state {
                PlacementState::Waiting => "waiting",
                PlacementState::Fetching => "fetching",
                PlacementState::Done => "done",
                PlacementState::Failed => "failed",
            },
            "bytes_done": row.bytes_done,
            "bytes_total": row.bytes_total,
            "error": row.error,
        })
    });
    json!({ "layers": layers.collect::<Vec<_>>(), "placements": placements.collect::<Vec<_>>() })
}
