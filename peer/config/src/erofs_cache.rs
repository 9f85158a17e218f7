//! The keys of the cache for containerd's own erofs snapshotter.

use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Whole layers as files in `erofs` below `store.directory`, which `layer_content_caches` of containerd 2.4 names.
#[derive(Debug, Clone, Default, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ErofsCacheConfig {
    /// Socket of the containerd that mounts the cache's entries, used to find which are in use. With null, no entry is written or
    /// removed.
    pub containerd: Option<PathBuf>,
}
