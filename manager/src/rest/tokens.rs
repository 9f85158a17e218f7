//! Personal access tokens. One is shown once, to whoever made it.

use axum::Json;
use axum::extract::{Path, State};
use d7y_manager_db::Timestamp;
use d7y_manager_db::entity::token;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::access::{Call, Caller, Credential};
use super::audit::{self, Changed};
use super::body::{Sent, ignoring};
use super::dependents::{self, Dependent, DependentKind, Dependents};
use super::error::ApiError;
use super::listing::{Listed, Listing};
use super::pages::{Paged, time};
use super::roles::{self, check_text};
use super::users;
use crate::auth::permission::{Permission, Resource};
use crate::auth::rights::{MAX_RIGHTS, Right, Rights};
use crate::identity;
use crate::manager::App;

const MAX_NAME_CHARS: usize = 64;
/// `d7y_` and 32 of a token's 256 bits.
const PREFIX_CHARS: usize = 12;

#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(transform = ignoring("bio"))]
pub(super) struct TokenRequest {
    /// A name that describes the token's purpose.
    #[schemars(length(min = 1, max = MAX_NAME_CHARS))]
    name: String,
    /// Scopes, such as `jobs` to read and write jobs, or `jobs:read` to only read them. Default: all of the user's permissions.
    #[serde(default)]
    #[schemars(length(max = MAX_RIGHTS))]
    scopes: Vec<String>,
    /// Expiry time in RFC 3339 format, in UTC. Default: the token does not expire.
    expired_at: Option<String>,
    /// For Dragonfly's clients. It must be the caller's id.
    #[schemars(extend("deprecated" = true))]
    user_id: Option<i64>,
}

/// A personal access token, without its secret.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Token")]
pub(super) struct TokenView {
    id: i64,
    name: String,
    /// The token's first characters. Null for a token from a release that did not store them.
    prefix: Option<String>,
    scopes: Vec<String>,
    /// Always `active`, for Dragonfly's clients.
    state: &'static str,
    user_id: i64,
    /// Time of the last use, accurate to a minute. Null if the token was never used.
    last_used_at: Option<String>,
    expired_at: Option<String>,
    created_at: String,
}

impl Listed for TokenView {
    const FIELDS: &'static [&'static str] = &["id", "name", "prefix", "user_id"];
    const TIMES: &'static [&'static str] = &["last_used_at", "expired_at", "created_at"];
}

#[derive(Serialize, JsonSchema)]
pub(super) struct MadeToken {
    #[serde(flatten)]
    view: TokenView,
    /// The token. It is shown only once.
    token: String,
}

pub(super) async fn list(State(app): State<App>, listing: Listing<TokenView>) -> Paged<TokenView> {
    let (tokens, total) = app.db.tokens(None, listing.selection()).await?;
    Ok(listing.answer(tokens.iter().map(view), total))
}

pub(super) async fn own(Call { app, caller }: Call, listing: Listing<TokenView>) -> Paged<TokenView> {
    let (tokens, total) = app.db.tokens(Some(caller.user_id), listing.selection()).await?;
    Ok(listing.answer(tokens.iter().map(view), total))
}

