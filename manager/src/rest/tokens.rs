//! Personal access tokens. One is shown once, to whoever made it.

use axum::extract::{Path, State};
use axum::{Extension, Json};
use d7y_manager_db::entity::token;
use d7y_manager_db::{NewToken, Timestamp, UserRole};
use http::{StatusCode, Uri};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use super::access::{Caller, Credential};
use super::audit::{self, Changed};
use super::error::ApiError;
use super::pages::{Page, PageQuery, time};
use super::permission::Resource;
use crate::identity;
use crate::manager::App;

const MAX_NAME_CHARS: usize = 64;

#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct TokenRequest {
    name: String,
    /// Names of resources; none for everything that the user may do.
    #[serde(default)]
    scopes: Vec<String>,
    /// RFC 3339; none for a token that does not expire.
    expired_at: Option<String>,
}

pub(super) async fn list(State(app): State<App>, page: PageQuery, uri: Uri) -> Result<Page<Value>, ApiError> {
    Ok(page.cut(&uri, app.db.tokens().await?.iter().map(view)))
}

pub(super) async fn own(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    page: PageQuery,
    uri: Uri,
) -> Result<Page<Value>, ApiError> {
    let (tokens, total) = app.db.tokens_of(caller.user_id, page.number(), page.size()).await?;
    Ok(page.answer(&uri, &tokens.iter().map(view).collect::<Vec<_>>(), total))
}

pub(super) async fn create(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Json(request): Json<TokenRequest>,
) -> Changed<Json<Value>> {
    if request.name.is_empty() || request.name.chars().count() > MAX_NAME_CHARS {
        return Err(ApiError::bad("a token's name has 1 to 64 characters"));
    }
    let mut scopes: Vec<Resource> = request
        .scopes
        .iter()
        .map(|scope| scope.parse())
        .collect::<Result<_, String>>()
        .map_err(ApiError::bad)?;
    let mut named = std::collections::HashSet::new();
    scopes.retain(|scope| named.insert(*scope));
    let beyond = |scope: &Resource| !caller.scopes.is_empty() && !caller.scopes.contains(scope);
    if scopes.iter().any(beyond) || (scopes.is_empty() && !caller.scopes.is_empty()) {
        let problem = "a token can only make tokens for what it is good for itself; name the scopes";
        return Err(ApiError::new(StatusCode::FORBIDDEN, problem));
    }
    let expires_at = request.expired_at.as_deref().map(expiry).transpose()?;
    if caller.until.is_some_and(|until| expires_at.is_none_or(|at| at > until)) {
        let problem = "a token can only make tokens that end no later than itself; give expired_at";
        return Err(ApiError::new(StatusCode::FORBIDDEN, problem));
    }
    let token = identity::new_token();
    let new = NewToken {
        user_id: caller.user_id,
        name: request.name,
        hash: identity::token_hash(token.expose()),
        scopes: scopes.iter().map(ToString::to_string).collect(),
        expires_at,
        made_with: match caller.credential {
            Credential::Token(id) => Some(id),
            Credential::Password | Credential::Session(_) => None,
        },
    };
    let kept = app.db.add_token(new, app.clock.wall()).await?;
    let mut view = view(&kept);
    let made = audit::made(&view);
    view["token"] = json!(token.expose());
    Ok((made, Json(view)))
}

/// Of somebody else only for who may do everything.
pub(super) async fn delete(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<i64>,
) -> Changed<StatusCode> {
    let of = match caller.role {
        UserRole::Root => None,
        UserRole::Guest => Some(caller.user_id),
    };
    let before = app.db.token_by_id(id).await?.as_ref().map(view);
    match app.db.remove_token(id, of).await? {
        true => Ok((audit::changed(before, ()), StatusCode::OK)),
        false => Err(ApiError::not_found(format!("there is no personal access token {id}"))),
    }
}

fn expiry(text: &str) -> Result<Timestamp, ApiError> {
    let bad = || ApiError::bad("expired_at is no time such as 2027-01-31T12:00:00Z");
    let at = humantime::parse_rfc3339_weak(text).map_err(|_| bad())?;
    let since = at.duration_since(std::time::UNIX_EPOCH).map_err(|_| bad())?;
    Ok(Timestamp(i64::try_from(since.as_millis()).map_err(|_| bad())?))
}

fn view(row: &token::Model) -> Value {
    let scopes: Value = serde_json::from_str(&row.scopes).unwrap_or_default();
    json!({
        "id": row.id,
        "name": row.name,
        "scopes": scopes,
        "state": "active",
        "user_id": row.user_id,
        "expired_at": row.expires_at.map(time),
        "created_at": time(row.created_at),
    })
}
