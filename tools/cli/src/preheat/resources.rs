//! [`Resources`] decides which extended resources, such as `nvidia.com/gpu`, may exclude Nodes.
//!
//! A DeviceClass or a scheduler extender can provide a resource on Nodes that do not list it. Such a request says nothing about a Node.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::args::Args;
use super::job::items;
use crate::manager::Api;

pub struct Resources {
    /// Those of which some Node lists an amount.
    listed: Vec<String>,
    /// Those that DeviceClasses provide. Null if the manager cannot list them.
    of_classes: Value,
}

impl Resources {
    /// Asks the manager about the resources that these pods request.
    pub async fn ask(api: &Api, args: &Args, settings: &Value, pods: &[&Value]) -> Result<Self> {
        let mut listed = Vec::from_iter(BTreeSet::from_iter(pods.iter().copied().flat_map(extended)));
        if !listed.is_empty() {
            let pod = |name: &String| json!({ "pod": { "tolerations": [{ "operator": "Exists" }], "requests": { (name.as_str()): 1 } } });
            let request =
                json!({ "clusters": args.cluster, "workloads": Vec::from_iter(listed.iter().map(pod)) });
            let answer =
                api.post("/api/v1/preheat-nodes", &request).await.context("cannot list the nodes")?;
            let mut nodes = items(&answer).iter();
            listed.retain(|_| nodes.next().is_some_and(|nodes| !items(nodes).is_empty()));
        }
        Ok(Self { listed, of_classes: settings["device_class_resources"].clone() })
    }

    /// Removes the requests that say nothing about a Node, and returns their names.
    pub fn take_unknown(&self, pod: &mut Value) -> Vec<String> {
        let is_dynamic =
            |name: &str| self.of_classes.is_null() || items(&self.of_classes).iter().any(|it| *it == name);
        let mut names = extended(pod);
        // The user has said that a pool may be scaled to zero, and no Node has any of the pod's devices.
        let is_empty_pool = pod["allow_no_nodes"] == true
            && !names.iter().any(|it| is_dynamic(it) || self.listed.contains(it));
        names.retain(|it| is_dynamic(it) || !(self.listed.contains(it) || is_empty_pool));
        if let Some(requests) = pod["requests"].as_object_mut() {
            requests.retain(|name, _| !names.contains(name));
        }
        names
    }
}

fn extended(pod: &Value) -> Vec<String> {
    let requests = pod["requests"].as_object().into_iter().flatten();
    requests.filter(|(name, amount)| name.contains('/') && **amount != 0).map(|it| it.0.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_exclude_nodes_only_if_nothing_else_provides_them() {
        for (requested, of_classes, allows_no_nodes, expected) in [
            ("listed", json!([]), false, ""),
            ("listed", json!(["a.io/listed"]), false, "listed"),
            ("listed", Value::Null, true, "listed"),
            ("other", json!([]), false, "other"),
            ("other", json!([]), true, ""),
            ("other", json!(["a.io/other"]), true, "other"),
            ("listed other", json!([]), true, "other"),
            ("dynamic other", json!(["a.io/dynamic"]), true, "dynamic other"),
        ] {
            let name = |it: &str| format!("a.io/{it}");
            let requests = requested.split(' ').map(|it| (name(it), 1000)).chain([(name("none"), 0)]);
            let mut pod =
                json!({ "requests": Value::from_iter(requests), "allow_no_nodes": allows_no_nodes });
            let resources = Resources { listed: vec![name("listed")], of_classes };
            let unknown = resources.take_unknown(&mut pod);
            assert_eq!(unknown.join(" ").replace("a.io/", ""), expected, "{requested} {allows_no_nodes}");
            assert!(
                requested.split(' ').all(|it| pod["requests"][name(it)].is_null() == expected.contains(it))
            );
        }
    }
}
