//! Applications, one by one. They are the entries of a cluster's setting `applications` and lie nowhere else, so peers have them as they
//! have every setting.

use axum::extract::{FromRequestParts, Path, Query};
use d7y_chassis::ByteSize;
use d7y_chassis::config::ApplicationConfig;
use d7y_manager_db::entity::cluster;
use d7y_manager_db::{ClusterChange, DEFAULT_CLUSTER, DbError};
use d7y_types::Priority;
use http::StatusCode;
use http::request::Parts;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::access::{Call, Caller};
use super::audit::{self, Changed};
use super::body::Sent;
use super::error::{ApiError, internal};
use super::listing::{Listed, Listing};
use super::openapi::{Input, Operation};
use super::pages::Paged;
use super::versions::{IfMatch, Shown, Tagged};
use crate::manager::App;
use crate::settings::{self, APPLICATIONS, Of};

/// Priority and limits for downloads that carry this application name. Sizes apply to each peer; 0B means no limit.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Application")]
pub(super) struct ApplicationView {
    name: String,
    cluster: String,
    /// low, normal or high.
    #[schemars(with = "String")]
    priority: Priority,
    rate: String,
    upload_rate: String,
    quota: String,
}

impl Listed for ApplicationView {
    const FIELDS: &'static [&'static str] = &["name", "cluster", "priority", "rate", "upload_rate", "quota"];
    const TIMES: &'static [&'static str] = &[];
}

