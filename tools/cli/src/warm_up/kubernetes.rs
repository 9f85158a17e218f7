//! Taints and labels are taken off this Node through the Kubernetes API, as the pod's service account.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use d7y_kubernetes::marks::remove_marks;
use d7y_kubernetes::{Client, SERVICE_ACCOUNT, is_node_name};

#[derive(clap::Args, Debug)]
pub struct Marks {
    /// After the warm-up, remove the taints with this key from this Node
    #[arg(long, value_name = "KEY")]
    untaint: Vec<String>,
    /// After the warm-up, remove this label from this Node
    #[arg(long, value_name = "KEY")]
    unlabel: Vec<String>,
    /// The Node's name
    #[arg(long, value_name = "NAME", env = "NODE_NAME")]
    node: Option<String>,
    /// Directory with `token` and `ca.crt` for the API server at KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT
    #[arg(long, value_name = "PATH", default_value = SERVICE_ACCOUNT)]
    service_account: PathBuf,
}

impl Marks {
    /// The Node's name, and a client for it. None when nothing is to be removed.
    pub fn node(&self) -> Result<Option<(&str, Client)>> {
        if self.untaint.is_empty() && self.unlabel.is_empty() {
            return Ok(None);
        }
        let name = self
            .node
            .as_deref()
            .context("pass the Node's name with --node, or set NODE_NAME from spec.nodeName")?;
        ensure!(is_node_name(name), "{name:?} is not the name of a Node");
        Ok(Some((name, Client::from_environment(&self.service_account)?.retrying())))
    }

    /// Marks that are not there are no fault.
    pub async fn remove(&self, client: &Client, node: &str) -> Result<()> {
        let removed = remove_marks(client, node, &self.untaint, &self.unlabel).await;
        removed.with_context(|| format!("failed to remove the taints and labels of the Node {node}"))?;
        eprintln!("d7y: removed the warm-up taints and labels from the Node {node}");
        Ok(())
    }
}
