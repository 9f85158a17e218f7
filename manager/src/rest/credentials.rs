//! The stored registry logins, and their test. A password is never shown.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use d7y_manager_db::entity::credential;
use d7y_manager_db::{ExposedLogin, RegistryLogin};
use d7y_origin::OriginError::{NoImage, NotFound, Unauthorized};
use d7y_origin::image::ImageName;
use d7y_origin::{Login, Origin};
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::access::Call;
use super::audit::{self, Changed};
use super::body::Sent;
use super::error::ApiError;
use super::listing::{Listed, Listing};
use super::pages::{Paged, time};
use crate::auth::pace::Cost;
use crate::channels::chain;
use crate::manager::App;
use crate::preheat::origin_login;

/// Shorter than the limit of a request, so that a silent registry gets a result.
const TEST_WITHIN: Duration = Duration::from_secs(20);

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewCredential {
    /// The registry's `host` or `host:port`, as it appears in image names.
    registry: String,
    /// User name at the registry.
    #[schemars(length(min = 1))]
    username: String,
    /// Password at the registry. It is never shown again.
    #[schemars(with = "d7y_chassis::Secret")]
    password: String,
    /// Whether this may replace the registry's stored login. Default: true.
    replace: Option<bool>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LoginTest {
    /// Full name of a private image in this registry. Some registries cannot be tested without one.
    image: Option<String>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "RegistryCredentialTest")]
pub(super) struct TestReport {
    result: TestResult,
    detail: String,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum TestResult {
    Accepted,
    Refused,
    Unreachable,
    Inconclusive,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "RegistryCredential")]
pub(super) struct CredentialView {
    id: i64,
    registry: String,
    /// Null if the login cannot be decrypted with the manager's key.
    username: Option<String>,
    updated_at: String,
}

impl Listed for CredentialView {
    const FIELDS: &'static [&'static str] = &["id", "registry", "username"];
    const TIMES: &'static [&'static str] = &["updated_at"];
}

pub(super) async fn list(State(app): State<App>, listing: Listing<CredentialView>) -> Paged<CredentialView> {
    let view = |row: credential::Model| CredentialView {
        id: row.id,
        username: username(&app, &row),
        updated_at: time(row.updated_at),
        registry: row.registry,
    };
    Ok(listing.cut(app.db.credentials().await?.into_iter().map(view)))
}

pub(super) async fn keep(State(app): State<App>, Sent(new): Sent<NewCredential>) -> Changed<StatusCode> {
    let problem = "the registry must be the host or host:port of its image names, without a path; Docker Hub is docker.io";
    let registry = host(&new.registry).ok_or_else(|| ApiError::bad(problem))?;
    if new.username.is_empty() || new.password.is_empty() {
        return Err(ApiError::bad("username and password are required"));
    }
    let old = app.db.credentials().await?.into_iter().find(|row| row.registry == registry);
    if old.is_some() && new.replace == Some(false) {
        return Err(ApiError::conflict(format!("{registry} already has a stored login; replace that one")));
    }
    let before = old.map(|row| json!({ "registry": registry, "username": username(&app, &row) }));
    let after = json!({ "registry": registry, "username": new.username, "replaced": before.is_some() });
    let login = RegistryLogin::password(new.username, new.password);
    app.db.keep_credential(&app.vault, &registry, &login, app.clock.wall()).await?;
    Ok((audit::changed(before, after), StatusCode::OK))
}

pub(super) async fn delete(State(app): State<App>, Path(id): Path<i64>) -> Changed<StatusCode> {
    let row = find(&app, id).await?;
    app.db.remove_credential(id).await?;
    Ok(audit::deleted(json!({ "registry": row.registry, "username": username(&app, &row) })))
}

pub(super) async fn test(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
    Sent(LoginTest { image }): Sent<LoginTest>,
) -> Changed<Json<TestReport>> {
    let row = find(&app, id).await?;
    let (registry, image) = (&row.registry, image.unwrap_or_default());
    let name = image.trim().parse::<ImageName>().ok().filter(|it| it.registry.eq_ignore_ascii_case(registry));
    if name.is_none() && !image.trim().is_empty() {
        let problem =
            format!("the image must be in this registry; give its full name, such as {registry}/team/app:1");
        return Err(ApiError::bad(problem));
    }
    let login = origin_login(&row.login(&app.vault).map_err(|error| ApiError::conflict(error.to_string()))?);
    app.logins.pace.admit(caller.payer(), Cost::Question)?;
    let tried = tokio::time::timeout(TEST_WITHIN, try_login(&app.origin, registry, login, name)).await;
    let silent = format!("{registry} did not answer within {} s", TEST_WITHIN.as_secs());
    let (result, detail) = tried.unwrap_or((TestResult::Unreachable, silent));
    Ok((audit::made(json!({ "result": result })), Json(TestReport { result, detail })))
}

/// A login counts as accepted only if the same request fails without it.
async fn try_login(
    origin: &Origin,
    registry: &str,
    login: Login,
    image: Option<ImageName>,
) -> (TestResult, String) {
    use TestResult::{Accepted, Inconclusive, Refused, Unreachable};
    let version = image.as_ref().map(|name| name.version.to_string());
    let manifest = image.as_ref().map(|name| name.repository.as_str()).zip(version.as_deref());
    let [with, without] = [Some(login), None].map(|login| origin.for_visitor(registry, login).hurried());
    let error = match with.try_login(registry, manifest).await {
        Err(error) => error,
        Ok(()) => match without.try_login(registry, manifest).await {
            Err(Unauthorized { .. } | NoImage { .. }) => {
                return (Accepted, format!("{registry} accepts this login"));
            }
            Err(error) if error.is_outage() => error,
            _ => {
                return (
                    Inconclusive,
                    format!("{registry} also answers without a login; test with a private image"),
                );
            }
        },
    };
    match (error.classified(), &image) {
        (Unauthorized { status, .. }, None) => (
            Refused,
            format!("{registry} refused this login ({status}); store the correct user name and password"),
        ),
        (Unauthorized { status, .. }, Some(image)) => (
            Refused,
            format!(
                "this login may not read {image} ({status}); check the password, the user's rights and the image's name"
            ),
        ),
        (error @ NoImage { .. }, _) => (Inconclusive, chain(&error)),
        (NotFound { .. }, _) => {
            (Unreachable, format!("{registry} is not a registry; check its host and port"))
        }
        (error, _) => (Unreachable, chain(&error)),
    }
}

/// The host as it stands in image names. It may be typed as a URL.
fn host(typed: &str) -> Option<String> {
    let typed = typed.trim().to_ascii_lowercase();
    let host = typed.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
    format!("{host}/x").parse::<ImageName>().ok().map(|name| name.registry).filter(|parsed| parsed == host)
}

fn username(app: &App, row: &credential::Model) -> Option<String> {
    match row.login(&app.vault).ok()?.expose() {
        ExposedLogin::Password { username, .. } => Some(username.clone()),
        ExposedLogin::Authorization(_) => None,
    }
}

async fn find(app: &App, id: i64) -> Result<credential::Model, ApiError> {
    let found = app.db.credentials().await?.into_iter().find(|row| row.id == id);
    found.ok_or_else(|| ApiError::missing("registry credential", id))
}
