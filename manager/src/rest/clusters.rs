//! Clusters: their scopes, switches and settings.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Path, Query};
use d7y_manager_db::entity::cluster;
use d7y_manager_db::{ClusterChange, Kind};
use d7y_origin::image::ImageName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::access::{Call, Caller};
use super::applications;
use super::audit::{self, Changed};
use super::body::{Sent, ignoring};
use super::dependents::{self, Dependent, DependentKind, Dependents};
use super::error::{ApiError, require};
use super::listing::{Listed, Listing};
use super::pages::{Paged, time};
use super::versions::{IfMatch, Shown, Tagged};
use crate::config::MAX_WARM_UP_IMAGES;
use crate::manager::App;
use crate::searcher::{Scopes, Whereabouts};
use crate::settings::{self, Of};

const MAX_NAME_CHARS: usize = 64;
const MAX_BIO_CHARS: usize = 1024;

/// A cluster: schedulers, seeds and nodes that share data.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Cluster")]
pub(super) struct ClusterView {
    id: i64,
    name: String,
    bio: String,
    /// Whether this cluster gets the schedulers and seeds that name no cluster, and the nodes that match no scopes.
    is_default: bool,
    /// The same as `id`, for Dragonfly's clients.
    scheduler_cluster_id: i64,
    seed_peer_cluster_id: i64,
    scopes: Scopes,
    /// Whether preheats are allowed in this cluster.
    preheats: bool,
    /// Whether this cluster's schedulers accept peers.
    schedule: bool,
    /// Images that a new node downloads before it is ready.
    warm_up: Vec<String>,
    scheduler_cluster_config: BTreeMap<String, String>,
    /// Always empty. Seeds use `peer_cluster_config`.
    seed_peer_cluster_config: BTreeMap<String, String>,
    peer_cluster_config: BTreeMap<String, String>,
    created_at: String,
    updated_at: String,
}

impl Listed for ClusterView {
    const FIELDS: &'static [&'static str] = &["id", "name", "is_default", "preheats", "schedule", "bio"];
}

/// A new cluster.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(transform = ignoring("is_default peer_cluster_config scheduler_cluster_config seed_peer_cluster_config"))]
pub(super) struct NewCluster {
    /// 1 to 64 letters, digits, '.', '_' and '-'.
    #[schemars(pattern("^[A-Za-z0-9._-]{1,64}$"))]
    name: String,
    /// Description.
    #[serde(default)]
    #[schemars(length(max = MAX_BIO_CHARS))]
    bio: String,
    /// Rules that assign nodes to this cluster, unless they name a cluster themselves.
    scopes: Option<Scopes>,
}

#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ClusterPatch {
    /// Description.
    #[schemars(length(max = MAX_BIO_CHARS))]
    bio: Option<String>,
    /// Rules that assign nodes to this cluster, unless they name a cluster themselves. Replaces all existing scopes.
    scopes: Option<Scopes>,
    /// Whether preheats are allowed in this cluster.
    preheats: Option<bool>,
    /// Whether the schedulers accept peers. If false, peers keep using the seeds and no preheat starts.
    schedule: Option<bool>,
    /// Images that a new node downloads before it is ready.
    #[schemars(length(max = MAX_WARM_UP_IMAGES))]
    warm_up: Option<Vec<String>>,
    /// Configuration keys for the cluster's peers. Null removes a key, so that each host's own value applies.
    peer_cluster_config: BTreeMap<String, Value>,
    /// Configuration keys for the cluster's schedulers. Null removes a key.
    scheduler_cluster_config: BTreeMap<String, Value>,
}

/// The keys that can be set for a cluster.
#[derive(Serialize, JsonSchema)]
pub(super) struct ClusterKeys {
    peer_cluster_config: Vec<&'static str>,
    scheduler_cluster_config: Vec<&'static str>,
}

/// How well a cluster's scopes match a node.
#[derive(Serialize, JsonSchema)]
pub(super) struct Fit {
    cluster: String,
    cidr: f64,
    hostname: f64,
    idc: f64,
    location: f64,
    default: f64,
    sum: f64,
    /// Whether the node is assigned to this cluster, unless it names a cluster itself.
    chosen: bool,
}

