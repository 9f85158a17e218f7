//! OpenID providers. A client's secret is written and used, never shown; and as the issuer stays, it is never sent to another.

use std::collections::HashSet;

use axum::Json;
use axum::extract::{Path, State};
use d7y_chassis::Secret;
use d7y_manager_db::Owners;
use d7y_manager_db::entity::{provider, user};
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::access::{Call, Caller};
use super::audit::{self, Changed};
use super::body::Sent;
use super::dependents::{self, Dependent, DependentKind, Dependents};
use super::error::{ApiError, require};
use super::listing::{Listed, Listing};
use super::login;
use super::pages::{Paged, time};
use super::roles::{self, LABEL, MAX_TEXT_CHARS, check_label, check_text};
use super::users::check_clusters;
use super::versions::{IfMatch, Shown, Tagged};
use crate::groups::{GroupMapping, remapped};
use crate::ldap::LDAP;
use crate::manager::App;
use crate::oidc;

const MAX_MAPPINGS: usize = 64;
const MAX_SECRET_BYTES: usize = 1024;

/// An OpenID Connect provider.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OidcProvider")]
pub(super) struct ProviderView {
    id: i64,
    name: String,
    issuer: String,
    client_id: String,
    external_url: String,
    /// The redirect URL to register at the provider.
    redirect_url: String,
    scopes: Vec<String>,
    groups_claim: String,
    mappings: Vec<GroupMapping>,
    created_at: String,
    updated_at: String,
}

