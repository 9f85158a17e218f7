use d7y_chassis::config::Fault;
use d7y_types::is_zone_name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct TopologyConfig {
    /// This peer's zone, such as eu-west-1a. Each zone imports about one copy of a layer or file. If empty, the scheduler places the peer by
    /// measured round-trip times. In host mode, the Helm chart's node agent sets it from the node's labels when the agent starts.
    pub zone: String,
    /// This peer's rack within its zone. Parents in the same rack are preferred.
    pub rack: String,
}

impl TopologyConfig {
    pub(super) fn faults(&self) -> impl Iterator<Item = Fault> {
        let names = [("topology.zone", &self.zone), ("topology.rack", &self.rack)];
        let wrong = names.into_iter().filter(|(_, name)| !name.is_empty() && !is_zone_name(name));
        wrong.map(|(key, _)| {
            Fault::new(key, "must have at most 63 letters, digits, hyphens, underscores and dots")
        })
    }
}
