//! Hosts that have joined, and the tokens that they join with. They are of no cluster.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use d7y_chassis::HumanDuration;
use d7y_manager_db::entity::{host, join_token};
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
use crate::hosts::{Hosts, TokenTerms, Unissued, audited_host, audited_token};
use crate::manager::App;

const DEFAULT_TOKEN_LIFE: Duration = Duration::from_secs(3600);

/// A host that has joined with a token.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Host")]
pub(super) struct JoinedHost {
    id: i64,
    name: String,
    /// Comma-separated roles: `node`, `seed` or `scheduler`.
    roles: String,
    /// The only cluster that the host may join. Null if it may join all.
    cluster: Option<String>,
    /// Id of the token that the host joined with.
    token_id: i64,
    created_at: String,
    /// Expiry of the host's latest certificate. The host renews it automatically.
    expired_at: String,
    revoked_at: Option<String>,
}

/// A token with which hosts can still join.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "JoinToken")]
pub(super) struct JoinTokenView {
    id: i64,
    /// Comma-separated roles: `node`, `seed` or `scheduler`.
    roles: String,
    /// The only cluster that its hosts may join. Null if they may join all.
    cluster: Option<String>,
    /// The name assigned to the host that uses this token.
    name: Option<String>,
    uses_left: i64,
    created_at: String,
    expired_at: String,
    /// The token for `d7y cluster join`. It is returned only when it is created.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewJoinToken {
    /// Roles that joining hosts may have: node, seed, scheduler. Default: node.
    #[schemars(length(min = 1), inner(pattern("^(node|seed|scheduler)$")))]
    roles: Option<Vec<String>>,
    /// Name of the only cluster that joining hosts may be in, or * for all. Required if there are several clusters.
    cluster: Option<String>,
    /// Name to assign to the single host that uses this token. An existing host with that name is then revoked.
    #[schemars(pattern("^[A-Za-z0-9._-]{1,253}$"))]
    name: Option<String>,
    /// The number of hosts that may join with it. Default: 1.
    #[schemars(range(min = 1))]
    uses: Option<u32>,
    /// Lifetime of the token, such as 2h, up to 366 days. Hosts that have joined stay after it expires. Default: 1h.
    #[schemars(with = "Option<String>")]
    ttl: Option<HumanDuration>,
}

impl Listed for JoinedHost {
    const FIELDS: &'static [&'static str] = &["id", "name", "roles", "token_id"];
    const TIMES: &'static [&'static str] = &["created_at", "expired_at", "revoked_at"];
}

impl Listed for JoinTokenView {
    const FIELDS: &'static [&'static str] = &["id", "roles", "name", "uses_left"];
    const TIMES: &'static [&'static str] = &["created_at", "expired_at"];
}

pub(super) async fn list(State(app): State<App>, listing: Listing<JoinedHost>) -> Paged<JoinedHost> {
    let (rows, total) = app.db.select_hosts(listing.selection()).await?;
    let view = |row: host::Model| JoinedHost {
        id: row.id,
        name: row.name,
        roles: row.roles,
        cluster: row.cluster,
        token_id: row.token_id,
        created_at: time(row.created_at),
        expired_at: time(row.expires_at),
        revoked_at: row.revoked_at.map(time),
    };
    Ok(listing.answer(rows.into_iter().map(view), total))
}

pub(super) async fn revoke(State(app): State<App>, Path(name): Path<String>) -> Changed<StatusCode> {
    let missing = "there is no such host, or it is already revoked; to remove a host that has the cluster secret, change the secret";
    let host = Hosts(app).revoke_named(&name).await?.ok_or_else(|| ApiError::not_found(missing))?;
    Ok(audit::deleted(audited_host(&host)))
}

pub(super) async fn tokens(State(app): State<App>, listing: Listing<JoinTokenView>) -> Paged<JoinTokenView> {
    Ok(listing.cut(app.db.join_tokens(app.clock.wall()).await?.into_iter().map(JoinTokenView::from)))
}

pub(super) async fn create_token(
    Call { app, caller }: Call,
    Sent(new): Sent<NewJoinToken>,
) -> Changed<Json<JoinTokenView>> {
    let terms = TokenTerms {
        roles: new.roles.unwrap_or_else(|| vec!["node".to_owned()]),
        cluster: new.cluster,
        name: new.name,
        uses: new.uses.unwrap_or(1),
        life: new.ttl.map_or(DEFAULT_TOKEN_LIFE, HumanDuration::get),
    };
    if caller.until.is_some_and(|until| until < app.clock.wall().plus(terms.life)) {
        let problem = "a join token cannot outlive the token that creates it; use a shorter ttl";
        return Err(ApiError::forbidden(problem));
    }
    let (row, token) = Hosts(app).issue_token(terms).await.map_err(|error| match error {
        Unissued::Terms(fault) => ApiError::bad(fault),
        Unissued::Identity(error) => ApiError::conflict(error.to_string()),
        Unissued::Database(error) => error.into(),
    })?;
    Ok((audit::made(audited_token(&row)), Json(JoinTokenView { token: Some(token.expose()), ..row.into() })))
}

pub(super) async fn delete_token(State(app): State<App>, Path(id): Path<i64>) -> Changed<StatusCode> {
    let was_there = app.db.remove_join_token(id).await?;
    was_there
        .then(|| audit::deleted(json!({ "token": id })))
        .ok_or_else(|| ApiError::missing("join token", id))
}

impl From<join_token::Model> for JoinTokenView {
    fn from(row: join_token::Model) -> Self {
        Self {
            id: row.id,
            roles: row.roles,
            cluster: row.cluster,
            name: row.name,
            uses_left: row.uses_left,
            created_at: time(row.created_at),
            expired_at: time(row.expires_at),
            token: None,
        }
    }
}