impl Listed for ProviderView {
    const FIELDS: &'static [&'static str] = &["id", "name", "issuer", "client_id", "redirect_url"];
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewProvider {
    /// Name on the sign-in page, and prefix of its users' names: 1 to 64 lowercase letters, digits, '.', '_' and '-'.
    #[schemars(pattern(LABEL))]
    name: String,
    /// Issuer URL, exactly as it appears in the provider's tokens, such as https://id.example/realms/staff.
    #[schemars(length(max = MAX_TEXT_CHARS))]
    issuer: String,
    /// The manager's client id at the provider.
    #[schemars(length(min = 1, max = MAX_TEXT_CHARS))]
    client_id: String,
    /// The manager's client secret. It is never shown again.
    client_secret: Secret,
    /// The URL at which browsers reach the manager, such as https://d7y.example:8080.
    #[schemars(length(max = MAX_TEXT_CHARS))]
    external_url: String,
    /// Scopes to request in addition to openid. Default: profile and email.
    scopes: Option<Vec<String>>,
    /// The claim that lists a user's groups, or a dotted path to it. Default: groups.
    #[schemars(length(min = 1, max = MAX_TEXT_CHARS))]
    groups_claim: Option<String>,
    /// Role and clusters for each group. The first match applies, and users without a match are refused.
    #[schemars(length(max = MAX_MAPPINGS))]
    mappings: Vec<GroupMapping>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ProviderPatch {
    /// The manager's client id at the provider.
    #[schemars(length(min = 1, max = MAX_TEXT_CHARS))]
    client_id: Option<String>,
    /// The manager's client secret. It is never shown again.
    client_secret: Option<Secret>,
    /// The URL at which browsers reach the manager.
    #[schemars(length(max = MAX_TEXT_CHARS))]
    external_url: Option<String>,
    /// Scopes to request in addition to openid.
    scopes: Option<Vec<String>>,
    /// The claim that lists a user's groups, or a dotted path to it. After a change, all users have to sign in again.
    #[schemars(length(min = 1, max = MAX_TEXT_CHARS))]
    groups_claim: Option<String>,
    /// Replaces all existing mappings. They apply to all users at once.
    #[schemars(length(max = MAX_MAPPINGS))]
    mappings: Option<Vec<GroupMapping>>,
}

pub(super) async fn list(State(app): State<App>, listing: Listing<ProviderView>) -> Paged<ProviderView> {
    Ok(listing.cut(app.db.providers().await?.iter().map(view)))
}

pub(super) async fn get(State(app): State<App>, Path(id): Path<i64>) -> Shown<ProviderView> {
    Ok(Tagged(view(&find(&app, id).await?)))
}

pub(super) async fn create(
    Call { app, caller }: Call,
    Sent(new): Sent<NewProvider>,
) -> Changed<Tagged<ProviderView>> {
    check_label(&new.name)?;
    if new.name == LDAP {
        return Err(ApiError::bad("the name ldap is reserved for the LDAP directory; choose another"));
    }
    let blank = provider::Model {
        name: new.name,
        issuer: new.issuer,
        scopes: "profile email".to_owned(),
        groups_claim: "groups".to_owned(),
        created_at: app.clock.wall().0,
        ..Default::default()
    };
    let with = ProviderPatch {
        client_id: Some(new.client_id),
        client_secret: Some(new.client_secret),
        external_url: Some(new.external_url),
        scopes: new.scopes,
        groups_claim: new.groups_claim,
        mappings: Some(new.mappings),
    };
    let mut row = with.applied(&app, &caller, blank).await?;
    row.authorization_url = authorization_url(&app, &row).await?;
    let made = view(&app.db.add_provider(row).await?);
    Ok((audit::made(&made), Tagged(made)))
}

pub(super) async fn change(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
    version: IfMatch,
    Sent(wanted): Sent<ProviderPatch>,
) -> Changed<Tagged<ProviderView>> {
    let before = to_change(&app, &caller, id).await?;
    version.seen(&before, &view(&before))?;
    let mut row = wanted.applied(&app, &caller, before.clone()).await?;
    // A group can be shut out while the provider is away.
    row.authorization_url = authorization_url(&app, &row).await.unwrap_or(row.authorization_url);
    let (old, new, is_same_claim) =
        (mappings(&before), mappings(&row), before.groups_claim == row.groups_claim);
    let changed =
        app.db.change_provider(row, &before, |user| remapped(user, &old, &new).filter(|_| is_same_claim));
    let after = view(&changed.await?);
    Ok((audit::changed(view(&before), &after), Tagged(after)))
}

pub(super) async fn dependents(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
) -> Result<Dependents, ApiError> {
    let row = find(&app, id).await?;
    Ok(Json(dependents_of(&app, &caller, &row).await?))
}

pub(super) async fn delete(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
    version: IfMatch,
) -> Changed<Dependents> {
    let before = to_change(&app, &caller, id).await?;
    version.seen(&before, &view(&before))?;
    let gone = dependents_of(&app, &caller, &before).await?;
    if !app.db.remove_provider(id, Some(&before)).await? {
        return Err(ApiError::missing("OIDC provider", id));
    }
    dependents::deleted(view(&before), gone)
}

async fn dependents_of(
    app: &App,
    caller: &Caller,
    row: &provider::Model,
) -> Result<Vec<Dependent>, ApiError> {
    let users = managed_users(app, caller, row).await?;
    let owned = dependents::of(app, Owners::Provider(&row.name)).await?;
    Ok(users.into_iter().map(|user| DependentKind::User.named(user.name)).chain(owned).collect())
}

/// The provider's users, if the caller may manage them all.
async fn managed_users(
    app: &App,
    caller: &Caller,
    row: &provider::Model,
) -> Result<Vec<user::Model>, ApiError> {
    let (mut users, mut checked) = (app.db.users().await?, HashSet::new());
    users.retain(|user| user.provider.as_ref() == Some(&row.name));
    for user in &users {
        if checked.insert((user.role.clone(), user.clusters.is_some())) {
            roles::may_manage(app, caller, user).await?;
        }
    }
    Ok(users)
}

/// Who changes anything of a provider decides who gets its roles, and so has to have them all.
async fn to_change(app: &App, caller: &Caller, id: i64) -> Result<provider::Model, ApiError> {
    let row = find(app, id).await?;
    for mapping in mappings(&row) {
        roles::to_give(app, caller, &mapping.role).await?;
    }
    managed_users(app, caller, &row).await?;
    Ok(row)
}

impl ProviderPatch {
    async fn applied(
        self,
        app: &App,
        caller: &Caller,
        mut row: provider::Model,
    ) -> Result<provider::Model, ApiError> {
        for clusters in self.mappings.iter().flatten().take(MAX_MAPPINGS).map(|mapping| &mapping.clusters) {
            check_clusters(app, clusters.as_deref()).await?;
        }
        let mappings = self.mappings.unwrap_or_else(|| mappings(&row));
        if mappings.len() > MAX_MAPPINGS {
            return Err(ApiError::bad(format!("a provider can have at most {MAX_MAPPINGS} mappings")));
        }
        for mapping in &mappings {
            check_needed("group", &mapping.group)?;
            roles::to_give(app, caller, &mapping.role).await?;
        }
        row.mappings = json!(mappings).to_string();
        row.client_id = self.client_id.unwrap_or(row.client_id);
        row.external_url =
            self.external_url.map_or(row.external_url, |url| url.trim_end_matches('/').to_owned());
        row.scopes = self.scopes.map_or(row.scopes, |scopes| scopes.join(" "));
        row.groups_claim = self.groups_claim.unwrap_or(row.groups_claim);
        row.updated_at = app.clock.wall().0;
        check(&row)?;
        if let Some(secret) = self.client_secret {
            if secret.is_empty() || secret.expose().len() > MAX_SECRET_BYTES {
                return Err(ApiError::bad(format!("client_secret must have 1 to {MAX_SECRET_BYTES} bytes")));
            }
            row.encrypt(&app.vault, secret.expose())?;
        }
        Ok(row)
    }
}

fn check(row: &provider::Model) -> Result<(), ApiError> {
    check_text("scopes", &row.scopes)?;
    let urls = [("issuer", &row.issuer), ("external_url", &row.external_url)];
    for (field, text) in
        [("client_id", &row.client_id), ("groups_claim", &row.groups_claim)].into_iter().chain(urls)
    {
        check_needed(field, text)?;
    }
    let is_unfit = |text: &str| oidc::confidential(text).is_none() || text.contains(['?', '#', '@', ' ']);
    let Some((field, _)) = urls.iter().find(|(_, text)| is_unfit(text)) else { return Ok(()) };
    Err(ApiError::bad(format!("{field} must be an https:// URL without a query or a login")).about(field))
}

fn check_needed(field: &str, text: &str) -> Result<(), ApiError> {
    require(!text.is_empty(), field, &format!("{field} is required"))?;
    check_text(field, text)
}

async fn authorization_url(app: &App, row: &provider::Model) -> Result<String, ApiError> {
    let asked = login::relying(app)?.authorization_url(&row.issuer).await;
    asked.map(String::from).map_err(|error| {
        let why: String = format!("{error:#}").chars().take(2 * MAX_TEXT_CHARS).collect();
        ApiError::new(
            StatusCode::FAILED_DEPENDENCY,
            format!("failed to read the issuer's discovery document: {why}"),
        )
    })
}

/// A row that cannot be read lets nobody in.
pub(super) fn mappings(row: &provider::Model) -> Vec<GroupMapping> {
    serde_json::from_str(&row.mappings).unwrap_or_default()
}

async fn find(app: &App, id: i64) -> Result<provider::Model, ApiError> {
    let found = app.db.providers().await?.into_iter().find(|row| row.id == id);
    found.ok_or_else(|| ApiError::missing("OIDC provider", id))
}

fn view(row: &provider::Model) -> ProviderView {
    ProviderView {
        id: row.id,
        name: row.name.clone(),
        issuer: row.issuer.clone(),
        client_id: row.client_id.clone(),
        external_url: row.external_url.clone(),
        redirect_url: oidc::redirect_url(row),
        scopes: row.scopes.split_whitespace().map(str::to_owned).collect(),
        groups_claim: row.groups_claim.clone(),
        mappings: mappings(row),
        created_at: time(row.created_at),
        updated_at: time(row.updated_at),
    }
}
