//! The webhook of registries: an image that is pushed with a tag is preheated.
//!
//! Distribution reports every pull as well, and sends an event again for ever while it is answered with an error, with all later
//! ones behind it. So an event that makes no job is answered with 200 whatever the reason, and writes nothing, no audit record either.

use std::time::Duration;

use axum::extract::Query;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use d7y_manager_db::{Caused, JobState, NewJob};
use d7y_origin::image::{ImageName, Version};
use d7y_types::Sha256Digest;
use http::Uri;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::access::{Caller, PendingRecord};
use super::audit::{self, Changed};
use super::body::Sent;
use super::error::ApiError;
use super::openapi::Answered;
use crate::manager::App;
use crate::preheat::{DEFAULT_TIMEOUT, PreheatArgs, Unwished, Wish, fits};

/// The same push within this time, or while its job is pending, is a duplicate.
const DUPLICATE_FOR: Duration = Duration::from_secs(600);
/// Of one request; registries send one.
const MAX_PUSHES: usize = 16;
const MAX_PATTERN_BYTES: usize = 1024;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PushQuery {
    /// Preheat only these repositories: comma-separated patterns, in which * matches any text.
    #[schemars(length(max = MAX_PATTERN_BYTES))]
    repository: Option<String>,
    /// Preheat only these tags: comma-separated patterns, in which * matches any text.
    #[schemars(length(max = MAX_PATTERN_BYTES))]
    tag: Option<String>,
    /// The registry's host as nodes name it, if that differs from the host that was pushed to.
    registry: Option<String>,
    /// Comma-separated cluster names. Default: all clusters that have a scheduler and allow preheats.
    cluster: Option<String>,
    /// single-seed (the default), all-seeds or all-peers.
    scope: Option<String>,
    /// With all-peers, the percentage of nodes to preheat.
    #[schemars(range(min = 1, max = 100))]
    percentage: Option<u32>,
    /// Number of nodes to preheat, or of seeds with all-seeds.
    #[schemars(range(min = 1))]
    count: Option<u32>,
    /// Platform of the image, such as linux/arm64. Default: each node's own, and for a seed those of the nodes.
    platform: Option<String>,
}

/// A Distribution notification, or a Harbor event in the default or CloudEvents format. Unknown keys are ignored.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Notification {
    /// The events of a Distribution notification.
    events: Vec<DistributionEvent>,
    /// Harbor's event type. A push is PUSH_ARTIFACT or harbor.artifact.pushed.
    #[serde(rename = "type")]
    kind: String,
    /// The payload of a Harbor event in the default format.
    event_data: Option<HarborEvent>,
    /// The payload of a Harbor event in the CloudEvents format.
    data: Option<HarborEvent>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct DistributionEvent {
    action: String,
    target: Artifact,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct HarborEvent {
    resources: Vec<Artifact>,
}

/// A manifest or a blob.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Artifact {
    digest: String,
    /// The tag. Blobs and the manifests in an index have none.
    tag: String,
    /// The manifest's URL, sent by Distribution.
    url: String,
    /// The image's name, sent by Harbor.
    resource_url: String,
}

/// The outcome of a notification.
#[derive(Default, Serialize, JsonSchema)]
pub(super) struct Notified {
    /// Ids of the jobs that were started.
    job_ids: Vec<i64>,
    /// The reason for each matching push that could not be preheated.
    refused: Vec<String>,
}

struct Push {
    name: ImageName,
    digest: Sha256Digest,
}

pub(super) async fn notified(
    Extension(caller): Extension<Caller>,
    Extension(pending): Extension<PendingRecord>,
    Query(query): Query<PushQuery>,
    uri: Uri,
    Sent(notification): Sent<Notification>,
) -> Result<Answered<Json<Notified>>, ApiError> {
    let (app, mut planned, mut outcome) = (pending.app.clone(), Vec::new(), Notified::default());
    // Before there is a push, so that a registry's test of the address finds a mistake.
    let args = query.args()?;
    for push in notification.pushes().filter(|push| query.wants(push)).take(MAX_PUSHES) {
        let pinned = ImageName { version: Version::Digest(push.digest), ..push.name.clone() };
        let fields =
            [caller.user_id.to_string(), uri.query().unwrap_or_default().to_owned(), pinned.to_string()];
        let cause = format!("push {}", Sha256Digest::of_fields(fields).to_hex());
        let earlier = app.db.jobs_caused_by(std::slice::from_ref(&cause)).await?.pop();
        if earlier.as_ref().is_some_and(|job| is_fresh(&app, job)) {
            continue;
        }
        match plan(&app, &caller, &query, PreheatArgs { url: query.url_of(&push), ..args.clone() }).await {
            Ok(new) => planned.push(Planned { cause, earlier, new }),
            Err(Unwished::Database(error)) => return Err(error.into()),
            Err(why) => {
                tracing::warn!(image = %push.name, by = caller.name, "failed to preheat a pushed image: {why}");
                outcome.refused.push(format!("{}: {why}", push.name));
            }
        }
    }
    if planned.is_empty() {
        return Ok(Json(outcome).into_response().into());
    }
    Ok(pending.around(async { begin(app, planned, outcome).await.into_response() }).await?.into())
}

