//! Rewrites KServe's services into the pod specs that its controller makes of them, as far as the input shows those.

use serde_json::{Value, json};

use super::documents::Document;
use super::pods::items;

pub const RUNTIMES: [&str; 2] = ["ServingRuntime", "ClusterServingRuntime"];

pub fn expand(documents: &mut [Document]) {
    let of_kind = |kinds: &[&str]| {
        let objects = documents.iter().map(|it| &it.object);
        Vec::from_iter(objects.filter(|it| kinds.iter().any(|kind| it["kind"] == *kind)).cloned())
    };
    let (runtimes, all_use_d7y) =
        (of_kind(&RUNTIMES), of_kind(&["ClusterStorageContainer"]).iter().any(uses_d7y));
    for Document { object, .. } in documents {
        let has_hub = all_use_d7y || uses_d7y(object);
        if object["kind"] == "LLMInferenceService" && object["spec"]["template"].is_object() {
            if add_model(&object["spec"]["model"]["uri"].clone(), &mut object["spec"]["template"], has_hub) {
                object["spec"]["model"]["uri"].take();
            }
        } else if object["kind"] == "InferenceService" {
            for part in ["predictor", "transformer", "explainer"] {
                if object["spec"][part].is_object() {
                    add_listed_models(&mut object["spec"][part], has_hub);
                }
            }
            if object["spec"]["predictor"].is_object() {
                expand_predictor(&mut object["spec"]["predictor"], &runtimes, has_hub);
            }
        }
    }
}

/// The models that the pod would not get from d7y stay in the list, in the form that is reported as skipped.
fn add_listed_models(pod: &mut Value, has_hub: bool) {
    let mut uris = Vec::from_iter(items(&pod["storageUris"]).map(|it| it["uri"].clone()));
    uris.retain(|uri| !add_model(uri, pod, has_hub));
    pod["storageUris"] = uris.into_iter().map(|uri| json!({ "storageUri": uri })).collect();
}

/// The predictor has a pod's fields. Its container is `model`, or has the name of a framework.
fn expand_predictor(pod: &mut Value, runtimes: &[Value], has_hub: bool) {
    let is_model =
        |(_, it): &(&String, &Value)| it["storageUri"].is_string() || it["modelFormat"].is_object();
    let Some(key) = pod.as_object().and_then(|it| Some(it.iter().find(is_model)?.0.clone())) else { return };
    let mut container = pod[&key].take();
    let format = container["modelFormat"]["name"].as_str().unwrap_or(&key).to_owned();
    let is_chosen = |runtime: &&Value| match container["runtime"].as_str() {
        Some(name) => runtime["metadata"]["name"] == name,
        None => items(&runtime["spec"]["supportedModelFormats"]).any(|it| it["name"] == *format),
    };
    // KServe chooses one of these by rules of its own, so the images of all are preheated.
    let chosen = Vec::from_iter(runtimes.iter().filter(is_chosen).map(|runtime| &runtime["spec"]));
    for part in chosen
        .iter()
        .flat_map(|it| items(&it["containers"]).skip(usize::from(container["image"].is_string())))
    {
        push(&mut pod["containers"], json!({ "name": part["name"], "image": part["image"] }));
    }
    let runtime = if let [only] = chosen[..] { only } else { &Value::Null };
    let inherit = |own: &mut Value, from: &Value, fields: &[&str]| {
        fields.iter().for_each(|field| {
            own[field] = if own[field].is_null() { from[field].clone() } else { own[field].take() }
        })
    };
    inherit(pod, runtime, &["nodeSelector", "affinity", "tolerations"]);
    inherit(&mut container, &runtime["containers"][0], &["image", "resources"]);
    container["name"] = key.into();
    if !add_model(&container["storageUri"], pod, has_hub) {
        pod["storageUri"] = container["storageUri"].take();
    }
    push(&mut pod["containers"], container);
}

/// Returns false if the pod would not get the model from d7y. The kubelet pulls an `oci://` or `oci+native://` model as an image.
fn add_model(uri: &Value, pod: &mut Value, has_hub: bool) -> bool {
    match uri.as_str().and_then(|uri| uri.split_once("://")) {
        Some(("oci" | "oci+native", image)) => {
            push(&mut pod["containers"], json!({ "name": "modelcar", "image": image }))
        }
        Some(("hf", name)) if has_hub => {
            let attributes = json!({ "source": format!("hf://{}", name.replacen(':', "@", 1)) });
            let csi = json!({ "driver": d7y_types::volume::DRIVER, "volumeAttributes": attributes });
            push(&mut pod["volumes"], json!({ "name": "model", "csi": csi }));
        }
        _ => return false,
    }
    true
}

/// True if `HF_ENDPOINT` is set to the chart's Service for the hub endpoint, or to its port on the node.
fn uses_d7y(value: &Value) -> bool {
    let is_peer = |url: &str| url.contains("//d7y-peer") || url.trim_end_matches('/').ends_with(":4006");
    (value["name"] == "HF_ENDPOINT" && value["value"].as_str().is_some_and(is_peer))
        || items(value).chain(value.as_object().into_iter().flat_map(|it| it.values())).any(uses_d7y)
}

fn push(list: &mut Value, item: Value) {
    *list = items(list).cloned().chain([item]).collect();
}
