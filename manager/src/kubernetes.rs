//! Asks Kubernetes whom a service account token belongs to, and which Nodes and classes exist (`docs/adr/0042`).

use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use d7y_kubernetes::{Client, PREHEAT_ACCOUNT, SERVICE_ACCOUNT, is_node_name};
use serde_json::{Value, json};

use crate::config::Config;

/// The audience of a node's token. The API server does not accept such a token as a login.
const AUDIENCE: &str = "d7y";
/// Shorter than the 10 s that an applicant waits. A review also occupies one of the turns that renewals need.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(8);
/// Shorter than the 5 s that `d7y preheat` waits for its settings.
const CLASSES_TIMEOUT: Duration = Duration::from_secs(3);
/// A caller chooses a token's lifetime. A long one would outlast the caller's RoleBinding.
const MAX_PREHEAT_TOKEN_SECONDS: u64 = 3600;

/// The Kubernetes cluster in which this manager runs.
#[derive(Debug)]
pub(crate) struct Kubernetes {
    client: Client,
    /// The user name of the service account whose pods may join.
    user: String,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReviewError {
    #[error(transparent)]
    Api(#[from] d7y_kubernetes::Error),
    #[error("the Kubernetes API did not review the token in time")]
    Timeout,
    #[error("Kubernetes rejects the token; it must be unexpired and have the audience {AUDIENCE}")]
    Rejected,
    #[error("the token does not belong to the service account in hosts.kubernetesServiceAccount")]
    Account,
    #[error("the token is not bound to a pod on the Node {0}; this needs Kubernetes 1.30 or newer")]
    OtherNode(String),
    #[error("the Node {0} was deleted after the token was issued")]
    Deleted(String),
}

impl Kubernetes {
    /// Returns `None` without `hosts.kubernetesServiceAccount`.
    pub fn open(config: &Config) -> Result<Option<Self>, d7y_kubernetes::Error> {
        let account = &config.hosts.kubernetes_service_account;
        if account.is_empty() {
            return Ok(None);
        }
        let user = format!("system:serviceaccount:{}", account.replace('/', ":"));
        Ok(Some(Self { client: client()?, user }))
    }

    /// Checks that the token was issued to a pod of the service account on the Node `name`, and that this Node still exists.
    pub async fn review(&self, token: &str, name: &str) -> Result<(), ReviewError> {
        let reviewed = tokio::time::timeout(REVIEW_TIMEOUT, self.ask(token, name)).await;
        reviewed.unwrap_or(Err(ReviewError::Timeout))
    }

    /// Records a warning on the pod, or else on the manager's Deployment. A failure is only logged.
    pub async fn warn(&self, pod: Option<&Value>, reason: &str, message: &str) {
        let namespace = self.user.split(':').nth(2);
        let own = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "namespace": namespace, "name": "d7y-manager" });
        if let Err(error) =
            self.client.record_event(pod.unwrap_or(&own), "", ("Warning", reason), message).await
        {
            tracing::warn!("failed to record a Kubernetes Event: {error}");
        }
    }

    pub async fn node_names(&self) -> Result<HashSet<String>, d7y_kubernetes::Error> {
        let nodes = self.client.list_metadata("/api/v1/nodes", "").await?;
        Ok(nodes.iter().filter_map(|node| node["metadata"]["name"].as_str()).map(str::to_owned).collect())
    }

    /// The part of each Node that `read` keeps.
    pub async fn nodes<T>(&self, read: impl Fn(Value) -> T) -> Result<Vec<T>, d7y_kubernetes::Error> {
        self.client.list_with("/api/v1/nodes", read).await
    }

    /// The parts of each RuntimeClass that decide where a pod runs.
    pub async fn runtime_classes(&self) -> Option<Vec<Value>> {
        let read = |it: &Value| json!({ "metadata": { "name": it["metadata"]["name"] }, "scheduling": it["scheduling"], "overhead": it["overhead"] });
        Some(self.classes("/apis/node.k8s.io/v1/runtimeclasses").await?.iter().map(read).collect())
    }

