//! Signing in at the console.
//!
//! A session has two secrets, and every request shows both: a cookie, which scripts cannot read but other ports of the same host are
//! sent, and a token in a header, which only the console's own origin has. Neither is of use alone.

use std::net::IpAddr;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use d7y_chassis::Secret;
use d7y_manager_db::entity::{session, user};
use http::{HeaderMap, Method, StatusCode, Uri, header};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::access::{COOKIE, Call, Credential, Remote, session_hash};
use super::audit::{self, Changed, Record};
use super::body::Sent;
use super::error::ApiError;
use super::listing::{Listed, Listing};
use super::login;
use super::openapi::Answered;
use super::pages::{Paged, time};
use super::{roles, users};
use crate::auth::pace::{Cost, Payer};
use crate::auth::permission::{Permission, Resource};
use crate::identity;
use crate::manager::App;

/// A working day.
const LIFE: Duration = Duration::from_secs(12 * 3600);

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SignIn {
    /// Name of a local or LDAP user.
    name: String,
    /// The user's password.
    password: Secret,
}

/// A new session. The response also sets the session cookie.
#[derive(Serialize, JsonSchema)]
pub(super) struct BegunSession {
    id: i64,
    /// Send this value in the X-CSRF-Token header of every request.
    csrf_token: String,
    expired_at: String,
}

/// A console session.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Session")]
pub(super) struct SessionView {
    id: i64,
    user_id: i64,
    /// The address from which the user signed in.
    address: String,
    created_at: String,
    expired_at: String,
}

impl Listed for SessionView {
    const FIELDS: &'static [&'static str] = &["id", "user_id", "address"];
    const TIMES: &'static [&'static str] = &["created_at", "expired_at"];
}

/// The request of somebody who has shown who he is.
pub(super) struct Arrival {
    pub address: IpAddr,
    pub headers: HeaderMap,
    pub uri: Uri,
    pub credential: String,
}

pub(super) async fn create(
    State(app): State<App>,
    Extension(Remote(address)): Extension<Remote>,
    headers: HeaderMap,
    uri: Uri,
    Sent(given): Sent<SignIn>,
) -> Result<Answered<Json<BegunSession>>, ApiError> {
    let user = login::check(&app, address, &given.name, given.password).await?.ok_or_else(login::wrong)?;
    Arrival { address, headers, uri, credential: Credential::Password.to_string() }.admit(app, user).await
}

impl Arrival {
    pub async fn admit(self, app: App, user: user::Model) -> Result<Answered<Json<BegunSession>>, ApiError> {
        app.logins.pace.admit(Payer::User(user.id), Cost::Record)?;
        let record =
            Record::of(&Method::POST, self.uri.path(), self.address).by(&user.name, &self.credential);
        let answer = record.around(app.clone(), async move { self.begin(&app, &user).await.into_response() });
        answer.await.map(Answered::from)
    }

    async fn begin(&self, app: &App, user: &user::Model) -> Result<Response, ApiError> {
        let (cookie, token, now) = (identity::new_token(), identity::new_token(), app.clock.wall());
        let (hash, address) = (session_hash(cookie.expose(), token.expose()), self.address.to_canonical());
        let session = app.db.add_session(user, hash, address.to_string(), now..now.plus(LIFE)).await?;
        let session::Model { id, expires_at, .. } = session.ok_or_else(login::wrong)?;
        let cookie = [(header::SET_COOKIE, set_cookie(COOKIE, &cookie, LIFE, &self.headers))];
        let view = BegunSession { id, csrf_token: token.expose().to_owned(), expired_at: time(expires_at) };
        Ok((audit::made(json!({ "session": id })), cookie, Json(view)).into_response())
    }
}

/// The value of `Set-Cookie` in the answer to a request with these headers.
pub(super) fn set_cookie(name: &str, secret: &Secret, life: Duration, headers: &HeaderMap) -> String {
    // The browser knows whether it speaks TLS; behind a proxy the manager does not.
    let is_plain =
        headers.get(header::ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"http://"));
    let (secret, seconds, secure) = (secret.expose(), life.as_secs(), if is_plain { "" } else { "; Secure" });
    format!("{name}={secret}; Path=/api; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}")
}

pub(super) async fn list(Call { app, caller }: Call, listing: Listing<SessionView>) -> Paged<SessionView> {
    of_user(State(app), Path(caller.user_id), listing).await
}

pub(super) async fn of_user(
    State(app): State<App>,
    Path(id): Path<i64>,
    listing: Listing<SessionView>,
) -> Paged<SessionView> {
    let user = users::find(&app, id).await?;
    Ok(listing.cut(app.db.sessions(user.id, app.clock.wall()).await?.iter().map(view)))
}

/// Of somebody else only for who may write users.
pub(super) async fn delete(Call { app, caller }: Call, Path(id): Path<i64>) -> Changed<StatusCode> {
    let may = |row: &session::Model| {
        row.user_id == caller.user_id || caller.rights.have(Permission::Write(Resource::Users))
    };
    let session = app.db.session_by_id(id).await?.filter(may);
    let session = session.ok_or_else(|| ApiError::not_found(format!("you have no session {id}")))?;
    if session.user_id != caller.user_id {
        roles::may_manage(&app, &caller, &users::find(&app, session.user_id).await?).await?;
    }
    app.db.end_session(id).await?;
    Ok((audit::changed(view(&session), ()), StatusCode::OK))
}

fn view(row: &session::Model) -> SessionView {
    SessionView {
        id: row.id,
        user_id: row.user_id,
        address: row.address.clone(),
        created_at: time(row.created_at),
        expired_at: time(row.expires_at),
    }
}
