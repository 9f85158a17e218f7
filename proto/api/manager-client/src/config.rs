use d7y_chassis::{Fault, Validate};
use d7y_types::is_address;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The section `manager` of whoever belongs to a manager's cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct ManagerConfig {
    /// The host:port of the manager's gRPC endpoint. If empty, no manager is used.
    pub address: String,
    /// Name of the cluster to join. If empty, a node joins the cluster whose scopes match it best, and other daemons join the
    /// default cluster.
    pub cluster: String,
    /// This node's data centre, which is matched against the clusters' scopes.
    pub idc: String,
    /// This node's location, which is matched against the clusters' scopes. The largest area comes first: `europe|de|fra`.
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
            faults.push(Fault::new("cluster", "requires manager.address"));
        }
        faults
    }
}
