//! Users: what they may do, whether they still may, and their passwords.

use axum::Json;
use axum::extract::{Path, State};
use d7y_chassis::Secret;
use d7y_manager_db::entity::user;
use d7y_manager_db::{NewAccount, Owners, UserChange};
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;

use super::access::Call;
use super::audit::{self, Changed};
use super::body::Sent;
use super::dependents::{self, Dependents};
use super::error::{ApiError, require};
use super::listing::{Listed, Listing};
use super::login;
use super::pages::{Paged, time};
use super::roles::{self, LABEL};
use super::versions::{IfMatch, Shown, Tagged};
use crate::auth::reach::Reach;
use crate::config::MIN_PASSWORD_CHARS;
use crate::identity;
use crate::manager::App;

/// Hashing takes as long as the password is.
const MAX_PASSWORD_CHARS: usize = 256;
/// Of one tenant.
const MAX_CLUSTERS: usize = 128;

/// A user of the manager.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "User")]
pub(super) struct UserView {
    id: i64,
    name: String,
    role: String,
    /// Ids of the clusters that the user is limited to. Null means all clusters.
    clusters: Option<Vec<i64>>,
    /// `enable` or `disable`.
    state: &'static str,
    /// The OIDC provider that the user signs in with, or `ldap`. Null for a local user.
    provider: Option<String>,
    created_at: String,
}

impl Listed for UserView {
    const FIELDS: &'static [&'static str] = &["id", "name", "role", "state", "provider"];
}

#[derive(Serialize, JsonSchema)]
pub(super) struct MadeUser {
    #[serde(flatten)]
    view: UserView,
    /// The generated password. It is shown only once.
    #[serde(skip_serializing_if = "Option::is_none")]
    password: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct MadePassword {
    /// The generated password. It is shown only once.
    password: String,
}

/// The caller.
#[derive(Serialize, JsonSchema)]
pub(super) struct Oneself {
    #[serde(flatten)]
    view: UserView,
    /// Effective permissions of this request, such as `write jobs`: those of the role, limited by tenancy and by the token's scopes.
    permissions: Vec<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewUser {
    /// 1 to 64 letters, digits, '.', '_', '-' and '@'.
    #[schemars(pattern("^[A-Za-z0-9._@-]{1,64}$"))]
    name: String,
    /// 8 to 256 characters. If omitted, a password is generated and shown once.
    password: Option<Secret>,
    /// `root`, `guest` or a custom role.
    #[schemars(pattern(LABEL))]
    role: String,
    /// Ids of the clusters that the user is limited to. Default: all clusters.
    #[schemars(length(max = MAX_CLUSTERS))]
    clusters: Option<Vec<i64>>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct UserPatch {
    /// A disabled user is signed out, and their tokens are refused.
    state: Option<UserState>,
    /// `root`, `guest` or a custom role.
    #[schemars(pattern(LABEL))]
    role: Option<String>,
    /// Ids of the clusters that the user is limited to. Null means all clusters.
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = MAX_CLUSTERS))]
    clusters: Option<Option<Vec<i64>>>,
}

/// Whether a user is enabled. The values are the same as Dragonfly's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum UserState {
    Enable,
    Disable,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PasswordReset {
    /// Your current password.
    old_password: Secret,
    /// 8 to 256 characters.
    new_password: Secret,
}

pub(super) async fn list(State(app): State<App>, listing: Listing<UserView>) -> Paged<UserView> {
    Ok(listing.cut(app.db.users().await?.iter().map(view)))
}

pub(super) async fn get(State(app): State<App>, Path(id): Path<i64>) -> Shown<UserView> {
    Ok(Tagged(view(&find(&app, id).await?)))
}

pub(super) async fn own(Call { app, caller }: Call) -> Result<Json<Oneself>, ApiError> {
    let permissions = caller.rights.iter().map(|permission| permission.to_string()).collect();
    Ok(Json(Oneself { view: view(&find(&app, caller.user_id).await?), permissions }))
}

pub(super) async fn create(Call { app, caller }: Call, Sent(new): Sent<NewUser>) -> Changed<Json<MadeUser>> {
    let role = roles::to_give(&app, &caller, &new.role).await?;
    let problem = "a user's name must have 1 to 64 letters, digits, '.', '_', '-' or '@'";
    require(login::is_name(&new.name), "name", problem)?;
    check_clusters(&app, new.clusters.as_deref()).await?;
    let made_up = new.password.is_none().then(identity::random_password);
    let password = new.password.or_else(|| made_up.clone().map(Secret::new)).unwrap_or_default();
    check_password("password", &password)?;
    let password_hash = app.logins.hashing.hash(password).await?;
    let account = NewAccount { name: new.name, password_hash, role, clusters: new.clusters };
    let user = app.db.add_account(account, app.clock.wall()).await?;
    tracing::info!(user = user.name, role = %user.role, "a user was created");
    Ok((audit::made(view(&user)), Json(MadeUser { view: view(&user), password: made_up })))
}