/// The cluster that a request names, within the caller's reach.
pub(super) struct Within {
    app: App,
    cluster: cluster::Model,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct InCluster {
    /// Name of the cluster. Default: `default`.
    cluster: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewApplication {
    /// The name that clients send with --application or X-Dragonfly-Application.
    name: String,
    #[serde(flatten)]
    with: ApplicationPatch,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ApplicationPatch {
    /// Priority of its requests: low, normal or high. A request that asks for low or high overrides it.
    #[schemars(with = "Option<String>", extend("enum" = ["low", "normal", "high", null]))]
    priority: Option<Priority>,
    /// Download limit on each peer in bytes per second, such as 200MiB. 0 means no limit.
    rate: Option<String>,
    /// Upload limit on each peer in bytes per second. 0 means no limit.
    upload_rate: Option<String>,
    /// Maximum size of its files in each peer's store. 0 means no limit.
    quota: Option<String>,
}

pub(super) async fn list(
    Call { app, caller }: Call,
    listing: Listing<ApplicationView>,
) -> Paged<ApplicationView> {
    let mut all = Vec::new();
    for row in app.db.clusters().await?.iter().filter(|row| caller.reach.has(row.id)) {
        all.extend(entries(row)?.iter().map(|entry| ApplicationView::of(row, entry)));
    }
    Ok(listing.cut(all))
}

pub(super) async fn get(Path(name): Path<String>, within: Within) -> Shown<ApplicationView> {
    let row = within.cluster;
    let all = entries(&row)?;
    Ok(Tagged(ApplicationView::of(&row, &all[place(&row, &all, &name)?])))
}

pub(super) async fn create(
    within: Within,
    Sent(NewApplication { name, with }): Sent<NewApplication>,
) -> Changed<Tagged<ApplicationView>> {
    let made = within.edit(|row, all| {
        if all.iter().any(|entry| entry.name == name) {
            return Err(DbError::Taken.into());
        }
        let mut new = ApplicationConfig { name, ..ApplicationConfig::default() };
        with.apply(&mut new)?;
        let view = ApplicationView::of(row, &new);
        all.push(new);
        Ok(view)
    });
    let made = made.await?;
    Ok((audit::made(&made), Tagged(made)))
}

/// Keys that are not named stay as they are.
pub(super) async fn change(
    Path(name): Path<String>,
    within: Within,
    version: IfMatch,
    Sent(wanted): Sent<ApplicationPatch>,
) -> Changed<Tagged<ApplicationView>> {
    let changed = within.edit(|row, all| {
        let at = place(row, all, &name)?;
        let before = ApplicationView::of(row, &all[at]);
        version.seen(row, &before)?;
        wanted.apply(&mut all[at])?;
        Ok((before, ApplicationView::of(row, &all[at])))
    });
    let (before, after) = changed.await?;
    Ok((audit::changed(before, &after), Tagged(after)))
}

pub(super) async fn delete(
    Path(name): Path<String>,
    within: Within,
    version: IfMatch,
) -> Changed<StatusCode> {
    let removed = within.edit(|row, all| {
        let at = place(row, all, &name)?;
        let before = ApplicationView::of(row, &all.remove(at));
        version.seen(row, &before)?;
        Ok(before)
    });
    Ok((audit::changed(removed.await?, ()), StatusCode::OK))
}

impl FromRequestParts<App> for Within {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, ApiError> {
        let Query(InCluster { cluster }) =
            Query::try_from_uri(&parts.uri).map_err(|why| ApiError::bad(why.body_text()))?;
        let name = cluster.as_deref().unwrap_or(DEFAULT_CLUSTER);
        let found = app.db.cluster_named(name).await?;
        let is_reached = |row: &cluster::Model| {
            parts.extensions.get::<Caller>().is_some_and(|caller| caller.reach.has(row.id))
        };
        Ok(Self { app: app.clone(), cluster: found.filter(is_reached).ok_or_else(|| no_cluster(name))? })
    }
}

impl Input for Within {
    fn describe(operation: &mut Operation<'_>) {
        <Query<InCluster> as Input>::describe(operation);
    }
}

impl Within {
    /// Changes the cluster's list while nobody else does. Without entries the key is left to each host again.
    async fn edit<T>(
        &self,
        edit: impl FnOnce(&cluster::Model, &mut Vec<ApplicationConfig>) -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        let Self { app, cluster } = self;
        let edited = app.db.edit_cluster(cluster.id, app.clock.wall(), |row| {
            let mut all = entries(row)?;
            let said = edit(row, &mut all)?;
            let wanted = [(APPLICATIONS.to_owned(), json!(Some(all).filter(|all| !all.is_empty())))];
            let peer_config = settings::parse(Of::Peer, &wanted.into()).map_err(ApiError::bad)?;
            Ok::<_, ApiError>((ClusterChange { peer_config, ..ClusterChange::default() }, said))
        });
        edited.await?.map(|(_, said)| said).ok_or_else(|| no_cluster(&cluster.name))
    }
}

impl ApplicationPatch {
    fn apply(self, to: &mut ApplicationConfig) -> Result<(), ApiError> {
        to.priority = self.priority.unwrap_or(to.priority);
        for (wanted, size) in
            [(self.rate, &mut to.rate), (self.upload_rate, &mut to.upload_rate), (self.quota, &mut to.quota)]
        {
            *size = wanted.map_or(Ok(*size), |text| text.parse::<ByteSize>()).map_err(ApiError::bad)?;
        }
        Ok(())
    }
}

impl ApplicationView {
    fn of(cluster: &cluster::Model, entry: &ApplicationConfig) -> Self {
        Self {
            name: entry.name.clone(),
            cluster: cluster.name.clone(),
            priority: entry.priority,
            rate: entry.rate.to_string(),
            upload_rate: entry.upload_rate.to_string(),
            quota: entry.quota.to_string(),
        }
    }
}

/// The setting was checked when it was set, in JSON or in YAML.
pub(super) fn entries(cluster: &cluster::Model) -> Result<Vec<ApplicationConfig>, ApiError> {
    let Some(text) = cluster.peer_settings().remove(APPLICATIONS) else { return Ok(Vec::new()) };
    let options = serde_saphyr::options! { strict_booleans: true };
    let value = serde_saphyr::from_str_with_options(&text, options).map_err(|error| internal(&error))?;
    serde_json::from_value(value).map_err(|error| internal(&error))
}

fn place(cluster: &cluster::Model, all: &[ApplicationConfig], name: &str) -> Result<usize, ApiError> {
    let missing =
        || ApiError::not_found(format!("cluster {} has no application \"{name:.64}\"", cluster.name));
    all.iter().position(|entry| entry.name == name).ok_or_else(missing)
}

fn no_cluster(name: &str) -> ApiError {
    ApiError::not_found(format!("there is no cluster \"{name:.64}\"; specify yours with `cluster`"))
}
