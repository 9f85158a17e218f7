//! Who changed what, and who was refused. A record is written before the change, so that there is no change without one.
//!
//! The row's `change` holds `before`, `after`, `target` and a job's `type`. Names are stored in it, so that a search finds them and a deletion leaves them.

mod names;

use std::net::IpAddr;
use std::sync::LazyLock;
use std::time::Duration;

use axum::extract::{Query, Request, State};
use axum::response::Response;
use axum::{Extension, Json};
use d7y_manager_db::entity::{audit, cluster};
use http::{Method, StatusCode};
use regex::{Captures, Regex};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::error::{ApiError, internal};
use super::listing::{Listed, Listing};
use super::pages::{Paged, time};
use crate::manager::{App, KEEP_AUDITS, Manager};

const MAX_PATH_CHARS: usize = 255;
const MAX_REASON_CHARS: usize = 500;
/// Records in one answer of the export.
const EXPORTED: u64 = 1000;
/// A record without an outcome that is older will get none: its manager has died.
const OUTCOME_WITHIN: Duration = Duration::from_secs(120);

/// What a handler adds to the record of its request. No secrets.
#[derive(Debug, Clone)]
pub(super) struct Change(Value);

/// An answer with that.
pub(super) type Changed<T> = Result<(Extension<Change>, T), ApiError>;

pub(super) fn changed(before: impl Serialize, after: impl Serialize) -> Extension<Change> {
    Extension(Change(json!({ "before": before, "after": after })))
}

pub(super) fn made(what: impl Serialize) -> Extension<Change> {
    changed((), what)
}

/// The response to a deletion.
pub(super) fn deleted(what: impl Serialize) -> (Extension<Change>, StatusCode) {
    (changed(what, ()), StatusCode::OK)
}

/// A record that is not written yet.
#[derive(Clone)]
pub(super) struct Record {
    row: audit::Model,
    /// Becomes the row's `change`.
    details: Value,
}

impl Record {
    pub fn of(method: &Method, path: &str, address: IpAddr) -> Self {
        let path = path.chars().take(MAX_PATH_CHARS).collect();
        let (method, address) = (method.to_string(), address.to_canonical().to_string());
        Self { row: audit::Model { method, path, address, ..Default::default() }, details: json!({}) }
    }

    /// Takes the name of a new record from the request, so that a refusal has it too.
    pub async fn named_by(mut self, request: &mut Request) -> Self {
        if self.row.method == "POST" {
            self.details = names::of_body(request).await.unwrap_or(self.details);
        }
        self
    }

    /// Of showing who one is, whatever the request was.
    pub fn of_login(address: IpAddr) -> Self {
        Self::of(&Method::POST, "login", address)
    }

    pub fn with(self, Extension(Change(details)): Extension<Change>) -> Self {
        Self { details, ..self }
    }

    /// For a change that is known beforehand.
    pub async fn before_it_is_done(mut self, app: &Manager) -> Result<(), ApiError> {
        self.row.status = StatusCode::OK.as_u16().into();
        self.write(app).await.map(drop)
    }

    pub fn by(mut self, actor: &str, credential: impl std::fmt::Display) -> Self {
        (self.row.actor, self.row.credential) = (actor.to_owned(), credential.to_string());
        self
    }

    /// A refusal stands also when it cannot be written down.
    pub async fn refused(mut self, app: &Manager, status: StatusCode) {
        self.row.status = status.as_u16().into();
        let _ = self.write(app).await;
    }

    /// Does the work, unless the record cannot be written; to its end, so that who hangs up hides nothing.
    pub async fn around(
        mut self,
        app: App,
        work: impl Future<Output = Response> + Send + 'static,
    ) -> Result<Response, ApiError> {
        let id = self.write(&app).await?;
        tokio::spawn(self.finish(id, app, work)).await.map_err(|panic| internal(&panic))
    }

    async fn finish(mut self, id: i64, app: App, work: impl Future<Output = Response>) -> Response {
        let mut answer = work.await;
        if let Some(Change(mut change)) = answer.extensions_mut().remove() {
            let mut target = self.details["target"].as_str().map(str::to_owned).or(names::of_change(&change));
            // A webhook's body has no name, but its job has.
            if let Some(job) = change["after"]["job_ids"][0].as_i64() {
                target = names::of_path(&app, &format!("jobs/{job}")).await.unwrap_or_default();
            }
            change["target"] = target.into();
            names::name_clusters(&mut change, &app.db.clusters().await.unwrap_or_default());
            self.details = change;
        }
        let (answer, reason) = reason_of(answer).await;
        if let Some(reason) = reason {
            self.details["after"] = json!({ "error": reason });
        }
        let (status, details) = (answer.status().as_u16().into(), self.details.to_string());
        if let Err(error) = app.db.finish_audit(id, status, details).await {
            tracing::warn!(id, "failed to store the outcome of an audit record: {error}");
        }
        answer
    }

