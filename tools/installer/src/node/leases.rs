//! Reads and changes the Leases for which [`turns`](super::converge::turns) decides.
//!
//! A Lease never expires: a change that takes nodes down must not reach further nodes. It is owned by its Node, so it goes when the Node is
//! deleted.

use anyhow::Result;
use d7y_kubernetes::Patch;
use serde_json::{Value, json};

use super::converge::turns::Lease;
use crate::kubernetes::release::Release;

const SELECTOR: &str = "d7y.io/rollout=true";
const FAILED: &str = "d7y.io/failed-revision";

pub async fn list(release: &Release) -> Result<Vec<Lease>> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let parse = |lease: &Value| Lease {
        name: text(&lease["metadata"]["name"]),
        holder: text(&lease["spec"]["holderIdentity"]),
        failed_revision: lease["metadata"]["annotations"][FAILED].as_str().map(str::to_owned),
        version: ["uid", "resourceVersion"].map(|key| text(&lease["metadata"][key])),
    };
    Ok(release.client().list(&release.leases(), SELECTOR).await?.iter().map(parse).collect())
}

/// Does nothing if another node was faster.
pub async fn create(release: &Release, name: &str, node: &Value) -> Result<()> {
    let node = &node["metadata"];
    let lease = json!({
        "metadata": {
            "name": name,
            "labels": { "app.kubernetes.io/name": "d7y", "d7y.io/rollout": "true" },
            "ownerReferences": [{ "apiVersion": "v1", "kind": "Node", "name": node["name"], "uid": node["uid"] }],
        },
        "spec": { "holderIdentity": node["name"] },
    });
    release.client().create(&release.leases(), &lease).await?;
    Ok(())
}

pub async fn delete(release: &Release, lease: &Lease) -> Result<()> {
    let [uid, version] = &lease.version;
    let object = json!({ "metadata": { "name": lease.name, "uid": uid, "resourceVersion": version } });
    Ok(release.client().delete(&release.leases(), &object).await?)
}

pub async fn mark_failed(release: &Release, lease: &Lease, revision: &str) -> Result<()> {
    let patch = json!({ "metadata": { "uid": lease.version[0], "annotations": { FAILED: revision } } });
    release.client().patch(&format!("{}/{}", release.leases(), lease.name), Patch::Strategic, &patch).await?;
    Ok(())
}
