//! The objects of the Helm release through which its Jobs and agents talk to each other.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use d7y_identity::PublicKey;
use d7y_kubernetes::{Client, Error, Patch, SERVICE_ACCOUNT};
use serde_json::{Value, json};

/// The reason in the agent's condition on a node from which d7y could not be removed.
pub const UNINSTALL_FAILED: &str = "UninstallFailed";
/// The ConfigMap with the cluster's public keys and the request to uninstall.
const CONFIG_MAP: &str = "d7y-cluster";
const MANAGER_SERVICE: &str = "d7y-manager";
const GOSSIP_SERVICE: &str = "d7y-gossip";
/// The pause between two watches, so that a failing one is not repeated at full speed.
const WATCH_PAUSE: Duration = Duration::from_secs(1);

#[derive(clap::Args, Debug)]
#[group(id = "release")]
pub struct Args {
    /// Namespace of the Helm release
    #[arg(long, value_name = "NAME", env = "POD_NAMESPACE")]
    namespace: String,
    /// Directory with `token` and `ca.crt` for the API server at KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT
    #[arg(long, value_name = "PATH", default_value = SERVICE_ACCOUNT)]
    service_account: PathBuf,
}

/// The release's namespace, and a client for it.
pub struct Release {
    client: Client,
    namespace: String,
}

impl Args {
    pub fn open(&self) -> Result<Release> {
        let client = Client::from_environment(&self.service_account)?.retrying();
        Ok(Release { client, namespace: self.namespace.clone() })
    }
}

impl Release {
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The path of a collection of the core API, such as `secrets`.
    pub fn collection(&self, resource: &str) -> String {
        format!("/api/v1/namespaces/{}/{resource}", self.namespace)
    }

    pub fn leases(&self) -> String {
        format!("/apis/coordination.k8s.io/v1/namespaces/{}/leases", self.namespace)
    }

    /// The manager's gRPC address. It is the Service's IP address, because hosts cannot resolve the names of Services.
    pub async fn manager(&self) -> Result<String> {
        self.service_address(MANAGER_SERVICE, crate::cluster::MANAGER_PORT).await
    }

    /// An address that leads to a random member of a cluster that uses gossip.
    pub async fn gossip(&self) -> Result<String> {
        self.service_address(GOSSIP_SERVICE, d7y_peer::GossipConfig::PORT).await
    }

    async fn service_address(&self, name: &str, port: u16) -> Result<String> {
        let service = self.client.get(&format!("{}/{name}", self.collection("services"))).await?;
        let ip = service["spec"]["clusterIP"].as_str().and_then(|ip| ip.parse().ok());
        let ip = ip.with_context(|| format!("the Service {name} has no cluster IP"))?;
        Ok(std::net::SocketAddr::new(ip, port).to_string())
    }

    /// Publishes the keys by which nodes recognise the manager, and withdraws an earlier release's request to uninstall.
    pub async fn publish(&self, authorities: &[PublicKey], pem: &str) -> Result<()> {
        let authorities: Vec<_> = authorities.iter().map(PublicKey::to_string).collect();
        self.set(json!({ "authorities": authorities.join("\n"), "ca.crt": pem, "uninstall": "false" })).await
    }

    pub async fn authorities(&self) -> Result<Vec<PublicKey>> {
        let object = self.client.find(&self.config_map()).await?.with_context(|| {
            format!("the ConfigMap {CONFIG_MAP} is missing; the chart's Job d7y-init writes it, so Helm must run hooks")
        })?;
        let keys = object["data"]["authorities"].as_str();
        keys.and_then(|keys| {
            keys.lines().map(|key| key.parse::<PublicKey>().ok()).collect::<Option<Vec<_>>>()
        })
        .with_context(|| format!("the ConfigMap {CONFIG_MAP} is damaged; helm upgrade writes it again"))
    }

    pub async fn request_uninstall(&self) -> Result<()> {
        self.set(json!({ "uninstall": "true" })).await
    }

    pub async fn is_uninstalling(&self) -> Result<bool> {
        Ok(self.client.find(&self.config_map()).await?.as_ref().is_some_and(requests_uninstall))
    }

    pub async fn wait_for_uninstall(&self) {
        self.wait_until(requests_uninstall).await;
    }

    /// Waits until an installation or upgrade has withdrawn the request to uninstall.
    pub async fn wait_for_withdrawal(&self) {
        self.wait_until(|config_map| config_map.is_object() && !requests_uninstall(config_map)).await;
    }

    async fn wait_until(&self, test: fn(&Value) -> bool) {
        let collection = self.collection("configmaps");
        loop {
            match self.client.check_or_wait(&collection, CONFIG_MAP, test).await {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => eprintln!("d7y: cannot watch the ConfigMap {CONFIG_MAP}: {error}"),
            }
            tokio::time::sleep(WATCH_PAUSE).await;
        }
    }

    /// Merges `data` into the ConfigMap, and creates it if it is missing.
    async fn set(&self, data: Value) -> Result<()> {
        let object = json!({ "metadata": metadata(CONFIG_MAP), "data": data });
        match self.client.patch(&self.config_map(), Patch::Strategic, &object).await {
            Err(Error::Status { code: 404, .. }) => {
                let created = self.client.create(&self.collection("configmaps"), &object).await?;
                if created.is_none() {
                    self.client.patch(&self.config_map(), Patch::Strategic, &object).await?;
                }
            }
            patched => drop(patched?),
        }
        Ok(())
    }

    fn config_map(&self) -> String {
        format!("{}/{CONFIG_MAP}", self.collection("configmaps"))
    }
}

/// The metadata of an object that d7y creates itself.
pub fn metadata(name: &str) -> Value {
    json!({ "name": name, "labels": { "app.kubernetes.io/name": "d7y" } })
}

fn requests_uninstall(config_map: &Value) -> bool {
    config_map["data"]["uninstall"] == "true"
}