/// A job that is not begun yet.
struct Planned {
    cause: String,
    /// An old job of the same cause.
    earlier: Option<Caused>,
    new: NewJob,
}

fn is_fresh(app: &App, job: &Caused) -> bool {
    job.state == JobState::Pending || job.created_at > app.clock.wall().minus(DUPLICATE_FOR).0
}

async fn plan(app: &App, caller: &Caller, query: &PushQuery, args: PreheatArgs) -> Result<NewJob, Unwished> {
    let names: Vec<_> = query.cluster.iter().flat_map(|names| names.split(',')).map(str::to_owned).collect();
    let clusters = app.cluster_ids(&caller.reach, &[], &names).await?;
    let wish = Wish { clusters, is_kept: false, ..Wish::new(args, "push".to_owned(), DEFAULT_TIMEOUT) };
    app.plan(caller.user_id, &caller.reach, wish).await
}

async fn begin(app: App, planned: Vec<Planned>, mut outcome: Notified) -> Changed<Json<Notified>> {
    for Planned { cause, earlier, new } in planned {
        if let Some(job) = earlier {
            app.db.release_cause(job.id).await?;
        }
        outcome.job_ids.extend(app.begin_once(cause, new).await?);
    }
    Ok((audit::made(json!({ "job_ids": outcome.job_ids })), Json(outcome)))
}

impl Notification {
    fn pushes(&self) -> impl Iterator<Item = Push> {
        let distribution =
            self.events.iter().filter(|event| event.action == "push").map(|event| &event.target);
        let is_push = matches!(self.kind.as_str(), "PUSH_ARTIFACT" | "harbor.artifact.pushed");
        let harbor = self.event_data.iter().chain(&self.data).filter(move |_| is_push);
        distribution.chain(harbor.flat_map(|event| &event.resources)).filter_map(Artifact::push)
    }
}

impl Artifact {
    /// None without a tag, and for the tags of signatures, attestations and published indexes.
    fn push(&self) -> Option<Push> {
        if crate::preheat::tags::is_metadata(&self.tag) || self.tag.contains([':', '@', '/']) {
            return None;
        }
        let place = if self.url.is_empty() { &self.resource_url } else { &self.url };
        let ImageName { registry, repository, .. } = place.parse().ok()?;
        let name = format!("{registry}/{repository}:{}", self.tag).parse().ok()?;
        Some(Push { name, digest: self.digest.parse().ok()? })
    }
}

impl PushQuery {
    /// For an image that stands for all.
    fn args(&self) -> Result<PreheatArgs, ApiError> {
        if [&self.repository, &self.tag].into_iter().flatten().any(|text| text.len() > MAX_PATTERN_BYTES) {
            return Err(ApiError::bad("repository and tag must have at most 1024 bytes"));
        }
        let registry = self.registry.as_deref().unwrap_or("docker.io");
        let url = format!("{registry}/any/image");
        if !url.parse::<ImageName>().is_ok_and(|name| name.registry == registry) {
            return Err(ApiError::bad("registry must be a host such as registry.example:5000"));
        }
        let args = PreheatArgs {
            url,
            platform: self.platform.clone().unwrap_or_default(),
            scope: self.scope.clone().unwrap_or_default(),
            percentage: self.percentage,
            count: self.count,
            ..PreheatArgs::default()
        };
        args.checked().map_err(ApiError::bad)
    }

    fn wants(&self, push: &Push) -> bool {
        let has = |patterns: &Option<String>, text: &str| {
            patterns.as_ref().is_none_or(|all| all.split(',').any(|pattern| fits(pattern, text)))
        };
        has(&self.repository, &push.name.repository) && has(&self.tag, &push.name.version.to_string())
    }

    /// The tag is for people; the digest is what was pushed, wherever the tag is by now.
    fn url_of(&self, Push { name, digest }: &Push) -> String {
        let registry = self.registry.as_ref().unwrap_or(&name.registry);
        format!("{registry}/{}:{}@{digest}", name.repository, name.version)
    }
}
