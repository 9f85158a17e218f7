//! `/preheats` and `/_ping`: the API of Dragonfly 1, which Harbor speaks before 2.12
//! (`src/pkg/p2p/preheat/provider/dragonfly.go` of Harbor 2.11).

use std::collections::HashMap;

use axum::Json;
use axum::extract::Path;
use d7y_chassis::Secret;
use d7y_manager_db::JobState;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::access::Call;
use super::audit::Changed;
use super::body::{Sent, ignoring};
use super::error::ApiError;
use super::jobs::{self, JobRequest};
use super::pages::time;

/// The image to preheat.
#[derive(Deserialize, JsonSchema)]
#[schemars(transform = ignoring("digest extra_attrs filter identifier image scope tag type"))]
pub(super) struct Image {
    /// URL of the image's manifest.
    url: String,
    /// Only `Authorization` is used.
    headers: Option<HashMap<String, Secret>>,
}

/// The id of a job.
#[derive(Serialize, JsonSchema)]
pub(super) struct OldJobId {
    #[serde(rename = "ID")]
    id: String,
}

/// A job as Dragonfly 1 shows it.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct OldJob {
    #[serde(rename = "ID")]
    id: String,
    start_time: String,
    /// WAITING, RUNNING, SUCCESS or FAILED.
    status: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    finish_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error_msg: Option<String>,
}

pub(super) async fn create(Call { app, caller }: Call, Sent(image): Sent<Image>) -> Changed<Json<OldJobId>> {
    let job = jobs::add(&app, &caller, JobRequest::preheat(image.url, image.headers)).await?;
    Ok((jobs::made(&job), Json(OldJobId { id: job.id.to_string() })))
}

pub(super) async fn get(Call { app, caller }: Call, Path(id): Path<i64>) -> Result<Json<OldJob>, ApiError> {
    let job = jobs::find(&app, &caller, id).await?;
    let status = match job.state {
        JobState::Pending if job.manifest.is_none() => "WAITING",
        JobState::Pending => "RUNNING",
        JobState::Success => "SUCCESS",
        JobState::Failure => "FAILED",
    };
    Ok(Json(OldJob {
        id: job.id.to_string(),
        start_time: time(job.created_at),
        status,
        finish_time: (job.state != JobState::Pending).then(|| time(job.updated_at)),
        error_msg: (job.state == JobState::Failure).then_some(job.note),
    }))
}
