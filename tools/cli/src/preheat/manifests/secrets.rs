//! The pull secrets of the input's pods. An object in the input comes before the cluster's, which the rollout will replace.

use std::collections::BTreeSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use d7y_kubernetes::is_node_name;
use d7y_origin::Login;
use serde_json::Value;

use super::pods::{fields, items, text};
use crate::manager::kubernetes::Proxy;
use crate::preheat::logins::Candidate;

#[derive(Default)]
pub struct PullSecrets {
    /// The namespace of each pod, if it has one, its service account, and the Secrets that it names.
    pods: BTreeSet<(Option<String>, String, Vec<String>)>,
    /// The input's Secrets and service accounts.
    objects: Vec<Value>,
}

impl PullSecrets {
    pub fn add_object(&mut self, object: &Value) {
        self.objects.extend(
            (object["kind"] == "Secret" || object["kind"] == "ServiceAccount").then(|| object.clone()),
        );
    }

    pub fn add_pod(&mut self, object: &Value, spec: &Value) {
        let account = name(&spec["serviceAccountName"]).or_else(|| name(&spec["serviceAccount"]));
        let account = account.unwrap_or_else(|| "default".to_owned());
        self.pods.insert((name(&object["metadata"]["namespace"]), account, named_by(spec)));
    }

    /// `default` is the namespace of the objects that have none.
    pub async fn read(&self, cluster: Option<&Proxy>, default: &str) -> Vec<Candidate> {
        let get = async |kind: &str, namespace: &str, wanted: &str| -> Option<Value> {
            let own = self.objects.iter().find(|it| {
                let is_here = name(&it["metadata"]["namespace"]).as_deref().unwrap_or(default) == namespace;
                it["kind"] == kind && it["metadata"]["name"] == wanted && is_here
            });
            let path = format!("/api/v1/namespaces/{namespace}/{}s/{wanted}", kind.to_lowercase());
            if own.is_some() { own.cloned() } else { cluster?.get(&path).await.ok() }
        };
        let (mut secrets, mut entries) = (BTreeSet::new(), Vec::new());
        for (namespace, account, names) in &self.pods {
            let (namespace, mut names) = (namespace.as_deref().unwrap_or(default), names.clone());
            if names.is_empty() {
                names = named_by(&get("ServiceAccount", namespace, account).await.unwrap_or_default());
            }
            secrets.extend(names.into_iter().map(|name| (namespace, name)));
        }
        for (namespace, secret) in secrets {
            let source = format!("the pull secret {namespace}/{secret}");
            match get("Secret", namespace, &secret).await {
                Some(secret) => entries.extend(fields(&logins_in(&secret)).filter_map(|(key, entry)| {
                    let login = Login::of_docker_entry(entry)?;
                    Some(Candidate { key: key.to_owned(), login, source: source.clone() })
                })),
                None => {
                    eprintln!("d7y: not using {source}, which is missing or which this command may not read")
                }
            }
        }
        entries
    }
}

/// The logins of a Secret by their keys.
fn logins_in(secret: &Value) -> Value {
    let file = |key: &str| -> Option<Value> {
        let decoded = || BASE64_STANDARD.decode(secret["data"][key].as_str()?.replace(['\r', '\n'], "")).ok();
        serde_json::from_slice(&text(&secret["stringData"][key]).map(String::into_bytes).or_else(decoded)?)
            .ok()
    };
    file(".dockerconfigjson").map(|it| it["auths"].clone()).or_else(|| file(".dockercfg")).unwrap_or_default()
}

fn named_by(object: &Value) -> Vec<String> {
    items(&object["imagePullSecrets"]).filter_map(|it| name(&it["name"])).collect()
}

/// A name that is safe in the path of a request.
fn name(value: &Value) -> Option<String> {
    text(value).filter(|name| is_node_name(name))
}
