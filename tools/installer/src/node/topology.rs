//! The peer's zone and rack, from its Node's labels.

use serde_json::{Value, json};

/// Kubernetes defines no label for racks.
const LABELS: [(&str, &str); 2] = [("zone", "topology.kubernetes.io/zone"), ("rack", "d7y.io/rack")];

/// The peer's settings that follow from the labels. Empty if the Node has none of them.
pub fn settings_of(node: &Value) -> Value {
    let mut settings = json!({});
    for (key, label) in LABELS {
        if let Some(value) = node["metadata"]["labels"][label].as_str() {
            settings["topology"][key] = value.into();
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_become_settings() {
        let with = |labels| settings_of(&json!({ "metadata": { "labels": labels } }));
        assert_eq!(with(Value::Null), json!({}));
        let labels = json!({ "topology.kubernetes.io/zone": "1", "d7y.io/rack": "r7", "other": "x" });
        assert_eq!(with(labels), json!({ "topology": { "zone": "1", "rack": "r7" } }));
    }
}