pub(super) async fn change(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
    version: IfMatch,
    Sent(wanted): Sent<UserPatch>,
) -> Changed<Tagged<UserView>> {
    let before = find(&app, id).await?;
    roles::may_manage(&app, &caller, &before).await?;
    version.seen(&before, &view(&before))?;
    let is_placed_anew = wanted.role.is_some() || wanted.clusters.is_some();
    if is_placed_anew {
        is_local(&before, "determines the role and the clusters; change its mappings")?;
    }
    // Other clusters, and coming back, give the role anew; and that has to be the one that was looked at.
    if is_placed_anew || wanted.state == Some(UserState::Enable) {
        roles::to_give(&app, &caller, &wanted.role.clone().unwrap_or_else(|| before.role.to_string()))
            .await?;
    }
    check_clusters(&app, wanted.clusters.as_ref().and_then(Option::as_deref)).await?;
    let change = UserChange {
        role: wanted.role.as_deref().map(Into::into),
        clusters: wanted.clusters,
        disabled: wanted.state.map(|state| state == UserState::Disable),
    };
    let user =
        app.db.change_user(id, Some(&before), change).await?.ok_or_else(|| ApiError::missing("user", id))?;
    tracing::info!(user = user.name, role = %user.role, disabled = user.disabled, "a user was changed");
    Ok((audit::changed(view(&before), view(&user)), Tagged(view(&user))))
}

/// The list names tokens and schedules, so it is only for a caller who may delete them.
pub(super) async fn dependents(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
) -> Result<Dependents, ApiError> {
    let user = find(&app, id).await?;
    roles::may_manage(&app, &caller, &user).await?;
    Ok(Json(dependents::of(&app, Owners::User(user.id)).await?))
}

/// For good, with its tokens, sessions and schedules. Its jobs and its records stay.
pub(super) async fn delete(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
    version: IfMatch,
) -> Changed<Dependents> {
    let before = find(&app, id).await?;
    roles::may_manage(&app, &caller, &before).await?;
    version.seen(&before, &view(&before))?;
    // The row is all that keeps a provider's user out.
    if before.disabled && before.provider.is_some() {
        roles::to_give(&app, &caller, &before.role.to_string()).await?;
    }
    let gone = dependents::of(&app, Owners::User(id)).await?;
    if !app.db.remove_user(id, Some(&before)).await? {
        return Err(ApiError::missing("user", id));
    }
    dependents::deleted(view(&before), gone)
}

/// Replaces another user's password with a generated one. Their sessions end, and their tokens stay valid.
pub(super) async fn generate_password(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
) -> Changed<Json<MadePassword>> {
    let user = find(&app, id).await?;
    if user.id == caller.user_id {
        return Err(ApiError::conflict(
            "you cannot reset your own password; change it with your current one",
        ));
    }
    roles::may_manage(&app, &caller, &user).await?;
    // The caller learns the password, and so gains the role for good.
    roles::to_give(&app, &caller, &user.role.to_string()).await?;
    is_local(&user, "manages the password; reset it there")?;
    let password = identity::random_password();
    let hash = app.logins.hashing.hash(Secret::new(password.clone())).await?;
    app.db.set_password(&user, &hash).await?;
    app.logins.throttle.lock().release(&user.name.to_ascii_lowercase());
    tracing::info!(user = user.name, by = caller.name, "a user's password was reset");
    Ok((audit::made(json!({ "name": user.name })), Json(MadePassword { password })))
}

/// One's own, knowing the old one. Sessions end; tokens stay good.
pub(super) async fn reset_password(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
    Sent(wanted): Sent<PasswordReset>,
) -> Result<StatusCode, ApiError> {
    let foreign = || ApiError::forbidden("users can change only their own password");
    if caller.user_id != id {
        return Err(foreign());
    }
    let user = app.db.user(id).await?.ok_or_else(foreign)?;
    is_local(&user, "manages the password; change it there")?;
    if login::check(&app, caller.address, &user.name, wanted.old_password).await?.is_none() {
        return Err(ApiError::forbidden("the old password is wrong").about("old_password"));
    }
    check_password("new_password", &wanted.new_password)?;
    let hash = app.logins.hashing.hash(wanted.new_password).await?;
    app.db.set_password(&user, &hash).await?;
    tracing::info!(user = user.name, "a user changed the password");
    Ok(StatusCode::OK)
}

/// An id that no cluster has yet would be that of somebody else's.
pub(super) async fn check_clusters(app: &App, ids: Option<&[i64]>) -> Result<(), ApiError> {
    let Some(ids) = ids else { return Ok(()) };
    if ids.len() > MAX_CLUSTERS {
        return Err(ApiError::bad(format!("a tenant can have at most {MAX_CLUSTERS} clusters")));
    }
    let all = app.db.clusters().await?;
    match ids.iter().find(|id| all.iter().all(|cluster| cluster.id != **id)) {
        Some(id) => Err(ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, format!("there is no cluster {id}"))),
        None => Ok(()),
    }
}

pub(super) async fn find(app: &App, id: i64) -> Result<user::Model, ApiError> {
    app.db.user(id).await?.ok_or_else(|| ApiError::missing("user", id))
}

fn is_local(user: &user::Model, or_its_provider: &str) -> Result<(), ApiError> {
    user.provider.as_ref().map_or(Ok(()), |provider| {
        let problem = format!("{} signs in at {provider}, which {or_its_provider}", user.name);
        Err(ApiError::conflict(problem))
    })
}

/// Tells null from a key that is left out.
fn given<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

fn check_password(field: &str, password: &Secret) -> Result<(), ApiError> {
    let fits = (MIN_PASSWORD_CHARS..=MAX_PASSWORD_CHARS).contains(&password.expose().chars().count());
    let problem = format!("a password must have {MIN_PASSWORD_CHARS} to {MAX_PASSWORD_CHARS} characters");
    require(fits, field, &problem)
}

fn view(user: &user::Model) -> UserView {
    UserView {
        id: user.id,
        name: user.name.clone(),
        role: user.role.to_string(),
        clusters: Reach::of(user).ids().map(Vec::from),
        state: if user.disabled { "disable" } else { "enable" },
        provider: user.provider.clone(),
        created_at: time(user.created_at),
    }
}
