//! A Kubernetes [`Node`], and the rules by which the scheduler keeps a [`Pod`] off it whatever its load is.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The key of the taint that stands for a cordon.
pub const CORDON: &str = "node.kubernetes.io/unschedulable";
/// A Node with one of these taints runs no ordinary workload now.
const NO_WORKER: [&str; 6] = [
    "node-role.kubernetes.io/control-plane",
    CORDON,
    "node.kubernetes.io/unreachable",
    "node.kubernetes.io/not-ready",
    "eks.amazonaws.com/compute-type",
    "virtual-kubelet.io/provider",
];

#[derive(Debug, Clone, Default)]
pub struct Node {
    /// Those that keep pods away, including a cordon. d7y's own startup taints are left out, because they end soon.
    pub taints: Vec<Taint>,
    /// In thousandths of each resource's unit.
    pub allocatable: BTreeMap<String, u64>,
    pub agent: Agent,
    /// The reason why its peer is not connected, if Kubernetes knows one.
    pub problem: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub struct Taint {
    pub key: String,
    pub value: String,
    pub effect: String,
}

/// The state of d7y on a Node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Agent {
    /// d7y is not meant for this Node, or does not support it.
    #[default]
    Absent,
    /// Its peer will connect soon.
    Starting,
    Present,
}

/// The needs of a workload's pod, apart from labels.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "PreheatPod")]
pub struct Pod {
    /// Including those that Kubernetes adds to the pod.
    pub tolerations: Vec<Toleration>,
    /// The pod's resource requests, in thousandths of each resource's unit.
    pub requests: BTreeMap<String, u64>,
    /// The pod's RuntimeClass is unknown. It may add tolerations, so the taints of node pools keep the pod off no Node.
    pub has_runtime_class: bool,
    /// The seeds are enough if no node can run the pod. An empty pool looks the same as a mistyped selector.
    pub allow_no_nodes: bool,
}

/// A toleration, as in a pod's spec.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
// Kubernetes has more keys, such as `tolerationSeconds`, which do not affect the choice of Nodes.
#[schemars(extend("additionalProperties" = true))]
pub struct Toleration {
    pub key: String,
    pub operator: String,
    pub value: String,
    pub effect: String,
}

impl Node {
    /// Whether a job without a pod misses this Node while it has no connected peer.
    pub(crate) fn is_expected(&self) -> bool {
        let excuses = if self.agent == Agent::Present { &[CORDON][..] } else { &NO_WORKER };
        !self.taints.iter().any(|taint| excuses.contains(&taint.key.as_str()))
    }
}

impl Pod {
    /// The reason why the scheduler would never put this pod on the Node, such as `has the taint gpu`.
    pub fn refusal(&self, node: &Node) -> Option<String> {
        let taint = self.untolerated(node).map(|taint| format!("has the taint {}", taint.key));
        taint.or_else(|| self.shortage(node).map(|name| format!("has too little {name}")))
    }

    /// A resource of which the Node has too little, if its taints would admit the pod.
    pub(crate) fn shortage(&self, node: &Node) -> Option<&String> {
        let exceeds = |(name, amount): &(&String, &u64)| *amount > node.allocatable.get(*name).unwrap_or(&0);
        self.requests.iter().find(exceeds).map(|(name, _)| name).filter(|_| self.untolerated(node).is_none())
    }

    fn untolerated<'a>(&self, node: &'a Node) -> Option<&'a Taint> {
        let tolerates = |taint: &&Taint| {
            let is_of_pool =
                !taint.key.starts_with("node.kubernetes.io/") && !NO_WORKER.contains(&taint.key.as_str());
            (self.has_runtime_class && is_of_pool)
                || self.tolerations.iter().any(|it| {
                    (it.key.is_empty() || it.key == taint.key)
                        && (it.effect.is_empty() || it.effect == taint.effect)
                        && (it.operator == "Exists" || it.value == taint.value)
                })
        };
        node.taints.iter().find(|taint| !tolerates(taint))
    }
}
