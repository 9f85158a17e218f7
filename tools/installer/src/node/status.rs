//! Reports the agent's state: as a condition and a label of the Node, as Events, in the log, and to the readiness probe.

use std::cell::RefCell;
use std::collections::HashMap;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};
use d7y_chassis::{Backoff, Health};
use d7y_kubernetes::marks::{CONDITION, INSTALLED, add_taint, condition, is_installed, remove_marks};
use d7y_kubernetes::{Client, Patch};
use serde_json::{Value, json};

use super::state::State;

/// Keeps new pods off a node whose snapshotter is down. The cluster autoscaler does not copy a taint with this prefix to its templates.
pub const CLOSED_TAINT: &str = "status-taint.cluster-autoscaler.kubernetes.io/d7y-unavailable";
/// The first and the longest pause before a step is tried again. A thousand waiting nodes send about 300 requests a second.
pub const RETRY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(20));
/// The least interval between two equal warnings. Kubernetes keeps an Event for an hour.
const WARN_EVERY: Duration = Duration::from_secs(1800);
/// The Node's annotation with the revision whose setup last succeeded.
const REVISION: &str = "d7y.io/revision";
/// The part of [`Health`] that the agent sets.
pub const HEALTH: &str = "node";
/// Kubernetes allows 1 KiB in the note of an Event.
const MAX_MESSAGE_CHARS: usize = 1000;

/// This agent's Node.
pub struct Status<'a> {
    client: &'a Client,
    name: &'a str,
    health: Health,
    /// The times of the recent warnings.
    warned: RefCell<HashMap<String, Instant>>,
}

impl<'a> Status<'a> {
    pub fn new(client: &'a Client, name: &'a str, health: Health) -> Self {
        Self { client, name, health, warned: RefCell::default() }
    }

    pub fn name(&self) -> &str {
        self.name
    }

