//! The chart's pre-delete hook. It asks the agents to uninstall, and waits until each has removed its Node's condition.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Result, bail};

use super::release::{CONDITION, Release, UNINSTALL_FAILED, condition};

const AGENTS: &str = "app.kubernetes.io/name=d7y,app.kubernetes.io/component=node";
/// The pause between two polls. Each lists every Node, so it grows with the cluster: 12 s for a thousand Nodes.
const PAUSE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_millis(10));

pub async fn run(release: &Release) -> Result<()> {
    // An agent sets its condition before it reads this request. So no node is installed unseen after the list below.
    release.request_uninstall().await?;
    let (client, mut reported) = (release.client(), Vec::new());
    loop {
        let pods = client.list(&release.collection("pods"), AGENTS).await?;
        let with_agent: HashSet<_> = pods.iter().filter_map(|pod| pod["spec"]["nodeName"].as_str()).collect();
        let nodes = client.list("/api/v1/nodes", "").await?;
        let (mut pending, mut skipped) = (Vec::new(), Vec::new());
        for node in &nodes {
            let Some(state) = condition(node, CONDITION) else { continue };
            let name = node["metadata"]["name"].as_str().unwrap_or_default();
            if state["reason"] == UNINSTALL_FAILED {
                bail!("cannot uninstall from {name}: {}", state["message"].as_str().unwrap_or_default());
            }
            let is_up = condition(node, "Ready").is_some_and(|ready| ready["status"] == "True");
            let list = if is_up && with_agent.contains(name) { &mut pending } else { &mut skipped };
            list.push(name.to_owned());
        }
        if pending.is_empty() {
            if !skipped.is_empty() {
                let names = skipped.join(", ");
                eprintln!("d7y: these nodes are down or have no agent; run `d7y uninstall` on them: {names}");
            }
            eprintln!(
                "d7y: each node keeps d7y until the pods that were started with it are gone. The cluster's Secret, \
                 the ConfigMap d7y-cluster and the manager's volume stay until you delete the namespace."
            );
            return Ok(());
        }
        if pending != reported {
            eprintln!("d7y: waiting for {}", pending.join(", "));
            reported = pending;
        }
        tokio::time::sleep(PAUSE.0 + PAUSE.1 * u32::try_from(nodes.len())?).await;
    }
}
