use d7y_chassis::config::{ByteSize, Fault, Validate};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Most bytes per second of this peer, over all layers and files: 0 for no limit, else at least 1MiB. They act as a slower link does, on the reads of
/// containers too.
#[derive(Debug, Clone, Default, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RatesConfig {
    /// Maximum upload rate to other peers, in bytes per second; 0 for no limit.
    pub upload: ByteSize,
    /// Maximum upload rate of one file or layer to all peers together, in bytes per second; 0 for no limit.
    pub task_upload: ByteSize,
    /// Maximum download rate from other peers, in bytes per second; 0 for no limit.
    pub download: ByteSize,
    /// Maximum download rate from origins, in bytes per second; 0 for no limit. Requests that the proxy only forwards are not counted.
    pub back_to_source: ByteSize,
}

impl Validate for RatesConfig {
    fn validate(&self) -> Vec<Fault> {
        let rates = [
            ("upload", self.upload),
            ("taskUpload", self.task_upload),
            ("download", self.download),
            ("backToSource", self.back_to_source),
        ];
        let low = rates.into_iter().filter(|(_, rate)| (1..1 << 20).contains(&rate.as_u64()));
        low.map(|(key, _)| {
            Fault::new(key, "must be at least 1MiB, or 0 for no limit; a slower peer would appear to hang")
        })
        .collect()
    }
}