    /// Repeats a step until it succeeds, and reports why the node waits.
    pub async fn persist<T, F: Future<Output = Result<T>>>(&self, step: impl Fn() -> F) -> T {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        loop {
            match step().await {
                Ok(value) => return value,
                Err(error) => self.report(State::Waiting, &format!("{error:#}")).await,
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    pub async fn node(&self) -> Result<Value> {
        Ok(self.client.get(&self.path()).await?)
    }

    /// The list of this node's pods, from the API server's cache.
    pub async fn pods(&self) -> Result<Value, d7y_kubernetes::Error> {
        self.client
            .get(&format!("/api/v1/pods?resourceVersion=0&fieldSelector=spec.nodeName%3D{}", self.name))
            .await
    }

    /// Gives the Node its condition if it has none. `helm uninstall` waits only for such Nodes.
    pub async fn announce(&self) -> Result<()> {
        match condition(&self.node().await?, CONDITION) {
            Some(_) => Ok(()),
            None => self.write(State::Starting, "The d7y agent is starting.").await,
        }
    }

    /// A failure to reach the API server is only logged.
    pub async fn report(&self, state: State, message: &str) {
        if let Err(error) = self.write(state, message).await {
            eprintln!("d7y: cannot report {} ({message}): {error:#}", state.reason());
        }
        // An unsupported or tainted node must not stop the DaemonSet's rollout.
        match state {
            State::Ready | State::Tainted | State::Unsupported => self.health.recover(HEALTH),
            _ => self.health.fail(HEALTH, message),
        }
    }

    /// Records a problem that does not change the node's state, unless it has been recorded recently.
    pub async fn warn(&self, reason: &str, message: &str) {
        // These messages name byte counts and times, which change at each check.
        let key = if reason == "ImagesAtRisk" { reason.to_owned() } else { format!("{reason} {message}") };
        self.warned.borrow_mut().retain(|_, at| at.elapsed() < WARN_EVERY);
        if !self.warned.borrow().contains_key(&key) {
            self.warned.borrow_mut().insert(key, Instant::now());
            self.event("Warning", reason, message).await;
        }
    }

    /// Labels the Node, so that `helm uninstall` does not skip it.
    pub async fn mark_installed(&self) {
        self.persist(|| self.label()).await;
    }

    /// A failure only makes a later agent treat its repair as a rollout.
    pub async fn record_revision(&self, node: &Value, revision: &str) {
        if node["metadata"]["annotations"][REVISION] != revision
            && let Err(error) = self.annotate(revision.into()).await
        {
            eprintln!("d7y: cannot record the revision on the Node: {error:#}");
        }
    }

    /// Removes all that the agent has put on the Node.
    pub async fn clear(&self) -> Result<()> {
        remove_marks(self.client, self.name, &[], &[INSTALLED.to_owned()]).await?;
        self.annotate(Value::Null).await?;
        self.event("Normal", "Uninstalled", "New pods no longer use d7y.").await;
        self.patch_condition(json!({ "type": CONDITION, "$patch": "delete" })).await
    }

    /// Returns a message for the user if the API server refuses. An error may pass with another attempt.
    pub async fn remove_taints(&self, keys: &[String]) -> Result<Option<String>> {
        match remove_marks(self.client, self.name, keys, &[]).await {
            Ok(()) => Ok(None),
            Err(error) if error.is_transient() => Err(error).context("cannot remove the startup taint"),
            Err(error) => Ok(Some(format!(
                "Cannot remove the startup taint: {error}. Remove it from the node pool; on AKS, set it with --node-init-taints instead."
            ))),
        }
    }

    /// Adds [`CLOSED_TAINT`], unless the Node's taints have changed since `node` was read.
    pub async fn close(&self, node: &Value) -> Result<()> {
        let taint = json!({ "key": CLOSED_TAINT, "value": "true", "effect": "NoSchedule" });
        if add_taint(self.client, node, taint).await.context("cannot taint this Node")? {
            self.report(State::Unhealthy, "The snapshotter does not run, so this node takes no new pods.")
                .await;
        }
        Ok(())
    }

    pub async fn open(&self) -> Result<()> {
        let removed = remove_marks(self.client, self.name, &[CLOSED_TAINT.to_owned()], &[]).await;
        removed.with_context(|| format!("cannot remove the taint {CLOSED_TAINT}"))
    }

    async fn annotate(&self, revision: Value) -> Result<()> {
        let patch = json!({ "metadata": { "annotations": { REVISION: revision } } });
        self.client.patch(&self.path(), Patch::Strategic, &patch).await?;
        Ok(())
    }

    async fn label(&self) -> Result<()> {
        let patch = json!({ "metadata": { "labels": { INSTALLED: "true" } } });
        self.client.patch(&self.path(), Patch::Strategic, &patch).await?;
        Ok(())
    }

    async fn write(&self, state: State, message: &str) -> Result<()> {
        let message: String = message.chars().take(MAX_MESSAGE_CHARS).collect();
        let node = self.node().await?;
        if state == State::Ready && !is_installed(&node) {
            self.label().await?;
        }
        let old = condition(&node, CONDITION).unwrap_or(&Value::Null);
        if old["reason"] == state.reason() && old["message"] == message.as_str() {
            return Ok(());
        }
        let status = if state == State::Ready { "True" } else { "False" };
        let since = if old["status"] == status { old["lastTransitionTime"].clone() } else { now().into() };
        self.patch_condition(json!({
            "type": CONDITION,
            "status": status,
            "reason": state.reason(),
            "message": message,
            "lastHeartbeatTime": now(),
            "lastTransitionTime": since,
        }))
        .await?;
        // The message changes often while a node waits, and a thousand nodes may be waiting.
        if old["reason"] == state.reason() {
            eprintln!("d7y: {}: {message}", state.reason());
        } else {
            self.event(state.event_type(), &state.reason(), &message).await;
        }
        Ok(())
    }

    async fn patch_condition(&self, condition: Value) -> Result<()> {
        let patch = json!({ "status": { "conditions": [condition] } });
        self.client.patch(&format!("{}/status", self.path()), Patch::Strategic, &patch).await?;
        Ok(())
    }

    async fn event(&self, kind: &str, reason: &str, message: &str) {
        // The kubelet also gives the name as the UID, and `kubectl describe node` searches for it.
        let node = json!({ "apiVersion": "v1", "kind": "Node", "name": self.name, "uid": self.name });
        self.event_of(node, kind, reason, message).await;
    }

    /// A failure is only logged.
    pub async fn event_of(&self, object: Value, kind: &str, reason: &str, message: &str) {
        eprintln!("d7y: {reason}: {message}");
        if let Err(error) = self.client.record_event(&object, self.name, (kind, reason), message).await {
            eprintln!("d7y: cannot record the Event: {error}");
        }
    }

    fn path(&self) -> String {
        format!("/api/v1/nodes/{}", self.name)
    }
}

/// `None` if d7y is not installed, and empty if its agent has recorded no revision.
pub fn installed_revision(node: &Value) -> Option<String> {
    is_installed(node)
        .then(|| node["metadata"]["annotations"][REVISION].as_str().unwrap_or_default().to_owned())
}

fn now() -> String {
    humantime::format_rfc3339_seconds(SystemTime::now()).to_string()
}
