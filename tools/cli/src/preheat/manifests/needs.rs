//! The tolerations and resource requests with which a pod reaches the scheduler, as the manager's `pod` argument.

use std::collections::BTreeMap;

use d7y_kubernetes::thousandths;
use serde_json::{Value, json};

use super::pods::{fields, is_true, items, shown, text};

type Requests = BTreeMap<String, u64>;

/// `class` is the pod's RuntimeClass. It is null if the pod has none, or if the class is unknown.
pub fn of(spec: &Value, class: &Value, is_daemon: bool) -> Result<Value, String> {
    let requests = requests(spec, class)?;
    // The DaemonSet controller chooses the Nodes before the class adds its tolerations.
    let of_class = items(&class["scheduling"]["tolerations"]).filter(|_| !is_daemon);
    let own = items(&spec["tolerations"]).chain(of_class).map(|it| {
        let [key, operator, value, effect] =
            ["key", "operator", "value", "effect"].map(|field| text(&it[field]).unwrap_or_default());
        [key, if is_plain(it) { operator } else { "Exists".to_owned() }, value, effect]
    });
    let mut tolerations: Vec<_> = own.collect();
    let mut add = |key: &str, effect: &str| tolerations.push([key, "Exists", "", effect].map(str::to_owned));
    // The API server adds these to every pod, and the DaemonSet controller the others to its own.
    for state in ["not-ready", "unreachable"] {
        add(&format!("node.kubernetes.io/{state}"), "NoExecute");
    }
    let of_daemon =
        ["disk-pressure", "memory-pressure", "pid-pressure", "unschedulable", "network-unavailable"];
    let has_host_network = is_true(&spec["hostNetwork"]);
    for state in
        of_daemon.iter().filter(|it| is_daemon && (has_host_network || **it != "network-unavailable"))
    {
        add(&format!("node.kubernetes.io/{state}"), "NoSchedule");
    }
    // Managed clusters taint GPU nodes with the resource's name, and their API servers add this toleration.
    requests.keys().filter(|name| name.contains('/')).for_each(|name| add(name, "NoSchedule"));
    // Such a pod bypasses the scheduler.
    if text(&spec["nodeName"]).is_some_and(|name| !name.is_empty()) {
        add("", "NoSchedule");
    }
    let object = |[key, operator, value, effect]: [String; 4]| json!({ "key": key, "operator": operator, "value": value, "effect": effect });
    let tolerations = Value::from_iter(tolerations.into_iter().map(object));
    let has_runtime_class =
        class.is_null() && text(&spec["runtimeClassName"]).is_some_and(|name| !name.is_empty());
    Ok(json!({ "tolerations": tolerations, "requests": requests, "has_runtime_class": has_runtime_class }))
}

/// False for a toleration with an operator that the manager does not evaluate. It may then tolerate any value.
pub fn is_plain(toleration: &Value) -> bool {
    matches!(toleration["operator"].as_str(), None | Some("" | "Equal" | "Exists"))
}

/// Init containers run one at a time, beside the sidecars that have started before them. The pod's own requests replace that sum.
fn requests(spec: &Value, class: &Value) -> Result<Requests, String> {
    let (mut running, mut peak) = (Requests::new(), Requests::new());
    let init = items(&spec["initContainers"]).map(|it| (it, it["restartPolicy"] == "Always"));
    for (container, stays) in init.chain(items(&spec["containers"]).map(|it| (it, true))) {
        // A limit without a request is also the request.
        let mut own = amounts(&container["resources"]["limits"])?;
        own.extend(amounts(&container["resources"]["requests"])?);
        for (name, amount) in own {
            let sum = amount.saturating_add(running.get(&name).copied().unwrap_or(0));
            peak.entry(name.clone()).and_modify(|peak| *peak = sum.max(*peak)).or_insert(sum);
            running.extend(stays.then_some((name, sum)));
        }
    }
    let mut all = amounts(&spec["resources"]["limits"])?;
    all.extend(peak.into_iter().chain(amounts(&spec["resources"]["requests"])?));
    for (name, overhead) in amounts(&class["overhead"]["podFixed"])? {
        all.entry(name).and_modify(|sum| *sum = sum.saturating_add(overhead)).or_insert(overhead);
    }
    Ok(all)
}

fn amounts(list: &Value) -> Result<Requests, String> {
    let amounts =
        fields(list).map(|(name, amount)| match text(amount).and_then(|it| thousandths(it.trim())) {
            Some(amount) => Ok((name.to_owned(), amount)),
            None => Err(format!("its amount of {} is not a quantity", shown(&name.into()))),
        });
    amounts.collect()
}
