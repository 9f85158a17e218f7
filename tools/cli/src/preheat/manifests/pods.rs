//! Finds the pod specs in a Kubernetes object. A custom resource can have them anywhere, so they are recognized by their fields.

use d7y_types::volume::DRIVER;
use serde_json::Value;

pub const CONTAINER_LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];
/// The API groups and kinds of the built-in objects that run pods.
const BUILT_IN_GROUPS: [&str; 3] = ["", "apps", "batch"];
const WORKLOADS: [&str; 8] = [
    "Pod",
    "Deployment",
    "StatefulSet",
    "DaemonSet",
    "ReplicaSet",
    "ReplicationController",
    "Job",
    "CronJob",
];
/// These hold data, schemas, or patterns that only look like pods.
const KINDS_WITHOUT_PODS: [&str; 3] = ["ConfigMap", "Secret", "CustomResourceDefinition"];
const POLICY_GROUPS: [&str; 2] = ["kyverno.io", "gatekeeper.sh"];
const FIELDS_WITHOUT_PODS: [&str; 5] = ["metadata", "status", "selector", "nodeSelector", "matchLabels"];
/// Enough for the name of an object.
const MAX_SHOWN_CHARS: usize = 253;

pub struct Use<'a> {
    /// Such as `Deployment/web`.
    pub used_by: String,
    pub pod: Pod<'a>,
}

pub enum Pod<'a> {
    Spec {
        spec: &'a Value,
        is_built_in: bool,
    },
    /// The reason why something is not preheated, although that need not leave the rollout cold.
    Skipped(String),
    /// The reason why the object's pods cannot be preheated.
    Invalid(String),
}

/// `place` names an object that has no kind.
pub fn find<'a>(document: &'a Value, place: &str) -> Vec<Use<'a>> {
    let mut uses = Vec::new();
    add_object(document, ("", ""), place, &mut uses);
    uses
}

/// The items of a typed list, such as a `DeploymentList`, have the API version and the kind in `implied`.
fn add_object<'a>(object: &'a Value, implied: (&str, &str), place: &str, uses: &mut Vec<Use<'a>>) {
    let version = object["apiVersion"].as_str().unwrap_or(implied.0);
    let kind = object["kind"].as_str().unwrap_or(implied.1);
    let list = if kind.ends_with("List") { &object["items"] } else { object };
    if list.is_array() {
        let implied = (version, kind.trim_end_matches("List"));
        return items(list).for_each(|item| add_object(item, implied, place, uses));
    }
    let (group, metadata) = (group_of(version), &object["metadata"]);
    let name = if metadata["name"].is_null() { &metadata["generateName"] } else { &metadata["name"] };
    let used_by = match kind {
        "" => place.to_owned(),
        _ => format!("{}/{}", shown(&kind.into()), shown(name)),
    };
    let is_built_in = BUILT_IN_GROUPS.contains(&group) && WORKLOADS.contains(&kind);
    let mut pods = Vec::new();
    if is_test_hook(metadata) && is_built_in {
        pods.push(Pod::Skipped("it is a Helm test, which a rollout does not run".to_owned()));
    } else if kind == "PersistentVolume" && object["spec"]["csi"]["driver"] == DRIVER {
        pods.push(Pod::Invalid(format!(
            "the driver {DRIVER} has only inline volumes; put it in the pod's spec"
        )));
    } else if !is_test_hook(metadata) {
        search(object, is_built_in, &mut pods);
        if is_built_in && pods.is_empty() {
            pods.push(Pod::Invalid("it has no containers".to_owned()));
        }
    }
    uses.extend(pods.into_iter().map(|pod| Use { used_by: used_by.clone(), pod }));
}

/// The parser has limited the depth.
fn search<'a>(value: &'a Value, is_built_in: bool, pods: &mut Vec<Pod<'a>>) {
    items(value).for_each(|item| search(item, is_built_in, pods));
    let Some(fields) = value.as_object().filter(|_| !is_without_pods(value)) else { return };
    let has_containers = CONTAINER_LISTS.iter().any(|list| items(&value[list]).any(Value::is_object));
    // A KServe predictor has a pod's other fields, and gets its container from a runtime.
    let has_volume =
        items(&value["volumes"]).any(|it| it["csi"]["driver"] == DRIVER || it["image"].is_object());
    let is_pod = has_containers || has_volume;
    if is_pod {
        pods.push(Pod::Spec { spec: value, is_built_in });
    }
    for (key, field) in fields {
        let is_read = is_pod && (key == "volumes" || CONTAINER_LISTS.contains(&key.as_str()));
        if key == "image" && field.is_string() && !is_built_in {
            pods.push(Pod::Skipped(format!(
                "the image {} is outside a pod spec; if pods run it, preheat it by name",
                shown(field)
            )));
        } else if !is_read && !FIELDS_WITHOUT_PODS.contains(&key.as_str()) {
            search(field, is_built_in, pods);
        }
    }
}

fn is_without_pods(object: &Value) -> bool {
    let group = group_of(object["apiVersion"].as_str().unwrap_or_default());
    KINDS_WITHOUT_PODS.iter().any(|kind| object["kind"] == *kind)
        || POLICY_GROUPS.iter().any(|policy| group.ends_with(policy))
}

fn group_of(api_version: &str) -> &str {
    api_version.split_once('/').unwrap_or_default().0
}

/// False for a hook that also runs at another time, such as `post-install,test`.
fn is_test_hook(metadata: &Value) -> bool {
    let hooks = metadata["annotations"]["helm.sh/hook"].as_str();
    hooks.is_some_and(|hooks| hooks.split(',').all(|hook| hook.trim().starts_with("test")))
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// A string, or an unquoted number or boolean as text.
pub fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

/// A name that is safe to print.
pub fn shown(name: &Value) -> String {
    let name = text(name).unwrap_or_else(|| "(unnamed)".to_owned());
    name.chars().take(MAX_SHOWN_CHARS).map(|it| if it.is_control() { '?' } else { it }).collect()
}
