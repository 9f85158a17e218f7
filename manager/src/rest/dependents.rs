//! What a deletion takes with it. The same list is shown beforehand, returned by the deletion, and written to the audit log.

use axum::Json;
use d7y_manager_db::Owners;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;

use super::audit::{self, Changed};
use super::error::ApiError;
use super::pages::time;
use crate::manager::App;
use crate::preheat::PreheatArgs;

/// Keeps an audit record within a `TEXT` column of MySQL.
const MAX_RECORDED: usize = 64;

/// A record that is deleted together with another.
#[derive(Serialize, JsonSchema)]
pub(super) struct Dependent {
    kind: DependentKind,
    name: String,
}

#[derive(Clone, Copy, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) enum DependentKind {
    User,
    Token,
    Session,
    Schedule,
    JoinToken,
    Application,
}

pub(super) type Dependents = Json<Vec<Dependent>>;

impl DependentKind {
    pub fn named(self, name: String) -> Dependent {
        Dependent { kind: self, name }
    }
}

/// The tokens, sessions and schedules of these users.
pub(super) async fn of(app: &App, owners: Owners<'_>) -> Result<Vec<Dependent>, ApiError> {
    let owned = app.db.belongings(owners, app.clock.wall()).await?;
    let tokens = owned.tokens.into_iter().map(|row| DependentKind::Token.named(row.name));
    let sessions = (owned.sessions.into_iter())
        .map(|row| DependentKind::Session.named(format!("{} ({})", row.address, time(row.created_at))));
    let schedules = owned.schedules.into_iter().map(|row| {
        let args: PreheatArgs = serde_json::from_str(&row.args).unwrap_or_default();
        DependentKind::Schedule.named(format!("{} ({})", args.url, row.cron))
    });
    Ok(tokens.chain(sessions).chain(schedules).collect())
}

/// The response to a deletion, and its audit record.
pub(super) fn deleted(record: impl Serialize, dependents: Vec<Dependent>) -> Changed<Dependents> {
    let mut before = json!(record);
    if !dependents.is_empty() {
        before["dependents"] = json!(dependents[..dependents.len().min(MAX_RECORDED)]);
        before["dependent_count"] = json!(dependents.len());
    }
    Ok((audit::changed(before, ()), Json(dependents)))
}
