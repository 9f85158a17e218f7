//! Signing in at the console.
//!
//! A session has two secrets, and every request shows both: a cookie, which scripts cannot read but other ports of the same host are
//! sent, and a token in a header, which only the console's own origin has. Neither is of use alone.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use d7y_chassis::Secret;
use d7y_manager_db::entity::user;
use http::{HeaderMap, Method, StatusCode, Uri, header};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use super::access::{COOKIE, Caller, Credential, Remote, session_hash};
use super::audit::{self, Record};
use super::error::ApiError;
use super::login;
use super::openapi::Answered;
use super::pace::{Cost, Payer};
use super::pages::{Page, PageQuery, time};
use crate::identity;
use crate::manager::App;

/// A working day.
const LIFE: Duration = Duration::from_secs(12 * 3600);

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SignIn {
    name: String,
    password: Secret,
}

pub(super) async fn create(
    State(app): State<App>,
    Extension(remote): Extension<Remote>,
    headers: HeaderMap,
    uri: Uri,
    Json(given): Json<SignIn>,
) -> Result<Answered<Json<Value>>, ApiError> {
    let user = login::check(&app, remote.0, &given.name, given.password).await?.ok_or_else(login::wrong)?;
    app.logins.pace.admit(Payer::User(user.id), Cost::Record)?;
    let record = Record::of(&Method::POST, uri.path(), remote.0).by(&user.name, Credential::Password);
    record
        .around(app.clone(), async move { begin(&app, &user, remote, &headers).await.into_response() })
        .await
        .map(Answered::from)
}

async fn begin(
    app: &App,
    user: &user::Model,
    Remote(address): Remote,
    headers: &HeaderMap,
) -> Result<Response, ApiError> {
    let (cookie, token, now) = (identity::new_token(), identity::new_token(), app.clock.wall());
    let hash = session_hash(cookie.expose(), token.expose());
    let session = app
        .db
        .add_session(user, hash, address.to_canonical().to_string(), now..now.plus(LIFE))
        .await?
        .ok_or_else(login::wrong)?;
    // The browser knows whether it speaks TLS; behind a proxy the manager does not.
    let is_plain =
        headers.get(header::ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"http://"));
    let (secret, seconds, secure) = (cookie.expose(), LIFE.as_secs(), if is_plain { "" } else { "; Secure" });
    let cookie =
        format!("{COOKIE}={secret}; Path=/api; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}");
    let view =
        json!({ "id": session.id, "csrf_token": token.expose(), "expired_at": time(session.expires_at) });
    Ok((audit::made(json!({ "session": session.id })), [(header::SET_COOKIE, cookie)], Json(view))
        .into_response())
}

pub(super) async fn list(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    page: PageQuery,
    uri: Uri,
) -> Result<Page<Value>, ApiError> {
    let views = app.db.sessions(caller.user_id, app.clock.wall()).await?.into_iter().map(|row| {
        let (created_at, expired_at) = (time(row.created_at), time(row.expires_at));
        json!({ "id": row.id, "address": row.address, "created_at": created_at, "expired_at": expired_at })
    });
    Ok(page.cut(&uri, views))
}

pub(super) async fn delete(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<i64>,
) -> Result<StatusCode, ApiError> {
    match app.db.end_session(caller.user_id, id).await? {
        true => Ok(StatusCode::OK),
        false => Err(ApiError::not_found(format!("you have no session {id}"))),
    }
}
