//! Users: what they may do, whether they still may, and their passwords.

use axum::extract::{Path, State};
use axum::{Extension, Json};
use d7y_chassis::Secret;
use d7y_manager_db::UserRole;
use d7y_manager_db::entity::user;
use http::{StatusCode, Uri};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};

use super::access::Caller;
use super::audit::{self, Changed};
use super::error::ApiError;
use super::login;
use super::pages::{Page, PageQuery, time};
use crate::config::MIN_PASSWORD_CHARS;
use crate::identity;
use crate::manager::App;

const MAX_NAME_CHARS: usize = 64;
/// Hashing takes as long as the password is.
const MAX_PASSWORD_CHARS: usize = 256;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewUser {
    name: String,
    /// One is made up, and shown once, when there is none.
    #[serde(default)]
    password: Option<Secret>,
    role: Role,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct UserPatch {
    state: Option<UserState>,
    role: Option<Role>,
}

/// Dragonfly's roles.
#[derive(Debug, Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Role {
    Root,
    Guest,
}

/// Dragonfly's words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum UserState {
    Enable,
    Disable,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PasswordReset {
    old_password: Secret,
    new_password: Secret,
}

pub(super) async fn list(State(app): State<App>, page: PageQuery, uri: Uri) -> Result<Page<Value>, ApiError> {
    Ok(page.cut(&uri, app.db.users().await?.iter().map(view)))
}

pub(super) async fn get(State(app): State<App>, Path(id): Path<i64>) -> Result<Json<Value>, ApiError> {
    let user = app.db.user(id).await?;
    Ok(Json(view(&user.ok_or_else(|| missing(id))?)))
}

pub(super) async fn own(
    app: State<App>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<Value>, ApiError> {
    get(app, Path(caller.user_id)).await
}

pub(super) async fn create(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Json(new): Json<NewUser>,
) -> Changed<Json<Value>> {
    check_grant(&caller, new.role.into())?;
    let word = |c: char| c.is_ascii_alphanumeric() || "._-@".contains(c);
    if new.name.is_empty() || new.name.len() > MAX_NAME_CHARS || !new.name.chars().all(word) {
        return Err(ApiError::bad("a user's name has 1 to 64 letters, digits, '.', '_', '-' and '@'"));
    }
    let made_up = new.password.is_none().then(|| Secret::new(identity::random_password()));
    let password = new.password.or_else(|| made_up.clone()).unwrap_or_default();
    check_password(&password)?;
    let hash = app.logins.hashing.hash(password).await?;
    let user = app.db.add_user(&new.name, &hash, new.role.into(), app.clock.wall()).await?;
    tracing::info!(user = user.name, role = ?user.role, "a user was made");
    let mut view = view(&user);
    let made = audit::made(&view);
    if let Some(password) = made_up {
        view["password"] = json!(password.expose());
    }
    Ok((made, Json(view)))
}

pub(super) async fn change(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<i64>,
    Json(wanted): Json<UserPatch>,
) -> Changed<Json<Value>> {
    if let Some(role) = wanted.role {
        check_grant(&caller, role.into())?;
    }
    if wanted.state == Some(UserState::Enable) {
        // Of the role that the user comes back with.
        let user = app.db.user(id).await?.ok_or_else(|| missing(id))?;
        check_grant(&caller, wanted.role.map_or(user.role, UserRole::from))?;
    }
    let disabled = wanted.state.map(|state| state == UserState::Disable);
    let before = app.db.user(id).await?.as_ref().map(view);
    let changed = app.db.change_user(id, wanted.role.map(UserRole::from), disabled).await?;
    let user = changed.ok_or_else(|| missing(id))?;
    tracing::info!(user = user.name, role = ?user.role, disabled = user.disabled, "a user was changed");
    Ok((audit::changed(before, view(&user)), Json(view(&user))))
}

/// One's own, knowing the old one. Sessions end; tokens stay good.
pub(super) async fn reset_password(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<i64>,
    Json(wanted): Json<PasswordReset>,
) -> Result<StatusCode, ApiError> {
    let foreign = || ApiError::new(StatusCode::FORBIDDEN, "everybody changes the own password only");
    if caller.user_id != id {
        return Err(foreign());
    }
    let user = app.db.user(id).await?.ok_or_else(foreign)?;
    if login::check(&app, caller.address, &user.name, wanted.old_password).await?.is_none() {
        return Err(ApiError::new(StatusCode::FORBIDDEN, "the old password is wrong"));
    }
    check_password(&wanted.new_password)?;
    let hash = app.logins.hashing.hash(wanted.new_password).await?;
    app.db.set_password(id, &hash).await?;
    tracing::info!(user = user.name, "a user changed the password");
    Ok(StatusCode::OK)
}

/// Nobody makes somebody who may more.
fn check_grant(caller: &Caller, role: UserRole) -> Result<(), ApiError> {
    if caller.may_grant(role) {
        return Ok(());
    }
    let problem = "a user or token can only give what it has itself; ask a root user, or use a token without scopes and end";
    Err(ApiError::new(StatusCode::FORBIDDEN, problem))
}

fn check_password(password: &Secret) -> Result<(), ApiError> {
    match (MIN_PASSWORD_CHARS..=MAX_PASSWORD_CHARS).contains(&password.expose().chars().count()) {
        true => Ok(()),
        false => Err(ApiError::bad(format!(
            "a password has {MIN_PASSWORD_CHARS} to {MAX_PASSWORD_CHARS} characters"
        ))),
    }
}

fn missing(id: i64) -> ApiError {
    ApiError::not_found(format!("there is no user {id}"))
}

fn view(user: &user::Model) -> Value {
    let role = match user.role {
        UserRole::Root => "root",
        UserRole::Guest => "guest",
    };
    let state = if user.disabled { "disable" } else { "enable" };
    json!({
        "id": user.id,
        "name": user.name,
        "role": role,
        "state": state,
        "created_at": time(user.created_at),
    })
}

impl From<Role> for UserRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Root => Self::Root,
            Role::Guest => Self::Guest,
        }
    }
}
