use d7y_chassis::{Fault, Validate};
use d7y_types::is_address;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The section `manager` of whoever belongs to a manager's cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct ManagerConfig {
    /// host:port of the manager's gRPC; without a manager when empty.
    pub address: String,
    /// Name of the cluster that this belongs to. When empty, a node gets the one whose scopes fit it best, all others the default one.
    pub cluster: String,
    /// The data centre of this node, for clusters' scopes.
    pub idc: String,
    /// The place of this node for clusters' scopes, from the largest area down: `europe|de|fra`.
    pub location: String,
}

impl ManagerConfig {
    pub fn is_set(&self) -> bool {
        !self.address.is_empty()
    }
}

impl Validate for ManagerConfig {
    fn validate(&self) -> Vec<Fault> {
        let mut faults = Vec::new();
        if self.is_set() && !is_address(&self.address) {
            faults.push(Fault::new("address", format!("{:?} is not of the form host:port", self.address)));
        }
        if !self.is_set() && !self.cluster.is_empty() {
            faults.push(Fault::new("cluster", "is of no use without manager.address"));
        }
        faults
    }
}
