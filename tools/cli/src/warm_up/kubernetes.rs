//! Taints and labels are taken off this Node through the Kubernetes API, as the pod's service account.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use d7y_chassis::Backoff;
use d7y_identity::{Component, connect_to_web};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::http::{self, Answer, Request};

/// About a minute; after that the kubelet starts the container again.
const ATTEMPTS: usize = 20;

#[derive(clap::Args, Debug)]
pub struct Marks {
    /// Afterwards remove the taints with this key from this Node
    #[arg(long, value_name = "KEY")]
    untaint: Vec<String>,
    /// Afterwards remove this label from this Node
    #[arg(long, value_name = "KEY")]
    unlabel: Vec<String>,
    /// The Node's name
    #[arg(long, value_name = "NAME", env = "NODE_NAME")]
    node: Option<String>,
    /// Directory with `token` and `ca.crt`; KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT say where the API is
    #[arg(long, value_name = "PATH", default_value = "/var/run/secrets/kubernetes.io/serviceaccount")]
    service_account: PathBuf,
}

/// A Node that is to lose marks.
pub struct MarkedNode<'a> {
    marks: &'a Marks,
    name: &'a str,
    host: String,
    port: u16,
}

/// The failure of one attempt.
enum Setback {
    Passing(anyhow::Error),
    Lasting(anyhow::Error),
}

impl Marks {
    /// None when nothing is to be removed.
    pub fn node(&self) -> Result<Option<MarkedNode<'_>>> {
        if self.untaint.is_empty() && self.unlabel.is_empty() {
            return Ok(None);
        }
        let name = self
            .node
            .as_deref()
            .context("give the Node's name by --node, or by NODE_NAME from spec.nodeName")?;
        let is_name = |letter: char| letter.is_ascii_alphanumeric() || ".-".contains(letter);
        ensure!(!name.is_empty() && name.chars().all(is_name), "{name:?} is not the name of a Node");
        let variable =
            |name| std::env::var(name).with_context(|| format!("outside of a pod {name} has to be set"));
        let port =
            variable("KUBERNETES_SERVICE_PORT")?.parse().context("KUBERNETES_SERVICE_PORT is no port")?;
        Ok(Some(MarkedNode { marks: self, name, host: variable("KUBERNETES_SERVICE_HOST")?, port }))
    }

    /// A JSON Patch (RFC 6902). Taints have only their places, so each removal is behind a test that it is still the same one.
    fn patch(&self, node: &Value) -> Vec<Value> {
        let taints = node["spec"]["taints"].as_array().into_iter().flatten().enumerate();
        let mut meant: Vec<_> = taints
            .filter(|(_, taint)| self.untaint.iter().any(|key| taint["key"] == **key))
            .map(|(place, taint)| (format!("/spec/taints/{place}"), taint))
            .collect();
        // The last first: a removal moves those behind it.
        meant.reverse();
        let labels = node["metadata"]["labels"].as_object().into_iter().flatten();
        meant.extend(labels.filter(|(key, _)| self.unlabel.contains(key)).map(|(key, value)| {
            (format!("/metadata/labels/{}", key.replace('~', "~0").replace('/', "~1")), value)
        }));
        let steps = |(path, value): (String, &Value)| {
            [json!({ "op": "test", "path": path, "value": value }), json!({ "op": "remove", "path": path })]
        };
        meant.into_iter().flat_map(steps).collect()
    }
}

impl MarkedNode<'_> {
    /// Marks that are not there are no fault.
    pub async fn release(&self) -> Result<()> {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
        let mut attempts = 1;
        loop {
            match self.attempt().await {
                Ok(()) => break,
                Err(Setback::Passing(_)) if attempts < ATTEMPTS => attempts += 1,
                Err(Setback::Passing(why) | Setback::Lasting(why)) => {
                    return Err(why.context(format!("the Node {} keeps its taints and labels", self.name)));
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
        eprintln!("d7y: the Node {} is released", self.name);
        Ok(())
    }

    async fn attempt(&self) -> Result<(), Setback> {
        let patch = self.marks.patch(&self.ask("GET", None).await?);
        if !patch.is_empty() {
            self.ask("PATCH", Some(&json!(patch).to_string())).await?;
        }
        Ok(())
    }

    async fn ask(&self, method: &str, json: Option<&str>) -> Result<Value, Setback> {
        let [token, authority] = ["token", "ca.crt"].map(|file| self.marks.service_account.join(file));
        // Each time: the kubelet renews it.
        let token =
            std::fs::read_to_string(&token).with_context(|| format!("cannot read {}", token.display()));
        let authorization = format!("Bearer {}", token.map_err(Setback::Lasting)?.trim());
        let path = format!("/api/v1/nodes/{}", self.name);
        let request = Request { method, path: &path, authorization: Some(&authorization), json };
        let dial = || TcpStream::connect((self.host.as_str(), self.port));
        let connecting =
            async { Ok(connect_to_web(&self.host, Component::Manager, Some(&authority), dial).await?) };
        let answer = http::send_as("application/json-patch+json", connecting, "kubernetes", &request).await;
        let Answer { status, body } =
            answer.context("the Kubernetes API does not answer").map_err(Setback::Passing)?;
        let body: Value = serde_json::from_str(&body).unwrap_or_default();
        let why = anyhow!("Kubernetes answers {status}: {}", body["message"].as_str().unwrap_or("no Node"));
        match status {
            200 if body["kind"] == "Node" => Ok(body),
            // 422: a test has failed, as somebody else has changed the Node.
            200 | 409 | 422 | 429 | 500.. => Err(Setback::Passing(why)),
            _ => Err(Setback::Lasting(why)),
        }
    }
}
