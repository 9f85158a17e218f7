//! `/preheats` and `/_ping`: the API of Dragonfly 1, which Harbor speaks before 2.12
//! (`src/pkg/p2p/preheat/provider/dragonfly.go` of Harbor 2.11).

use std::collections::HashMap;

use axum::extract::{Path, State};
use axum::{Extension, Json};
use d7y_manager_db::JobState;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use super::access::Caller;
use super::audit::{self, Changed};
use super::error::ApiError;
use super::jobs::{self, JobRequest};
use super::pages::time;
use crate::manager::App;

/// An image has more keys there: its parts, which the URL names, too.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Image {
    /// Of its manifest.
    url: String,
    #[serde(default)]
    headers: Option<HashMap<String, String>>,
}

pub(super) async fn create(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Json(image): Json<Image>,
) -> Changed<Json<Value>> {
    let job = jobs::add(&app, caller, JobRequest::preheat(image.url, image.headers)).await?;
    let args: Value = serde_json::from_str(&job.args).unwrap_or_default();
    Ok((audit::made(json!({ "id": job.id, "args": args })), Json(json!({ "ID": job.id.to_string() }))))
}

pub(super) async fn get(State(app): State<App>, Path(id): Path<i64>) -> Result<Json<Value>, ApiError> {
    let job = jobs::find(&app, id).await?;
    let status = match job.state {
        JobState::Pending if job.manifest.is_none() => "WAITING",
        JobState::Pending => "RUNNING",
        JobState::Success => "SUCCESS",
        JobState::Failure => "FAILED",
    };
    let mut answer = json!({ "ID": job.id.to_string(), "startTime": time(job.created_at), "status": status });
    if job.state != JobState::Pending {
        answer["finishTime"] = time(job.updated_at).into();
    }
    if job.state == JobState::Failure {
        answer["errorMsg"] = job.note.into();
    }
    Ok(Json(answer))
}