    /// The extended resources that DeviceClasses provide. Each class also has an implicit one.
    pub async fn device_class_resources(&self) -> Option<Vec<String>> {
        let mut names = Vec::new();
        for class in self.classes("/apis/resource.k8s.io/v1/deviceclasses").await? {
            names.extend(class["spec"]["extendedResourceName"].as_str().map(str::to_owned));
            names.extend(
                class["metadata"]["name"]
                    .as_str()
                    .map(|it| format!("deviceclass.resource.kubernetes.io/{it}")),
            );
        }
        Some(names)
    }

    /// True for a short-lived token of the service account for preheats. Kubernetes' RBAC decides who can get one.
    pub async fn may_preheat(&self, token: &str) -> Result<bool, ReviewError> {
        if lifetime(token).is_none_or(|seconds| seconds > MAX_PREHEAT_TOKEN_SECONDS) {
            return Ok(false);
        }
        let status = tokio::time::timeout(REVIEW_TIMEOUT, self.status_of(token, PREHEAT_ACCOUNT)).await;
        let (namespace, _) = self.user.rsplit_once(':').unwrap_or_default();
        match status.unwrap_or(Err(ReviewError::Timeout)) {
            Err(ReviewError::Rejected) => Ok(false),
            status => Ok(status?["user"]["username"] == format!("{namespace}:{PREHEAT_ACCOUNT}")),
        }
    }

    /// Returns None if the list is unavailable. A Kubernetes release without the API has no such objects.
    async fn classes(&self, collection: &str) -> Option<Vec<Value>> {
        match tokio::time::timeout(CLASSES_TIMEOUT, self.client.list(collection, "")).await {
            Ok(Ok(classes)) => Some(classes),
            Ok(Err(d7y_kubernetes::Error::Status { code: 404, .. })) => Some(Vec::new()),
            failed => {
                tracing::warn!(
                    collection,
                    ?failed,
                    "failed to list Kubernetes classes; gates of pods that may use them require all nodes"
                );
                None
            }
        }
    }

    async fn status_of(&self, token: &str, audience: &str) -> Result<Value, ReviewError> {
        let review = json!({ "spec": { "token": token, "audiences": [audience] } });
        let review = self.client.create("/apis/authentication.k8s.io/v1/tokenreviews", &review).await?;
        let status = review.unwrap_or_default()["status"].take();
        if status["authenticated"] != true || status["audiences"] != json!([audience]) {
            return Err(ReviewError::Rejected);
        }
        Ok(status)
    }

    async fn ask(&self, token: &str, name: &str) -> Result<(), ReviewError> {
        let status = &self.status_of(token, AUDIENCE).await?;
        if status["user"]["username"] != self.user.as_str() {
            return Err(ReviewError::Account);
        }
        if *claim(status, "node-name") != name || !is_node_name(name) {
            return Err(ReviewError::OtherNode(name.to_owned()));
        }
        // A token stays valid as long as its pod's object exists, which can be a minute longer than its Node's.
        match self.client.find(&format!("/api/v1/nodes/{name}")).await? {
            Some(node) if node["metadata"]["uid"] == *claim(status, "node-uid") => Ok(()),
            _ => Err(ReviewError::Deleted(name.to_owned())),
        }
    }
}

/// A client for the feature that the configuration key turns on.
pub(crate) fn client_for(key: &str, is_on: bool) -> anyhow::Result<Option<Client>> {
    is_on.then(client).transpose().with_context(|| format!("{key} needs the Kubernetes API"))
}

/// The API server of the pod in which this manager runs.
fn client() -> Result<Client, d7y_kubernetes::Error> {
    Client::from_environment(Path::new(SERVICE_ACCOUNT))
}

/// The seconds for which a token says that it is valid. Only a review shows that the token is genuine.
fn lifetime(token: &str) -> Option<u64> {
    let claims = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: Value = serde_json::from_slice(&claims).ok()?;
    claims["exp"].as_u64()?.checked_sub(claims["iat"].as_u64()?)
}

fn claim<'a>(status: &'a Value, name: &str) -> &'a Value {
    &status["user"]["extra"][format!("authentication.kubernetes.io/{name}")][0]
}