pub(super) async fn list(Call { app, caller }: Call, listing: Listing<ClusterView>) -> Paged<ClusterView> {
    let all = app.db.clusters().await?.into_iter();
    Ok(listing.cut(all.filter(|row| caller.reach.has(row.id)).map(|row| ClusterView::from(&row))))
}

pub(super) async fn get(Call { app, caller }: Call, Path(id): Path<i64>) -> Shown<ClusterView> {
    Ok(Tagged((&find(&app, &caller, id).await?).into()))
}

pub(super) async fn create(
    Call { app, caller }: Call,
    Sent(new): Sent<NewCluster>,
) -> Changed<Tagged<ClusterView>> {
    caller.needs_all_clusters("create a cluster")?;
    let word = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    let is_name = (1..=MAX_NAME_CHARS).contains(&new.name.len()) && new.name.chars().all(word);
    require(is_name, "name", "a cluster's name must have 1 to 64 letters, digits, '.', '_' or '-'")?;
    let with = ClusterPatch { bio: Some(new.bio), scopes: new.scopes, ..ClusterPatch::default() };
    let cluster =
        app.db.add_cluster(&new.name, with.check().map_err(ApiError::bad)?, app.clock.wall()).await?;
    Ok((audit::made(audited(&cluster)), Tagged((&cluster).into())))
}

/// Keys that are not named stay as they are.
pub(super) async fn change(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
    version: IfMatch,
    Sent(wanted): Sent<ClusterPatch>,
) -> Changed<Tagged<ClusterView>> {
    let before = find(&app, &caller, id).await?;
    if wanted.scopes.is_some() {
        caller.needs_all_clusters("set scopes, because they can take nodes from other clusters")?;
    }
    if wanted.warm_up.is_some() {
        caller.needs_all_clusters(
            "set warm_up, because its images are pulled with the stored registry logins",
        )?;
    }
    let change = wanted.check().map_err(ApiError::bad)?;
    let seen = version.seen(&before, &ClusterView::from(&before))?;
    let changed = app.db.change_cluster(id, seen, change, app.clock.wall()).await?;
    let changed = changed.ok_or_else(|| ApiError::missing("cluster", id))?;
    tracing::info!(
        cluster = changed.name,
        peers = changed.peer_config,
        schedulers = changed.scheduler_config,
        "a cluster's settings were changed"
    );
    Ok((audit::changed(audited(&before), audited(&changed)), Tagged((&changed).into())))
}

pub(super) async fn dependents(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
) -> Result<Dependents, ApiError> {
    let row = find(&app, &caller, id).await?;
    caller.needs_all_clusters("delete a cluster")?;
    Ok(Json(dependents_of(&app, &row).await?))
}

/// For good. Its jobs stay until their time is over.
pub(super) async fn delete(
    Call { app, caller }: Call,
    Path(id): Path<i64>,
    version: IfMatch,
) -> Changed<Dependents> {
    let before = find(&app, &caller, id).await?;
    caller.needs_all_clusters("delete a cluster")?;
    if before.is_default {
        return Err(ApiError::conflict(
            "the default cluster cannot be deleted, because daemons without manager.cluster use it",
        ));
    }
    let members = [app.alive(Kind::Scheduler).await?, app.alive(Kind::Seed).await?].concat();
    if let Some(member) = members.iter().find(|member| member.cluster_id == id) {
        let problem =
            format!("{} is still in this cluster; stop it, or give it another manager.cluster", member.name);
        return Err(ApiError::conflict(problem));
    }
    let gone = dependents_of(&app, &before).await?;
    if !app.db.remove_cluster(id, version.seen(&before, &ClusterView::from(&before))?).await? {
        return Err(ApiError::missing("cluster", id));
    }
    dependents::deleted(audited(&before), gone)
}

