//! The taints, the label and the condition that d7y puts on a Node.

use serde_json::{Value, json};

use crate::{Client, Error, Patch};

/// The type of the Node condition that an agent keeps.
pub const CONDITION: &str = "D7yReady";
/// The label of the Nodes on which an agent has installed d7y. It outlives a release whose namespace is deleted.
pub const INSTALLED: &str = "d7y.io/installed";
/// The taints by which the manager holds a new Node. The cluster autoscaler expects the first to go away, and Karpenter the second, so
/// neither starts another Node for the waiting pod.
pub const HOLD_TAINTS: [&str; 2] =
    ["startup-taint.cluster-autoscaler.kubernetes.io/d7y", "readiness.k8s.io/d7y"];
/// Their value, which tells them from a taint of the node pool.
pub const HOLD_VALUE: &str = "new-node";
/// Each attempt after the first means that another client changed the Node's taints at that very moment.
const ATTEMPTS: usize = 20;

/// Finds a Node's condition by its type.
pub fn condition<'a>(node: &'a Value, kind: &str) -> Option<&'a Value> {
    node["status"]["conditions"].as_array()?.iter().find(|condition| condition["type"] == kind)
}

/// Finds a Node's taint by its key.
pub fn taint<'a>(node: &'a Value, key: &str) -> Option<&'a Value> {
    node["spec"]["taints"].as_array()?.iter().find(|taint| taint["key"] == key)
}

pub fn is_installed(node: &Value) -> bool {
    node["metadata"]["labels"][INSTALLED] == "true"
}

/// Adds a taint. Returns false, and changes nothing, if the Node's taints have changed since `node` was read.
pub async fn add_taint(client: &Client, node: &Value, taint: Value) -> Result<bool, Error> {
    let (metadata, old) = (&node["metadata"], node["spec"]["taints"].as_array());
    let test = match old {
        Some(old) => json!({ "op": "test", "path": "/spec/taints", "value": old }),
        None => {
            json!({ "op": "test", "path": "/metadata/resourceVersion", "value": metadata["resourceVersion"] })
        }
    };
    let new: Vec<_> = old.into_iter().flatten().cloned().chain([taint]).collect();
    let steps = json!([test, { "op": "add", "path": "/spec/taints", "value": new }]);
    let path = format!("/api/v1/nodes/{}", metadata["name"].as_str().unwrap_or("-"));
    match client.patch(&path, Patch::Json, &steps).await {
        Err(Error::Status { code: 409 | 422, .. }) => Ok(false),
        result => result.map(|_| true),
    }
}

/// Removes the taints and labels with these keys. Missing ones are ignored.
pub async fn remove_marks(
    client: &Client,
    node: &str,
    taints: &[String],
    labels: &[String],
) -> Result<(), Error> {
    let (path, mut attempt) = (format!("/api/v1/nodes/{node}"), 1);
    loop {
        let steps = patch(&client.get(&path).await?, taints, labels);
        if steps.is_empty() {
            return Ok(());
        }
        match client.patch(&path, Patch::Json, &json!(steps)).await {
            // 422 means that a test in the patch has failed.
            Err(Error::Status { code: 409 | 422, .. }) if attempt < ATTEMPTS => attempt += 1,
            result => return result.map(drop),
        }
    }
}

/// A JSON Patch (RFC 6902). A taint is addressed by its position, so each removal first tests that it is still the same taint.
fn patch(node: &Value, taints: &[String], labels: &[String]) -> Vec<Value> {
    let present = node["spec"]["taints"].as_array().into_iter().flatten().enumerate();
    let mut unwanted: Vec<_> = present
        .filter(|(_, taint)| taints.iter().any(|key| taint["key"] == **key))
        .map(|(position, taint)| (format!("/spec/taints/{position}"), taint))
        .collect();
    // The last goes first, because a removal moves the taints after it.
    unwanted.reverse();
    let present = node["metadata"]["labels"].as_object().into_iter().flatten();
    unwanted.extend(present.filter(|(key, _)| labels.contains(key)).map(|(key, value)| {
        (format!("/metadata/labels/{}", key.replace('~', "~0").replace('/', "~1")), value)
    }));
    let steps = |(path, value): (String, &Value)| {
        [json!({ "op": "test", "path": path, "value": value }), json!({ "op": "remove", "path": path })]
    };
    unwanted.into_iter().flat_map(steps).collect()
}
