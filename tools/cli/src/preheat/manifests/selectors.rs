//! Turns a pod's `nodeSelector`, `nodeName` and required node affinity into label selectors.
//!
//! A requirement that a selector cannot express is left out. That selects more nodes, and never fewer.

use std::collections::BTreeSet;

use serde_json::Value;

use super::pods::{items, text};

/// The manager gives each peer this label, with the peer's name.
const PEER_LABEL: &str = "d7y.io/peer";
const WINDOWS: [&str; 2] = ["kubernetes.io/os=windows", "beta.kubernetes.io/os=windows"];

/// The pod may run on a node that any of the selectors matches. There is none for a pod that runs only on Windows.
pub fn of(spec: &Value) -> BTreeSet<String> {
    if spec["os"]["name"] == "windows" {
        return BTreeSet::new();
    }
    let labels = spec["nodeSelector"].as_object().into_iter().flatten();
    let mut common: BTreeSet<_> = labels.filter_map(|(key, value)| requirement(key, "In", [value])).collect();
    if spec["nodeName"] != "" {
        common.extend(requirement(PEER_LABEL, "In", [&spec["nodeName"]]));
    }
    let required = &spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let mut alternatives: Vec<_> = items(&required["nodeSelectorTerms"]).filter_map(term).collect();
    if alternatives.is_empty() {
        alternatives.push(BTreeSet::new());
    }
    let all = alternatives.iter().map(|term| term.union(&common).map(String::as_str).collect::<Vec<_>>());
    all.filter(|terms| !terms.iter().any(|term| WINDOWS.contains(term)))
        .map(|terms| terms.join(","))
        .collect()
}

/// `None` for an empty term, which matches no node.
fn term(term: &Value) -> Option<BTreeSet<String>> {
    let labels = items(&term["matchExpressions"]).map(|it| (it["key"].as_str(), it));
    let fields =
        items(&term["matchFields"]).map(|it| ((it["key"] == "metadata.name").then_some(PEER_LABEL), it));
    let mut all = labels.chain(fields).peekable();
    all.peek()?;
    Some(
        all.filter_map(|(key, it)| requirement(key?, it["operator"].as_str()?, items(&it["values"])))
            .collect(),
    )
}

fn requirement<'a>(key: &str, operator: &str, values: impl IntoIterator<Item = &'a Value>) -> Option<String> {
    let values: BTreeSet<_> = values.into_iter().map(text).collect::<Option<_>>()?;
    let values: Vec<_> = values.into_iter().collect();
    let is_word = |word: &str| {
        !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
    };
    if !key.splitn(2, '/').all(is_word) {
        return None;
    }
    let is_set = !values.is_empty() && values.iter().all(|value| is_word(value));
    match (operator, values.as_slice()) {
        ("Exists", _) => Some(key.to_owned()),
        ("DoesNotExist", _) => Some(format!("!{key}")),
        ("In", [value]) if is_set || value.is_empty() => Some(format!("{key}={value}")),
        ("NotIn", [value]) if is_set || value.is_empty() => Some(format!("{key}!={value}")),
        ("In", _) if is_set => Some(format!("{key} in ({})", values.join(","))),
        ("NotIn", _) if is_set => Some(format!("{key} notin ({})", values.join(","))),
        _ => None,
    }
}