    async fn write(&mut self, app: &Manager) -> Result<i64, ApiError> {
        if let Some(name) = names::of_path(app, &self.row.path).await? {
            self.details["target"] = name.into();
        }
        if !self.details["after"].is_null() {
            names::name_clusters(&mut self.details, &app.db.clusters().await?);
        }
        (self.row.created_at, self.row.change) = (app.clock.wall().0, self.details.to_string());
        Ok(app.db.add_audit(self.row.clone(), KEEP_AUDITS).await?)
    }
}

/// A requested change, or a refused request.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Audit")]
pub(super) struct AuditView {
    id: i64,
    created_at: String,
    /// The user's name. Empty if the caller was not authenticated.
    actor: String,
    /// The operation in words, such as `Change a user`.
    action: String,
    /// The name of the record that the request was about, or `#` and its id if the name is unknown.
    target: Option<String>,
    /// `password`, `session 3`, `token 5` or `provider NAME`.
    credential: String,
    address: String,
    method: String,
    path: String,
    /// HTTP status of the response. Null if none has been recorded.
    status: Option<i32>,
    /// The record before the change. Here and in `after`, clusters are given by name, or as `all clusters`.
    before: Value,
    after: Value,
}

impl Listed for AuditView {
    const FIELDS: &'static [&'static str] =
        &["id", "actor", "credential", "address", "method", "path", "status"];
    const COLUMNS: &'static [&'static str] =
        &["id", "actor", "action", "target", "status", "credential", "address", "created_at"];
}

/// `search` also looks at the target and at what was changed.
pub(super) async fn list(State(app): State<App>, listing: Listing<AuditView>) -> Paged<AuditView> {
    let (rows, total) = app.db.audits(listing.selection()).await?;
    let clusters = app.db.clusters().await?;
    Ok(listing.answer(rows.into_iter().map(|row| view(row, &clusters)), total))
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct ExportFrom {
    /// Return the records after this id. Default: start at the oldest record.
    after: Option<i64>,
}

/// Ends before a request that is still under way, so that who goes on from the last id has every record once, with its outcome.
pub(super) async fn export(
    State(app): State<App>,
    Query(from): Query<ExportFrom>,
) -> Result<Json<Vec<AuditView>>, ApiError> {
    let now = app.clock.wall();
    let under_way = now.minus(OUTCOME_WITHIN).0..now.plus(OUTCOME_WITHIN).0;
    let clusters = app.db.clusters().await?;
    let rows = app.db.audits_after(from.after.unwrap_or(0), EXPORTED).await?.into_iter();
    let ended = rows.take_while(|row| row.status != 0 || !under_way.contains(&row.created_at));
    Ok(Json(ended.map(|row| view(row, &clusters)).collect()))
}

/// Reads the reason for a refusal from its response.
async fn reason_of(answer: Response) -> (Response, Option<String>) {
    static QUOTED: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r#""(?:[^"\\]|\\.)*""#).expect("this is a pattern"));
    if !answer.status().is_client_error() {
        return (answer, None);
    }
    let (head, body) = answer.into_parts();
    // An error's body is already in memory.
    let body = axum::body::to_bytes(body, usize::MAX).await.unwrap_or_default();
    let problem: Value = serde_json::from_slice(&body).unwrap_or_default();
    let reason = problem["detail"].as_str().map(|detail| {
        // A quoted URL may have a login or a signature. It may be cut off before the login's `@`.
        let mask = |quoted: &Captures<'_>| match quoted[0].contains([':', '@', '?']) {
            true => r#""***""#.to_owned(),
            false => quoted[0].to_owned(),
        };
        QUOTED.replace_all(detail, mask).chars().take(MAX_REASON_CHARS).collect()
    });
    (Response::from_parts(head, body.into()), reason)
}

/// A record of an earlier release has no stored names. It gets those in its change, and those of today's clusters.
fn view(row: audit::Model, clusters: &[cluster::Model]) -> AuditView {
    let mut change: Value = serde_json::from_str(&row.change).unwrap_or_default();
    names::name_clusters(&mut change, clusters);
    let (action, in_path) = names::of_request(&row.method, &row.path);
    AuditView {
        id: row.id,
        created_at: time(row.created_at),
        actor: row.actor,
        action: names::of_job(action, &change),
        target: change["target"].as_str().map(str::to_owned).or(names::of_change(&change)).or(in_path),
        credential: row.credential,
        address: row.address,
        method: row.method,
        path: row.path,
        status: Some(row.status).filter(|status| *status != 0),
        before: change["before"].clone(),
        after: change["after"].clone(),
    }
}
