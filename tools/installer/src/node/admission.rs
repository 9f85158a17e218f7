//! Finds the pods that a restart of the kubelet would end.
//!
//! A kubelet that starts admits its pods again, and kills those whose node selector or required node affinity does not match the Node's
//! present labels.

use anyhow::Result;
use serde_json::Value;

use super::status::Status;

/// A message names at most this many pods.
const MAX_NAMED: usize = 5;

/// Returns a sentence that names them, or `None` if there are none.
pub async fn obstacle(status: &Status<'_>, node: &Value) -> Result<Option<String>> {
    let pods = status.pods().await?;
    let ended = items(&pods["items"]).filter(|pod| would_end(pod, node)).map(|pod| &pod["metadata"]);
    let ended: Vec<_> = ended
        .take(MAX_NAMED)
        .map(|pod| format!("{}/{}", text(&pod["namespace"]), text(&pod["name"])))
        .collect();
    Ok((!ended.is_empty()).then(|| {
        format!(
            "A restart of the kubelet would end pods that select labels which this Node no longer has: {}. Restore the labels, or delete the pods.",
            ended.join(", ")
        )
    }))
}

fn would_end(pod: &Value, node: &Value) -> bool {
    let (spec, labels) = (&pod["spec"], &node["metadata"]["labels"]);
    let has_ended = ["Succeeded", "Failed"].contains(&text(&pod["status"]["phase"]))
        || !pod["metadata"]["deletionTimestamp"].is_null();
    let is_selected =
        spec["nodeSelector"].as_object().into_iter().flatten().all(|(key, value)| labels[key] == *value);
    let required = &spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let fits = |term: &Value| {
        items(&term["matchExpressions"]).all(|rule| holds(rule, &labels[text(&rule["key"])]))
            && items(&term["matchFields"]).all(|rule| holds(rule, &node["metadata"]["name"]))
    };
    let is_admitted = is_selected && (required.is_null() || items(&required["nodeSelectorTerms"]).any(fits));
    !has_ended && !is_admitted
}

/// `value` is null if the Node lacks the label.
fn holds(rule: &Value, value: &Value) -> bool {
    let is_listed = items(&rule["values"]).any(|listed| listed == value);
    let number = |value: &Value| text(value).parse::<i64>().ok();
    let numbers = number(value).zip(number(&rule["values"][0]));
    match text(&rule["operator"]) {
        "In" => is_listed,
        "NotIn" => !is_listed,
        "Exists" => !value.is_null(),
        "DoesNotExist" => value.is_null(),
        "Gt" => numbers.is_some_and(|(value, bound)| value > bound),
        "Lt" => numbers.is_some_and(|(value, bound)| value < bound),
        _ => false,
    }
}

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_running_pod_ends_if_the_labels_no_longer_match() {
        let node = json!({ "metadata": { "name": "n1", "labels": { "pool": "a", "gpus": "4" } } });
        let rule = |key: &str, operator: &str, value: &str| {
            let kind = if key == "metadata.name" { "matchFields" } else { "matchExpressions" };
            json!({ kind: [{ "key": key, "operator": operator, "values": [value] }] })
        };
        let any_of = |terms: &[Value]| {
            let required = json!({ "nodeSelectorTerms": terms });
            json!({ "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": required } } })
        };
        for (spec, expected) in [
            (json!({}), false),
            (json!({ "nodeSelector": { "pool": "a" } }), false),
            (json!({ "nodeSelector": { "pool": "a", "gone": "" } }), true),
            (any_of(&[rule("pool", "In", "b")]), true),
            (any_of(&[rule("pool", "In", "b"), rule("gone", "NotIn", "b")]), false),
            (any_of(&[rule("gone", "Exists", ""), rule("pool", "DoesNotExist", "")]), true),
            (any_of(&[rule("gpus", "Gt", "3")]), false),
            (any_of(&[rule("gpus", "Lt", "4")]), true),
            (any_of(&[rule("metadata.name", "In", "n1")]), false),
        ] {
            assert_eq!(would_end(&json!({ "spec": spec }), &node), expected, "{spec}");
            assert!(!would_end(&json!({ "spec": spec, "status": { "phase": "Succeeded" } }), &node));
        }
    }
}
