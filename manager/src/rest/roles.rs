//! Roles: names for permissions. `root` and `guest` are built in.

use axum::extract::{Path, State};
use d7y_manager_db::entity::{role, user};
use d7y_manager_db::{DbError, UserRole};
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::access::{Call, Caller};
use super::audit::{self, Changed};
use super::body::Sent;
use super::error::{ApiError, require};
use super::listing::{Listed, Listing};
use super::pages::Paged;
use super::versions::{IfMatch, Shown, Tagged};
use crate::auth::permission::Permission;
use crate::auth::rights::{MAX_RIGHTS, Right, Rights};
use crate::manager::App;

/// Of roles and providers. In lower case, because some databases do not mind the case.
pub(super) const LABEL: &str = "^[a-z0-9][a-z0-9._-]{0,63}$";
const MAX_LABEL_CHARS: usize = 64;
pub(super) const MAX_TEXT_CHARS: usize = 255;

/// A named set of permissions that is assigned to users and groups.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Role")]
pub(super) struct RoleView {
    id: i64,
    name: String,
    bio: String,
    /// Permissions, such as `jobs` to read and write jobs, or `jobs:read` to only read them.
    permissions: Vec<String>,
    /// A built-in role cannot be changed or deleted.
    built_in: bool,
}

impl Listed for RoleView {
    const FIELDS: &'static [&'static str] = &["id", "name", "built_in", "bio"];
    const TIMES: &'static [&'static str] = &[];
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewRole {
    /// 1 to 64 lowercase letters, digits, '.', '_' and '-'.
    #[schemars(pattern(LABEL))]
    name: String,
    /// Description.
    #[serde(default)]
    #[schemars(length(max = MAX_TEXT_CHARS))]
    bio: String,
    /// Permissions, such as `jobs` to read and write jobs, or `jobs:read` to only read them. The role root lists all permissions.
    #[schemars(length(max = MAX_RIGHTS))]
    permissions: Vec<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RolePatch {
    /// Description.
    #[schemars(length(max = MAX_TEXT_CHARS))]
    bio: Option<String>,
    /// Replaces all existing permissions. The change applies to the role's users immediately.
    #[schemars(length(max = MAX_RIGHTS))]
    permissions: Option<Vec<String>>,
}

pub(super) async fn list(State(app): State<App>, listing: Listing<RoleView>) -> Paged<RoleView> {
    Ok(listing.cut(app.db.roles().await?.iter().map(view)))
}

pub(super) async fn get(State(app): State<App>, Path(id): Path<i64>) -> Shown<RoleView> {
    Ok(Tagged(view(&app.db.role(id).await?.ok_or_else(|| ApiError::missing("role", id))?)))
}

pub(super) async fn create(
    Call { app, caller }: Call,
    Sent(new): Sent<NewRole>,
) -> Changed<Tagged<RoleView>> {
    check_label(&new.name)?;
    check_text("bio", &new.bio)?;
    let permissions = granted(&caller, &new.permissions)?;
    let made =
        view(&app.db.add_role(role::Model { id: 0, name: new.name, bio: new.bio, permissions }).await?);
    Ok((audit::made(&made), Tagged(made)))
}

pub(super) async fn change(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
    version: IfMatch,
    Sent(wanted): Sent<RolePatch>,
) -> Changed<Tagged<RoleView>> {
    let before = custom(&app, &caller, id).await?;
    check_text("bio", wanted.bio.as_deref().unwrap_or_default())?;
    let permissions = wanted.permissions.map(|words| granted(&caller, &words)).transpose()?;
    version.seen(&before, &view(&before))?;
    let after = app.db.change_role(id, Some(&before), wanted.bio, permissions).await?;
    let after = view(&after.ok_or_else(|| ApiError::missing("role", id))?);
    Ok((audit::changed(view(&before), &after), Tagged(after)))
}

pub(super) async fn delete(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
    version: IfMatch,
) -> Changed<StatusCode> {
    let before = custom(&app, &caller, id).await?;
    if app.config.ldap.mappings.iter().any(|mapping| mapping.role == before.name) {
        return Err(DbError::RoleInUse("ldap.mappings of the configuration".to_owned()).into());
    }
    let was_there = app.db.remove_role(id, version.seen(&before, &view(&before))?).await?;
    was_there.then(|| audit::deleted(view(&before))).ok_or_else(|| ApiError::missing("role", id))
}

/// The role of this name, if the caller may give it to somebody.
pub(super) async fn to_give(app: &App, caller: &Caller, name: &str) -> Result<UserRole, ApiError> {
    check_label(name).map_err(|_| DbError::NoRole)?;
    let role = name.into();
    caller.may_grant(&Rights::of_role(&app.db, &role).await?)?;
    Ok(role)
}

/// Refuses a change to a user, or to their tokens or sessions, if that user has a permission that the caller lacks.
pub(super) async fn may_manage(app: &App, caller: &Caller, user: &user::Model) -> Result<(), ApiError> {
    is_within(caller, &Rights::of_user(&app.db, user).await?, &format!("the user {}", user.name))
}

/// Refuses a change to `subject` unless the caller has all of its permissions. What every user may do with their own records does not count.
fn is_within(caller: &Caller, rights: &Rights, subject: &str) -> Result<(), ApiError> {
    let lacking = rights.iter().find(|it| !matches!(it, Permission::Own(_)) && !caller.rights.have(*it));
    lacking.map_or(Ok(()), |permission| {
        Err(ApiError::forbidden(format!(
            "{subject} has permissions that your user or token lacks, such as {permission}; ask an administrator who has them all"
        )))
    })
}

pub(super) fn check_label(name: &str) -> Result<(), ApiError> {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let fits = name.starts_with(is_plain) && name.chars().all(|c| is_plain(c) || "._-".contains(c));
    let problem = "the name must have 1 to 64 lowercase letters, digits, '.', '_' or '-', and start with a letter or digit";
    require(fits && name.len() <= MAX_LABEL_CHARS, "name", problem)
}

/// Refuses what not every database can keep.
pub(super) fn check_text(field: &str, text: &str) -> Result<(), ApiError> {
    let is_line = text.chars().count() <= MAX_TEXT_CHARS && !text.contains(char::is_control);
    require(is_line, field, &format!("{field} must be one line of at most {MAX_TEXT_CHARS} characters"))
}

/// As a row has them.
fn granted(caller: &Caller, words: &[String]) -> Result<String, ApiError> {
    let rights = Rights::of_words(&Right::parse(words).map_err(ApiError::bad)?);
    caller.may_grant(&rights)?;
    Ok(json!(rights.words()).to_string())
}

async fn custom(app: &App, caller: &Caller, id: i64) -> Result<role::Model, ApiError> {
    let row = app.db.role(id).await?.ok_or_else(|| ApiError::missing("role", id))?;
    if view(&row).built_in {
        return Err(ApiError::conflict(format!("{} is built in; create a custom role instead", row.name)));
    }
    is_within(caller, &Rights::of_row(&row), &format!("the role {}", row.name))?;
    Ok(row)
}

fn view(row: &role::Model) -> RoleView {
    RoleView {
        id: row.id,
        name: row.name.clone(),
        bio: row.bio.clone(),
        permissions: Rights::of_row(row).words(),
        built_in: Rights::built_in(&row.name.as_str().into()).is_some(),
    }
}
