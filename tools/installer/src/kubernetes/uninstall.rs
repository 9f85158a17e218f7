//! The chart's uninstall Job. It asks the agents to uninstall, and waits until each has removed its Node's condition.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use d7y_kubernetes::Client;
use d7y_kubernetes::marks::{CONDITION, HOLD_TAINTS, HOLD_VALUE, INSTALLED, condition, is_installed, taint};
use d7y_types::volume::DRIVER;
use serde_json::Value;

use super::release::{Release, UNINSTALL_FAILED};

const CSI_DRIVERS: &str = "/apis/storage.k8s.io/v1/csidrivers";
const AGENTS: &str = "app.kubernetes.io/name=d7y,app.kubernetes.io/component=node";
/// The pause between two polls. Each lists every Node, so it grows with the cluster: 12 s for a thousand Nodes.
const PAUSE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_millis(10));
/// A node has no agent for a moment while the DaemonSet replaces its pod.
const AGENT_GRACE: Duration = Duration::from_secs(10);
/// The Job fails if no node finishes for this long. A node may have to copy large images first.
const STALL_LIMIT: Duration = Duration::from_secs(3600);
/// The chart sets this if the Job was created with the rest of the manifests, by a tool that does not know hooks.
const APPLIED_WITHOUT_HOOKS: &str = "APPLIED_WITHOUT_HOOKS";

/// How far the uninstall has come on one node.
#[derive(Debug, PartialEq, Eq)]
enum Progress {
    Done,
    /// The node's agent has not finished.
    Pending,
    Failed(String),
    /// The node is up and has d7y, but no agent that could remove it.
    Stranded,
    /// The node's kubelet does not report to the API server.
    Down,
}

/// The nodes that were pending at the last poll, and when one last finished.
struct Waiting {
    nodes: HashSet<String>,
    since: Instant,
}

impl Waiting {
    fn is_stalled(&mut self, all: &[(&str, Progress)], now: Instant) -> bool {
        let pending = all.iter().filter(|(_, progress)| *progress == Progress::Pending);
        let pending: HashSet<_> = pending.map(|(name, _)| (*name).to_owned()).collect();
        if pending.is_empty() || !self.nodes.is_subset(&pending) {
            self.since = now;
        }
        self.nodes = pending;
        now.duration_since(self.since) > STALL_LIMIT
    }
}

pub async fn run(release: &Release) -> Result<()> {
    if std::env::var_os(APPLIED_WITHOUT_HOOKS).is_some() {
        eprintln!(
            "d7y: this hook was applied as a plain manifest and does nothing; to uninstall, set the value uninstall=true"
        );
        return Ok(());
    }
    // An agent sets its condition before it reads this request. So no node is installed unseen after the list below.
    release.request_uninstall().await?;
    let (client, mut reported, mut last_pending) = (release.client(), String::new(), Instant::now());
    let mut waiting = Waiting { nodes: HashSet::new(), since: Instant::now() };
    loop {
        let pods = client.list(&release.collection("pods"), AGENTS).await?;
        let with_agent: HashSet<_> = pods.iter().filter_map(|pod| pod["spec"]["nodeName"].as_str()).collect();
        let nodes = client.list("/api/v1/nodes", "").await?;
        let mut all = Vec::new();
        for node in &nodes {
            let name = node["metadata"]["name"].as_str().unwrap_or_default();
            match progress(node, with_agent.contains(name)) {
                Progress::Failed(message) => bail!("cannot uninstall from {name}: {message}"),
                progress => all.push((name, progress)),
            }
        }
        let [pending, stranded, down] =
            [Progress::Pending, Progress::Stranded, Progress::Down].map(|wanted| {
                all.iter()
                    .filter(|(_, found)| *found == wanted)
                    .map(|(name, _)| *name)
                    .collect::<Vec<_>>()
                    .join(", ")
            });
        if waiting.is_stalled(&all, Instant::now()) {
            bail!(
                "no node has finished its uninstall for {}; still waiting for {pending}. Check that their d7y-node pods run, and that \
                 no node in `kubectl get leases` is down. Then repeat the uninstall.",
                humantime::format_duration(STALL_LIMIT)
            );
        }
        if !pending.is_empty() {
            if pending != reported {
                eprintln!("d7y: waiting for {pending}");
            }
            (reported, last_pending) = (pending, Instant::now());
        } else if stranded.is_empty() {
            print_what_remains(&down);
            return remove_volume_driver(client).await;
        } else if last_pending.elapsed() > AGENT_GRACE {
            bail!(
                "d7y is still active on these nodes, which have no agent: {stranded}. Let the DaemonSet d7y-node select them, or run \
                 `d7y uninstall` on each and then `kubectl label node NAME {INSTALLED}-`. Then repeat the uninstall."
            );
        }
        tokio::time::sleep(PAUSE.0 + PAUSE.1 * u32::try_from(nodes.len())?).await;
    }
}

