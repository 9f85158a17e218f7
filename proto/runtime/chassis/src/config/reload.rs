use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

/// Every key of a configuration with its value.
pub(crate) type Flat = BTreeMap<String, Value>;

/// The keys that differ between the configuration that holds and the one that was read.
pub(crate) fn changed_keys(held: &Flat, read: &Flat) -> Vec<String> {
    let keys = held.keys().chain(read.keys().filter(|key| !held.contains_key(*key)));
    keys.filter(|key| held.get(*key) != read.get(*key)).cloned().collect()
}

pub(crate) fn flat<T: Serialize>(config: &T) -> Flat {
    let mut keys = Flat::new();
    flatten(String::new(), serde_json::to_value(config).unwrap_or_default(), &mut keys);
    keys
}

fn flatten(key: String, value: Value, keys: &mut Flat) {
    match value {
        Value::Object(entries) => {
            for (name, inner) in entries {
                let key = if key.is_empty() { name } else { format!("{key}.{name}") };
                flatten(key, inner, keys);
            }
        }
        other => drop(keys.insert(key, other)),
    }
}
