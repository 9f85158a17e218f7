//! Limits how many nodes change at once, and stops a rollout at its first failure.
//!
//! There is one Lease name for each node that may change at a time. A node takes a Lease by creating it, and deletes it when it has
//! succeeded. A Lease never expires: a change that takes nodes down must not reach further nodes. It is owned by its Node, so it goes
//! when the Node is deleted. A failed node marks its Lease with the revision, which halts all agents of that revision.

use anyhow::Result;
use d7y_kubernetes::Patch;
use serde_json::{Value, json};

use crate::kubernetes::release::Release;

const SELECTOR: &str = "d7y.io/rollout=true";
const FAILED: &str = "d7y.io/failed-revision";

/// The Leases of one rollout, as one node sees them.
pub struct Leases<'a> {
    release: &'a Release,
    /// The Node's object.
    node: &'a Value,
    revision: &'a str,
}

/// The result of one attempt to take a Lease.
pub enum Turn {
    Taken,
    /// These nodes hold all Leases.
    Busy(String),
    /// This node has failed with the same revision.
    Halted(String),
}

impl<'a> Leases<'a> {
    pub fn new(release: &'a Release, node: &'a Value, revision: &'a str) -> Self {
        Self { release, node, revision }
    }

    pub async fn try_take(&self, slots: usize) -> Result<Turn> {
        let (client, collection) = (self.release.client(), self.release.leases());
        let mut all = client.list(&collection, SELECTOR).await?;
        // Any other node may delete such a Lease, so it cannot serve as this node's turn.
        let is_own_and_stale = |lease: &Value| self.is_own(lease) && is_stale(lease, self.revision);
        if let Some(index) = all.iter().position(is_own_and_stale) {
            client.delete(&collection, &all.remove(index)).await?;
        }
        // A node whose agent was restarted continues, or tries again after its failure.
        if all.iter().any(|lease| self.is_own(lease)) {
            return Ok(Turn::Taken);
        }
        if let Some(failed) = all.iter().find(|lease| failure(lease) == Some(self.revision)) {
            return Ok(Turn::Halted(holder(failed).to_owned()));
        }
        for slot in 0..slots {
            let name = format!("d7y-node-{slot}");
            match all.iter().find(|lease| lease["metadata"]["name"] == name.as_str()) {
                Some(lease) if failure(lease).is_none() => continue,
                // The failure of another revision does not hold this one back.
                Some(lease) => client.delete(&collection, lease).await?,
                None => {}
            }
            if client.create(&collection, &self.lease(&name)).await?.is_some() {
                return Ok(Turn::Taken);
            }
        }
        Ok(Turn::Busy(all.iter().map(holder).collect::<Vec<_>>().join(", ")))
    }

    /// Does nothing if this node holds no Lease.
    pub async fn release(&self) -> Result<()> {
        for lease in self.own().await? {
            self.release.client().delete(&self.release.leases(), &lease).await?;
        }
        Ok(())
    }

    /// Does nothing if this node holds no Lease.
    pub async fn mark_failed(&self) -> Result<()> {
        let patch = json!({ "metadata": { "annotations": { FAILED: self.revision } } });
        for lease in self.own().await? {
            let name = lease["metadata"]["name"].as_str().unwrap_or_default();
            let path = format!("{}/{name}", self.release.leases());
            self.release.client().patch(&path, Patch::Strategic, &patch).await?;
        }
        Ok(())
    }

    async fn own(&self) -> Result<Vec<Value>> {
        let mut all = self.release.client().list(&self.release.leases(), SELECTOR).await?;
        all.retain(|lease| self.is_own(lease));
        Ok(all)
    }

    fn is_own(&self, lease: &Value) -> bool {
        self.node["metadata"]["name"] == holder(lease)
    }

    fn lease(&self, name: &str) -> Value {
        let node = &self.node["metadata"];
        json!({
            "metadata": {
                "name": name,
                "labels": { "app.kubernetes.io/name": "d7y", "d7y.io/rollout": "true" },
                "ownerReferences": [{ "apiVersion": "v1", "kind": "Node", "name": node["name"], "uid": node["uid"] }],
            },
            "spec": { "holderIdentity": node["name"] },
        })
    }
}

fn holder(lease: &Value) -> &str {
    lease["spec"]["holderIdentity"].as_str().unwrap_or_default()
}

fn failure(lease: &Value) -> Option<&str> {
    lease["metadata"]["annotations"][FAILED].as_str()
}

/// Whether the Lease records the failure of another revision.
fn is_stale(lease: &Value, revision: &str) -> bool {
    failure(lease).is_some_and(|failed| failed != revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failure_of_another_revision_is_stale() {
        let failed = json!({ "metadata": { "annotations": { FAILED: "a" } } });
        assert!(is_stale(&failed, "b"));
        assert!(!is_stale(&failed, "a"));
        assert!(!is_stale(&json!({ "metadata": {} }), "b"));
    }
}
