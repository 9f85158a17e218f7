//! The facts that `d7y preheat` and the console need before they start jobs: the clusters, the hub and classes, and the peers.

use axum::Json;
use d7y_manager_core::{Pod, Scope, Target};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::access::Call;
use super::body::Sent;
use super::error::ApiError;
use crate::auth::pace::Cost;
use crate::preheat::PreheatArgs;

/// A command has no more images and models.
const MAX_WORKLOADS: usize = 1024;

/// The settings that a client needs to name files as the nodes do, and to find a pod's nodes.
#[derive(Serialize, JsonSchema)]
pub(super) struct PreheatSettings {
    /// The clusters within the caller's reach.
    clusters: Vec<PreheatCluster>,
    /// The hub for `hf://`.
    hub_endpoint: String,
    /// The Kubernetes RuntimeClasses, each with its name, `scheduling` and `overhead`. Null if the manager cannot list them.
    runtime_classes: Option<Vec<Value>>,
    /// The extended resources that Kubernetes DeviceClasses provide. Null if the manager cannot list them.
    device_class_resources: Option<Vec<String>>,
}

/// A cluster that a job can name.
#[derive(Serialize, JsonSchema)]
struct PreheatCluster {
    id: i64,
    name: String,
}

/// Workloads whose nodes are wanted.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NodesRequest {
    /// Names of the clusters. Default: as for a job.
    #[serde(default)]
    clusters: Vec<String>,
    #[schemars(length(max = MAX_WORKLOADS))]
    workloads: Vec<Workload>,
}

/// The arguments by which a job chooses its nodes. Each has the same meaning as there.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Workload {
    selector: Option<String>,
    pod: Option<Pod>,
    allow_nodes_without_d7y: Option<bool>,
    /// If it is given, the list has only as many peers as a job would choose or miss, seeds included. The request then fails while a
    /// cluster has no working scheduler.
    scope: Option<String>,
    /// Only with `scope`.
    count: Option<u32>,
}

/// A node that a workload may run on.
#[derive(Serialize, JsonSchema)]
pub(super) struct WorkloadNode {
    name: String,
    /// Why it has no connected peer. Null if it has one.
    missing: Option<String>,
}

pub(super) async fn settings(Call { app, caller }: Call) -> Result<Json<PreheatSettings>, ApiError> {
    let clusters = app.clusters_in(&caller.reach).await?.into_iter();
    let (runtime_classes, device_class_resources) = match &app.kubernetes {
        Some(it) => tokio::join!(it.runtime_classes(), it.device_class_resources()),
        None => (None, None),
    };
    Ok(Json(PreheatSettings {
        clusters: clusters.map(|row| PreheatCluster { id: row.id, name: row.name }).collect(),
        hub_endpoint: app.config.hub_endpoint().to_owned(),
        runtime_classes,
        device_class_resources,
    }))
}

/// Returns one list for each workload.
pub(super) async fn nodes(
    Call { app, caller }: Call,
    Sent(request): Sent<NodesRequest>,
) -> Result<Json<Vec<Vec<WorkloadNode>>>, ApiError> {
    if request.workloads.len() > MAX_WORKLOADS {
        return Err(ApiError::bad(format!("name at most {MAX_WORKLOADS} workloads")));
    }
    app.logins.pace.admit(caller.payer(), Cost::Question)?;
    let ids = app.cluster_ids(&caller.reach, &[], &request.clusters).await?;
    let clusters = app.preview(&caller.reach, &ids).await?;
    let nodes = |Workload { selector, pod, allow_nodes_without_d7y, scope, count }| {
        let selector = selector.unwrap_or_default().parse().map_err(ApiError::bad)?;
        let allows_absent = allow_nodes_without_d7y == Some(true);
        let scope = scope.map(|scope| PreheatArgs { scope, count, ..PreheatArgs::default() }.parsed_scope());
        let scope = scope.transpose().map_err(ApiError::bad)?;
        if let Some(why) = scope.and(clusters.iter().find_map(|cluster| cluster.outage.as_ref())) {
            return Err(ApiError::conflict(format!("the peers are unknown, because {why}")));
        }
        let target = Target::new(Vec::new(), scope.unwrap_or(Scope::AllPeers));
        let target = Target { selector, pod, allows_absent, ..target };
        let nodes = clusters.iter().flat_map(|cluster| match scope {
            Some(_) => target.peers(cluster),
            None => target.nodes(cluster).collect(),
        });
        let nodes = nodes
            .map(|(name, peer)| WorkloadNode { name: name.into(), missing: peer.absence().map(Into::into) });
        Ok(nodes.collect())
    };
    request.workloads.into_iter().map(nodes).collect::<Result<_, _>>().map(Json)
}
