//! Asks Kubernetes which Node a service account token belongs to, and which Nodes exist (`docs/adr/0042`).

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use d7y_kubernetes::{Client, SERVICE_ACCOUNT, is_node_name};
use d7y_manager_core::Labels;
use serde_json::{Value, json};

/// The audience of a node's token. The API server does not accept such a token as a login.
const AUDIENCE: &str = "d7y";
/// Shorter than the 10 s that an applicant waits. A review also occupies one of the turns that renewals need.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(8);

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
    /// `account` is `NAMESPACE/NAME`. Returns `None` if it is empty.
    pub fn open(account: &str) -> Result<Option<Self>, d7y_kubernetes::Error> {
        if account.is_empty() {
            return Ok(None);
        }
        let client = client()?;
        Ok(Some(Self { client, user: format!("system:serviceaccount:{}", account.replace('/', ":")) }))
    }

    /// Checks that the token was issued to a pod of the service account on the Node `name`, and that this Node still exists.
    pub async fn review(&self, token: &str, name: &str) -> Result<(), ReviewError> {
        let reviewed = tokio::time::timeout(REVIEW_TIMEOUT, self.ask(token, name)).await;
        reviewed.unwrap_or(Err(ReviewError::Timeout))
    }

    pub async fn node_names(&self) -> Result<HashSet<String>, d7y_kubernetes::Error> {
        let nodes = self.client.list_metadata("/api/v1/nodes", "").await?;
        Ok(nodes.iter().filter_map(|node| node["metadata"]["name"].as_str()).map(str::to_owned).collect())
    }

    /// By the Node's name.
    pub async fn node_labels(&self) -> Result<HashMap<String, Labels>, d7y_kubernetes::Error> {
        let labelled = |mut node: Value| {
            let labels = serde_json::from_value(node["metadata"]["labels"].take()).unwrap_or_default();
            Some((node["metadata"]["name"].as_str()?.to_owned(), labels))
        };
        Ok(self.client.list_metadata("/api/v1/nodes", "").await?.into_iter().filter_map(labelled).collect())
    }

    async fn ask(&self, token: &str, name: &str) -> Result<(), ReviewError> {
        let review = json!({ "spec": { "token": token, "audiences": [AUDIENCE] } });
        let review = self.client.create("/apis/authentication.k8s.io/v1/tokenreviews", &review).await?;
        let review = review.unwrap_or_default();
        let status = &review["status"];
        if status["authenticated"] != true || status["audiences"] != json!([AUDIENCE]) {
            return Err(ReviewError::Rejected);
        }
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

fn claim<'a>(status: &'a Value, name: &str) -> &'a Value {
    &status["user"]["extra"][format!("authentication.kubernetes.io/{name}")][0]
}
