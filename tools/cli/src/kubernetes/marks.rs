//! Removes taints and labels from a Node.

use d7y_kubernetes::{Client, Error, Patch};
use serde_json::{Value, json};

/// Each attempt after the first means that another client changed the Node's taints at that very moment.
const ATTEMPTS: usize = 20;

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