fn progress(node: &Value, has_agent: bool) -> Progress {
    let state = condition(node, CONDITION);
    // Nothing would remove this taint after the agents and the manager are gone.
    let is_held = HOLD_TAINTS.iter().filter_map(|key| taint(node, key)).any(|it| it["value"] == HOLD_VALUE);
    if state.is_none() && !is_installed(node) && !is_held {
        return Progress::Done;
    }
    // `False` does not mean down: a kubelet also reports it while the uninstall restarts containerd.
    if condition(node, "Ready").is_none_or(|ready| ready["status"] == "Unknown") {
        return Progress::Down;
    }
    match state.filter(|state| state["reason"] == UNINSTALL_FAILED) {
        Some(state) if has_agent => {
            Progress::Failed(state["message"].as_str().unwrap_or_default().to_owned())
        }
        _ if has_agent || is_held => Progress::Pending,
        _ if is_installed(node) => Progress::Stranded,
        _ => Progress::Done,
    }
}

/// Helm leaves the CSIDriver to this Job, because a kubelet that restarts needs it for the pods that have a volume.
async fn remove_volume_driver(client: &Client) -> Result<()> {
    let Some(driver) = client.find(&format!("{CSI_DRIVERS}/{DRIVER}")).await? else { return Ok(()) };
    let pods = client.list("/api/v1/pods", "").await?;
    let is_running = |pod: &&Value| {
        pod["metadata"]["deletionTimestamp"].is_null()
            && pod["status"]["phase"] != "Succeeded"
            && pod["status"]["phase"] != "Failed"
    };
    let volumes =
        pods.iter().filter(is_running).filter_map(|pod| pod["spec"]["volumes"].as_array()).flatten();
    match volumes.filter(|volume| volume["csi"]["driver"] == DRIVER).count() {
        0 => client.delete(CSI_DRIVERS, &driver).await?,
        count => eprintln!(
            "d7y: pods still have {count} model volume(s), which keep working. Their nodes keep d7y. When those pods \
             are gone, run: kubectl delete csidriver {DRIVER}"
        ),
    }
    Ok(())
}

fn print_what_remains(down: &str) {
    if !down.is_empty() {
        eprintln!("d7y: these nodes are down; run `d7y uninstall` on them if they return: {down}");
    }
    eprintln!(
        "d7y: each node keeps d7y until the pods that were started with it are gone. The cluster's Secret, \
         the ConfigMap d7y-cluster and the manager's volume stay until you delete the namespace."
    );
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn uninstall_stalls_only_if_no_node_finishes() {
        let start = Instant::now();
        let mut waiting = Waiting { nodes: HashSet::new(), since: start };
        for (minute, first, expected) in [
            (0, Progress::Pending, false),
            (59, Progress::Done, false),
            (118, Progress::Done, false),
            (120, Progress::Done, true),
        ] {
            let now = start + Duration::from_secs(minute * 60);
            assert_eq!(
                waiting.is_stalled(&[("a", first), ("b", Progress::Pending)], now),
                expected,
                "{minute}"
            );
        }
    }

    #[test]
    fn uninstall_skips_an_installed_node_only_if_it_is_down() {
        for (ready, reason, label, has_agent, expected) in [
            ("True", None, None, true, Progress::Done),
            ("True", Some("Ready"), Some("true"), true, Progress::Pending),
            ("True", Some("Installing"), None, true, Progress::Pending),
            ("True", None, Some("true"), true, Progress::Pending),
            ("False", Some("Uninstalling"), Some("true"), true, Progress::Pending),
            ("Unknown", Some("Ready"), Some("true"), true, Progress::Down),
            ("True", Some("Ready"), Some("true"), false, Progress::Stranded),
            ("True", Some("Unsupported"), None, false, Progress::Done),
            ("True", Some(UNINSTALL_FAILED), Some("true"), true, Progress::Failed("why".into())),
        ] {
            let own = reason.map(|reason| json!({ "type": CONDITION, "reason": reason, "message": "why" }));
            let node = json!({
                "metadata": { "labels": { INSTALLED: label } },
                "status": { "conditions": [{ "type": "Ready", "status": ready }, own] },
            });
            assert_eq!(progress(&node, has_agent), expected, "{node}");
        }
    }
}
