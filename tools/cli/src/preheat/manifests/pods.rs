//! Finds the pod specs in a Kubernetes object. A custom resource can have them anywhere, so they are recognized by their fields.

use d7y_types::volume::DRIVER;
use serde_json::Value;

use super::documents::Document;
use super::kserve::RUNTIMES;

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
/// The flags with which vLLM, TGI and SGLang take a hub's repository.
const MODEL_FLAGS: [&str; 3] = ["--model", "--model-id", "--model-path"];
/// Enough for the name of an object.
const MAX_SHOWN_CHARS: usize = 253;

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

/// Such as `Deployment/web`.
pub fn name_of(Document { place, object }: &Document) -> String {
    let metadata = &object["metadata"];
    let name = if metadata["name"].is_null() { &metadata["generateName"] } else { &metadata["name"] };
    if object["kind"].is_null() {
        place.clone()
    } else {
        format!("{}/{}", shown(&object["kind"]), shown(name))
    }
}

pub fn find(object: &Value) -> Vec<Pod<'_>> {
    let (kind, mut pods) = (object["kind"].as_str().unwrap_or_default(), Vec::new());
    let is_built_in = BUILT_IN_GROUPS.contains(&group_of(object)) && WORKLOADS.contains(&kind);
    if kind == "PersistentVolume" && object["spec"]["csi"]["driver"] == DRIVER {
        return vec![Pod::Invalid(format!(
            "the driver {DRIVER} has only inline volumes; put it in the pod's spec"
        ))];
    }
    search(object, is_built_in, &mut pods);
    if is_built_in && pods.is_empty() {
        pods.push(Pod::Invalid("it has no containers".to_owned()));
    }
    match why_idle(object).filter(|_| !pods.is_empty()) {
        Some(why) => vec![Pod::Skipped(why.to_owned())],
        None => pods,
    }
}

/// The reason why a rollout starts no pod of this object.
fn why_idle(object: &Value) -> Option<&'static str> {
    let only = |annotation: &str, is_idle: fn(&str) -> bool| {
        let hooks = object["metadata"]["annotations"][annotation].as_str();
        hooks.is_some_and(|hooks| hooks.split(',').all(|hook| is_idle(hook.trim())))
    };
    if only("helm.sh/hook", |hook| hook.starts_with("test")) {
        Some("it is a Helm test, which a rollout does not run")
    } else if only("helm.sh/hook", |hook| !hook.ends_with("-install") && !hook.ends_with("-upgrade"))
        || only("argocd.argoproj.io/hook", |hook| hook.ends_with("Delete") || hook == "SyncFail")
    {
        Some("it is a hook that a rollout does not run")
    } else if object["kind"] == "ReplicaSet" && shown(&object["spec"]["replicas"]) == "0" {
        // An autoscaler or an Argo Rollout may run the pods of other kinds with 0 replicas.
        Some("it has 0 replicas")
    } else if object["kind"] == "CronJob" && is_true(&object["spec"]["suspend"]) {
        Some("it is suspended")
    } else {
        RUNTIMES
            .iter()
            .any(|kind| object["kind"] == *kind)
            .then_some("it runs only as a part of the services that use it")
    }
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
        if let Some(why) = reference(key, field).filter(|_| !is_built_in) {
            pods.push(Pod::Skipped(why));
        } else if !is_read && !FIELDS_WITHOUT_PODS.contains(&key.as_str()) {
            search(field, is_built_in, pods);
        }
    }
}

/// Describes a field outside a pod spec that names an image or a model. Only its operator knows which pods use it.
fn reference(key: &str, field: &Value) -> Option<String> {
    let parts = ["registry", "repository", "repo", "name", "reference"]
        .iter()
        .filter_map(|part| field[part].as_str());
    let name = field.as_str().map_or_else(|| Vec::from_iter(parts).join("/"), str::to_owned);
    if name.is_empty() {
        None
    } else if key == "image" || key == "imageName" || key.ends_with("Image") {
        let tag = text(&field["tag"]).map(|tag| format!(":{tag}")).unwrap_or_default();
        Some(format!(
            "the image {} is outside a pod spec; if pods run it, preheat it by name",
            shown(&(name + &tag).into())
        ))
    } else {
        let is_model =
            key == "storageUri" || (key == "uri" && !name.starts_with("http") && name.contains("://"));
        (is_model || name.starts_with("hf://")).then(|| outside_d7y(&name))
    }
}

pub fn outside_d7y(model: &str) -> String {
    let model = shown(&crate::preheat::files::shown(model).into());
    format!(
        "the pod would not get the model {model} from d7y; use a model volume, or set HF_ENDPOINT to d7y's hub endpoint"
    )
}

/// The models that a container's settings name, in a URL or in the arguments of a model server.
pub fn named_models(container: &Value) -> Vec<String> {
    let words = ["command", "args"].iter().flat_map(|list| items(&container[list])).filter_map(Value::as_str);
    let line = Vec::from_iter(words).join(" ").replace("vllm serve", "--model");
    let words = Vec::from_iter(line.split([' ', '\n', '=', '"', '\'', '\\']).filter(|word| !word.is_empty()));
    let is_repository = |word: &str| word.starts_with(char::is_alphanumeric) && word.split('/').count() == 2;
    let flagged =
        words.windows(2).filter(|it| MODEL_FLAGS.contains(&it[0]) && is_repository(it[1])).map(|it| it[1]);
    let settings = items(&container["env"]).filter_map(|it| {
        it["value"].as_str().filter(|value| it["name"] == "STORAGE_URI" || value.starts_with("hf://"))
    });
    settings
        .chain(flagged)
        .chain(words.iter().copied().filter(|it| it.starts_with("hf://")))
        .map(str::to_owned)
        .collect()
}

/// True for an object whose operator may run pods that the input does not show.
pub fn is_custom(object: &Value) -> bool {
    let group = group_of(object);
    group.contains('.') && !group.ends_with(".k8s.io")
}

fn is_without_pods(object: &Value) -> bool {
    KINDS_WITHOUT_PODS.iter().any(|kind| object["kind"] == *kind)
        || POLICY_GROUPS.iter().any(|policy| group_of(object).ends_with(policy))
}

fn group_of(object: &Value) -> &str {
    object["apiVersion"].as_str().unwrap_or_default().split_once('/').unwrap_or_default().0
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The fields of an object, without those that are null or empty.
pub fn fields(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let is_set = |it: &Value| match it {
        Value::Array(list) => !list.is_empty(),
        Value::Object(map) => !map.is_empty(),
        _ => !it.is_null() && *it != "",
    };
    object
        .as_object()
        .into_iter()
        .flatten()
        .filter(move |(_, it)| is_set(it))
        .map(|(name, it)| (name.as_str(), it))
}

/// A string, or an unquoted number or boolean as text.
pub fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

/// kubectl reads YAML 1.1, in which `True`, `yes` and `on` are true as well.
pub fn is_true(value: &Value) -> bool {
    text(value).is_some_and(|it| ["true", "yes", "y", "on"].contains(&it.to_lowercase().as_str()))
}

/// A name that is safe to print.
pub fn shown(name: &Value) -> String {
    let name = text(name).unwrap_or_else(|| "(unnamed)".to_owned());
    name.chars().take(MAX_SHOWN_CHARS).map(|it| if it.is_control() { '?' } else { it }).collect()
}
