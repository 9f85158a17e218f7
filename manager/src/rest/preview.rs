//! The facts that `d7y preheat` needs before it starts jobs: the cluster's hub and classes, and for `--dry-run` the nodes.

use axum::Json;
use axum::extract::State;
use d7y_manager_core::{Pod, Scope, Target};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::access::Call;
use super::body::Sent;
use super::error::ApiError;
use crate::auth::pace::Cost;
use crate::manager::App;

/// A command has no more images and models.
const MAX_WORKLOADS: usize = 1024;

/// The settings that a client needs to name files as the nodes do, and to find a pod's nodes.
#[derive(Serialize, JsonSchema)]
pub(super) struct PreheatSettings {
    /// The hub for `hf://`.
    hub_endpoint: String,
    /// The Kubernetes RuntimeClasses, each with its name, `scheduling` and `overhead`. Null if the manager cannot list them.
    runtime_classes: Option<Vec<Value>>,
    /// The extended resources that Kubernetes DeviceClasses provide. Null if the manager cannot list them.
    device_class_resources: Option<Vec<String>>,
}

/// Workloads whose nodes are wanted.
#[derive(Deserialize, JsonSchema)]
pub(super) struct NodesRequest {
    /// Names of the clusters. Default: as for a job.
    #[serde(default)]
    clusters: Vec<String>,
    #[schemars(length(max = MAX_WORKLOADS))]
    workloads: Vec<Workload>,
}

/// The arguments by which a job chooses its nodes. Each has the same meaning as there.
#[derive(Deserialize, JsonSchema)]
struct Workload {
    selector: Option<String>,
    pod: Option<Pod>,
    allow_nodes_without_d7y: Option<bool>,
}

/// A node that a workload may run on.
#[derive(Serialize, JsonSchema)]
pub(super) struct WorkloadNode {
    name: String,
    /// Why it has no connected peer. Null if it has one.
    missing: Option<String>,
}

pub(super) async fn settings(State(app): State<App>) -> Json<PreheatSettings> {
    let (runtime_classes, device_class_resources) = match &app.kubernetes {
        Some(it) => tokio::join!(it.runtime_classes(), it.device_class_resources()),
        None => (None, None),
    };
    Json(PreheatSettings {
        hub_endpoint: app.config.hub_endpoint().to_owned(),
        runtime_classes,
        device_class_resources,
    })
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
    let nodes = |Workload { selector, pod, allow_nodes_without_d7y }| {
        let selector = selector.unwrap_or_default().parse().map_err(ApiError::bad)?;
        let allows_absent = allow_nodes_without_d7y == Some(true);
        let target = Target { selector, pod, allows_absent, ..Target::new(Vec::new(), Scope::AllPeers) };
        let nodes = clusters.iter().flat_map(|cluster| target.nodes(cluster));
        let nodes = nodes
            .map(|(name, peer)| WorkloadNode { name: name.into(), missing: peer.absence().map(Into::into) });
        Ok(nodes.collect())
    };
    request.workloads.into_iter().map(nodes).collect::<Result<_, _>>().map(Json)
}