async fn dependents_of(app: &App, row: &cluster::Model) -> Result<Vec<Dependent>, ApiError> {
    let tokens = app.db.join_tokens(app.clock.wall()).await?;
    let tokens = tokens.into_iter().filter(|token| token.cluster.as_ref() == Some(&row.name));
    let tokens =
        tokens.map(|token| DependentKind::JoinToken.named(format!("{} ({})", token.id, token.roles)));
    // A damaged setting must not keep its cluster from being deleted.
    let entries = applications::entries(row).unwrap_or_default().into_iter();
    Ok(entries.map(|entry| DependentKind::Application.named(entry.name)).chain(tokens).collect())
}

pub(super) async fn keys() -> Json<ClusterKeys> {
    Json(ClusterKeys {
        peer_cluster_config: settings::keys(Of::Peer),
        scheduler_cluster_config: settings::keys(Of::Scheduler),
    })
}

/// The best first.
pub(super) async fn explain(
    Call { app, caller }: Call,
    Query(node): Query<Whereabouts>,
) -> Result<Json<Vec<Fit>>, ApiError> {
    let clusters = app.db.clusters().await?;
    let ranked = app.searcher.rank(&clusters, &node).into_iter().enumerate();
    let points = |thousandths: u32| f64::from(thousandths) / 1000.0;
    let fits = ranked.filter(|(_, (row, _))| caller.reach.has(row.id)).map(|(place, (row, score))| Fit {
        cluster: row.name.clone(),
        cidr: points(score.cidr),
        hostname: points(score.hostname),
        idc: points(score.idc),
        location: points(score.location),
        default: points(score.default),
        sum: points(score.sum()),
        chosen: place == 0,
    });
    Ok(Json(fits.collect()))
}

/// For a tenant the clusters of others are not there.
async fn find(app: &App, caller: &Caller, id: i64) -> Result<cluster::Model, ApiError> {
    app.db.cluster(id).await?.filter(|_| caller.reach.has(id)).ok_or_else(|| ApiError::missing("cluster", id))
}

fn audited(row: &cluster::Model) -> Value {
    json!({
        "name": row.name,
        "bio": row.bio,
        "scopes": Scopes::of(row),
        "preheats": row.preheats,
        "schedule": row.schedule,
        "warm_up": row.warm_up_images(),
        "peers": row.peer_settings(),
        "schedulers": row.scheduler_settings(),
    })
}

impl ClusterPatch {
    fn check(self) -> Result<ClusterChange, String> {
        if self.bio.as_ref().is_some_and(|bio| bio.chars().count() > MAX_BIO_CHARS) {
            return Err("bio must have at most 1024 characters".to_owned());
        }
        if self.warm_up.as_ref().is_some_and(|images| images.len() > MAX_WARM_UP_IMAGES) {
            return Err("warm_up must have at most 32 images".to_owned());
        }
        let name = |image: &String| match image.parse::<ImageName>() {
            Ok(name) => Ok(name.to_string()),
            Err(error) => Err(format!("warm_up: {error}")),
        };
        Ok(ClusterChange {
            peer_config: settings::parse(Of::Peer, &self.peer_cluster_config)?,
            scheduler_config: settings::parse(Of::Scheduler, &self.scheduler_cluster_config)?,
            scopes: self.scopes.map(Scopes::checked).transpose()?,
            warm_up: self.warm_up.map(|images| images.iter().map(name).collect()).transpose()?,
            preheats: self.preheats,
            schedule: self.schedule,
            bio: self.bio,
        })
    }
}

impl From<&cluster::Model> for ClusterView {
    fn from(row: &cluster::Model) -> Self {
        Self {
            id: row.id,
            name: row.name.clone(),
            bio: row.bio.clone(),
            is_default: row.is_default,
            scheduler_cluster_id: row.id,
            seed_peer_cluster_id: row.id,
            scopes: Scopes::of(row),
            preheats: row.preheats,
            schedule: row.schedule,
            warm_up: row.warm_up_images(),
            scheduler_cluster_config: row.scheduler_settings(),
            seed_peer_cluster_config: BTreeMap::new(),
            peer_cluster_config: row.peer_settings(),
            created_at: time(row.created_at),
            updated_at: time(row.updated_at),
        }
    }
}
