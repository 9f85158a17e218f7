//! Turns a pod's `nodeSelector`, `nodeName`, required node affinity and RuntimeClass into label selectors.

use std::collections::BTreeSet;

use serde_json::Value;

use super::pods::{items, text};

/// The manager gives each peer this label, with the peer's name.
const PEER_LABEL: &str = "d7y.io/peer";
const WINDOWS: [&str; 2] = ["kubernetes.io/os=windows", "beta.kubernetes.io/os=windows"];

/// The pod may run on a node that any of the selectors matches. There is none for a pod that runs only on Windows.
/// Returns None if Kubernetes would refuse a requirement, or if none can be met.
pub fn of(spec: &Value, class: &Value) -> Option<BTreeSet<String>> {
    if spec["os"]["name"] == "windows" {
        return Some(BTreeSet::new());
    }
    let labels =
        [spec, &class["scheduling"]].into_iter().filter_map(|it| it["nodeSelector"].as_object()).flatten();
    let name = Some(&spec["nodeName"]).filter(|name| !name.is_null() && *name != "");
    let labels = labels.map(|(key, value)| (key.as_str(), value)).chain(name.map(|name| (PEER_LABEL, name)));
    let common: BTreeSet<_> =
        labels.map(|(key, value)| requirement(key, "In", [value])).collect::<Option<_>>()?;
    let required = &spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let mut alternatives: Vec<_> = items(&required["nodeSelectorTerms"]).map(term).collect::<Option<_>>()?;
    // An empty term matches no node.
    let has_terms = !alternatives.is_empty();
    alternatives.retain(|term| !term.is_empty());
    alternatives.extend((!has_terms).then(BTreeSet::new));
    alternatives.first()?;
    let all = alternatives.iter().map(|term| term.union(&common).map(String::as_str).collect::<Vec<_>>());
    let all = all.filter(|terms| !terms.iter().any(|term| WINDOWS.contains(term)));
    Some(all.map(|terms| terms.join(",")).collect())
}

fn term(term: &Value) -> Option<BTreeSet<String>> {
    let labels = items(&term["matchExpressions"]).map(|it| (it["key"].as_str(), it));
    let fields =
        items(&term["matchFields"]).map(|it| ((it["key"] == "metadata.name").then_some(PEER_LABEL), it));
    labels
        .chain(fields)
        .map(|(key, it)| requirement(key?, it["operator"].as_str()?, items(&it["values"])))
        .collect()
}

fn requirement<'a>(key: &str, operator: &str, values: impl IntoIterator<Item = &'a Value>) -> Option<String> {
    let text = |value: &Value| if value.is_null() { Some(String::new()) } else { text(value) };
    let values: BTreeSet<_> = values.into_iter().map(text).collect::<Option<_>>()?;
    let values: Vec<_> = values.into_iter().collect();
    let is_word = |word: &str| {
        !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
    };
    if !key.splitn(2, '/').all(is_word) {
        return None;
    }
    let is_set = !values.is_empty() && values.iter().all(|value| is_word(value) || value.is_empty());
    match (operator, values.as_slice()) {
        ("Exists", _) => Some(key.to_owned()),
        ("DoesNotExist", _) => Some(format!("!{key}")),
        ("In", [value]) if is_set => Some(format!("{key}={value}")),
        ("NotIn", [value]) if is_set => Some(format!("{key}!={value}")),
        ("In", _) if is_set => Some(format!("{key} in ({})", values.join(","))),
        ("NotIn", _) if is_set => Some(format!("{key} notin ({})", values.join(","))),
        ("Gt", [value]) => Some(format!("{key}>{}", value.parse::<i64>().ok()?)),
        ("Lt", [value]) => Some(format!("{key}<{}", value.parse::<i64>().ok()?)),
        _ => None,
    }
}
