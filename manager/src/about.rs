//! The facts about this process that its settings page and the support bundle show.

use std::sync::Arc;

use d7y_chassis::metrics::Registry;
use serde_json::Value;

use crate::config::Config;

#[derive(Debug)]
pub(crate) struct About {
    /// As at the start; secrets are masked.
    pub configuration: Value,
    pub registry: Arc<Registry>,
}

impl About {
    pub fn new(config: &Config, registry: Registry) -> Self {
        Self { configuration: serde_json::to_value(config).unwrap_or_default(), registry: Arc::new(registry) }
    }
}
