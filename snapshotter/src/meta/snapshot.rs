use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use d7y_types::{Format, LayerRef, Sha256Digest};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub type Labels = BTreeMap<String, String>;

/// Names the snapshot's directory; never used twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SnapshotId(pub u64);

impl fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    View,
    Active,
    Committed,
}

impl Kind {
    /// As filters write it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::View => "view",
            Self::Active => "active",
            Self::Committed => "committed",
        }
    }
}

/// Seconds and nanoseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Timestamp(pub i64, pub u32);

impl Timestamp {
    pub fn now() -> Self {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Self(i64::try_from(since.as_secs()).unwrap_or(i64::MAX), since.subsec_nanos())
    }
}

/// What a snapshot takes on disk, without its parents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Usage {
    pub bytes: u64,
    pub inodes: u64,
}

/// A layer that the peer supplies: the snapshot has no directory of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RemoteLayer {
    pub layer: LayerRef,
    /// The chain id up to this layer (OCI image specification, config.md).
    pub chain_id: Sha256Digest,
    /// The manifest of the image that brought the layer.
    pub manifest: Sha256Digest,
    pub reference: String,
    /// A verified index has shown that the layer's tar has the diff id that the image's config claims. Until then the row
    /// is only a claim to its chain id, and yields to whoever proves his.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub proven: bool,
    /// The layer was pulled by a release that asked for no proof of access, so the peer may have none for its repository.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unchecked: bool,
    /// The image that brought the layer is for a 32-bit architecture.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_32_bit: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Snapshot {
    pub id: SnapshotId,
    /// Grows with each change: of two states of a row the later one.
    #[serde(default)]
    pub revision: u32,
    pub name: String,
    pub kind: Kind,
    /// Empty for none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub parent: String,
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    pub created: Timestamp,
    pub updated: Timestamp,
    /// Measured when an ordinary snapshot was committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<Usage>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote: Option<RemoteLayer>,
}

/// A snapshot and all its ancestors, the snapshot itself first.
pub type Chained = Vec<Arc<Snapshot>>;

/// A chain down to its Nydus bootstrap, if it has one: that has all files of the layers below.
pub fn visible(chain: &[Arc<Snapshot>]) -> &[Arc<Snapshot>] {
    let is_bootstrap = |row: &Arc<Snapshot>| {
        row.remote.as_ref().is_some_and(|remote| remote.layer.format == Format::NydusBootstrap)
    };
    chain.split_inclusive(is_bootstrap).next().unwrap_or_default()
}

/// For each visible row its layer, with the chain id under which it is mounted. A mount takes attributes from the layers below: where one of
/// those is unproven, its task counts too, so that nothing of a forged one stays with the true one's chain.
pub fn as_mounted(chain: &[Arc<Snapshot>]) -> Vec<Option<RemoteLayer>> {
    let keyed = mount_keys(chain).into_iter().zip(chain);
    keyed.map(|(key, row)| Some(RemoteLayer { chain_id: key?.1, ..row.remote.clone()? })).collect()
}

/// The tasks and chain ids of [`as_mounted`].
pub fn mount_keys(chain: &[Arc<Snapshot>]) -> Vec<Option<(Sha256Digest, Sha256Digest)>> {
    let mut unproven: Option<Sha256> = None;
    let key = |row: &Arc<Snapshot>| {
        let RemoteLayer { layer, chain_id, .. } = row.remote.as_ref()?;
        let with_below = |below: Sha256| Sha256Digest(below.chain_update(chain_id.0).finalize().into());
        let chain_id = unproven.clone().map_or(*chain_id, with_below);
        if layer.format.has_toc() {
            unproven.get_or_insert_default().update(layer.task().0);
        }
        Some((layer.task(), chain_id))
    };
    let mut keys: Vec<_> = visible(chain).iter().rev().map(key).collect();
    keys.reverse();
    keys
}