pub(super) async fn create(
    Call { app, caller }: Call,
    Sent(request): Sent<TokenRequest>,
) -> Changed<Json<MadeToken>> {
    check_text("name", &request.name)?;
    if request.name.trim().is_empty() || request.name.chars().count() > MAX_NAME_CHARS {
        return Err(
            ApiError::bad("a token's name must have 1 to 64 characters, and not only spaces").about("name")
        );
    }
    if request.user_id.is_some_and(|id| id != caller.user_id) {
        let problem = "a token always belongs to the user who creates it; sign in as that user";
        return Err(ApiError::forbidden(problem).about("user_id"));
    }
    let scopes = Right::parse(&request.scopes).map_err(|why| ApiError::bad(why).about("scopes"))?;
    // One without scopes would also be good for the resources of later versions.
    let is_within = Rights::of_scopes(&caller.scopes).cover(&Rights::of_scopes(&scopes));
    if !is_within || (scopes.is_empty() && !caller.scopes.is_empty()) {
        let problem = "a token can create only tokens within its own scopes; name the scopes";
        return Err(ApiError::forbidden(problem));
    }
    let expires_at = request.expired_at.as_deref().map(expiry).transpose()?;
    if expires_at.is_some_and(|at| at <= app.clock.wall()) {
        return Err(ApiError::bad("the expiry time must be in the future").about("expired_at"));
    }
    if caller.until.is_some_and(|until| expires_at.is_none_or(|at| at > until)) {
        let problem = "a token cannot create a token that outlives it; set an earlier expired_at";
        return Err(ApiError::forbidden(problem));
    }
    let token = identity::new_token();
    let new = token::Model {
        user_id: caller.user_id,
        name: request.name,
        hash: identity::token_hash(token.expose()),
        prefix: Some(token.expose().chars().take(PREFIX_CHARS).collect()),
        scopes: json!(Vec::from_iter(scopes.iter().map(ToString::to_string))).to_string(),
        expires_at: expires_at.map(|at| at.0),
        created_at: app.clock.wall().0,
        made_with: match caller.credential {
            Credential::Token(id) => Some(id),
            Credential::Password | Credential::Session(_) | Credential::Kubernetes => None,
        },
        ..token::Model::default()
    };
    let kept = app.db.add_token(new).await?;
    Ok((audit::made(audited(&kept)), Json(MadeToken { view: view(&kept), token: token.expose().to_owned() })))
}

pub(super) async fn dependents(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
) -> Result<Dependents, ApiError> {
    Ok(Json(with_dependents(&app, &caller, id).await?.1))
}

pub(super) async fn delete(Call { app, caller }: Call, Path(id): Path<i64>) -> Changed<Dependents> {
    let (before, gone) = with_dependents(&app, &caller, id).await?;
    if before.user_id != caller.user_id {
        roles::may_manage(&app, &caller, &users::find(&app, before.user_id).await?).await?;
    }
    if !app.db.remove_token(id).await? {
        return Err(ApiError::missing("personal access token", id));
    }
    dependents::deleted(audited(&before), gone)
}

/// Another user's token is found only by a caller who may write tokens, which no tenant may.
async fn with_dependents(
    app: &App,
    caller: &Caller,
    id: i64,
) -> Result<(token::Model, Vec<Dependent>), ApiError> {
    let sees_all = caller.rights.have(Permission::Write(Resource::Tokens));
    let row = app.db.token_by_id(id).await?.filter(|row| sees_all || row.user_id == caller.user_id);
    let row = row.ok_or_else(|| ApiError::missing("personal access token", id))?;
    let made = app.db.tokens_made_with(id).await?;
    Ok((row, made.into_iter().map(|row| DependentKind::Token.named(row.name)).collect()))
}

fn expiry(text: &str) -> Result<Timestamp, ApiError> {
    let bad = || ApiError::bad("expired_at must be a time such as 2027-01-31T12:00:00Z").about("expired_at");
    let at = humantime::parse_rfc3339_weak(text).map_err(|_| bad())?;
    let since = at.duration_since(std::time::UNIX_EPOCH).map_err(|_| bad())?;
    Ok(Timestamp(i64::try_from(since.as_millis()).map_err(|_| bad())?))
}

/// Records go to other systems, whose scanners would take a prefix for a leak.
fn audited(row: &token::Model) -> TokenView {
    TokenView { prefix: None, ..view(row) }
}

fn view(row: &token::Model) -> TokenView {
    TokenView {
        id: row.id,
        name: row.name.clone(),
        prefix: row.prefix.clone(),
        scopes: serde_json::from_str(&row.scopes).unwrap_or_default(),
        state: "active",
        user_id: row.user_id,
        last_used_at: row.last_used_at.map(time),
        expired_at: row.expires_at.map(time),
        created_at: time(row.created_at),
    }
}
