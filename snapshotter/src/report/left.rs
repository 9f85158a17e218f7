//! `GET /left`: the layers that were left to containerd, and why, for `d7y image status`.

use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use d7y_types::Sha256Digest;
use lru::LruCache;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::metrics::PrepareOutcome;

/// Layers that are remembered; the one that was left longest ago goes first.
const MAX_REMEMBERED: NonZeroUsize = NonZeroUsize::new(256).expect("it is not zero");

/// Layers of one image are asked for one right after the other.
const UNKNOWN_STANDS: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LeftView {
    pub reference: String,
    /// Digest of the manifest.
    pub manifest: String,
    /// `sha256:...`; absent when its media type is not that of a tar layer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layer: Option<String>,
    /// As in the metric `d7y_snapshotter_prepares_total`.
    pub outcome: String,
    pub why: String,
}

/// What was left since the snapshotter started, by chain id. Of an image only the first layer: those above it go with it.
#[derive(Debug)]
pub struct Left {
    first: Mutex<LruCache<Sha256Digest, LeftView>>,
    /// Layers of which nobody could tell whose they are, and when.
    unknown: Mutex<LruCache<Sha256Digest, (PrepareOutcome, Instant)>>,
}

impl Default for Left {
    fn default() -> Self {
        Self {
            first: Mutex::new(LruCache::new(MAX_REMEMBERED)),
            unknown: Mutex::new(LruCache::new(MAX_REMEMBERED)),
        }
    }
}

impl Left {
    pub fn add(&self, chain_id: Sha256Digest, left: LeftView) {
        self.first.lock().put(chain_id, left);
    }

    /// Notes that nobody could tell whose layer this is; true when it lies on one of which that was so a moment ago.
    pub fn is_unknown(&self, chain_id: Sha256Digest, parent: &str, outcome: PrepareOutcome) -> bool {
        self.unknown.lock().put(chain_id, (outcome, Instant::now()));
        self.unknown_below(parent) == Some(outcome)
    }

    /// What came of asking whose layer the parent is, if nobody could tell a moment ago.
    pub fn unknown_below(&self, parent: &str) -> Option<PrepareOutcome> {
        let unknown = self.unknown.lock();
        let (outcome, at) = unknown.peek(&parent.parse().ok()?)?;
        (at.elapsed() < UNKNOWN_STANDS).then_some(*outcome)
    }

    /// A later pull found it to be lazy.
    pub fn is_lazy(&self, chain_id: Sha256Digest) {
        self.first.lock().pop(&chain_id);
    }

    /// The latest first.
    pub fn view(&self) -> Vec<LeftView> {
        self.first.lock().iter().map(|(_, left)| left.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_are_shown_until_they_are_lazy() {
        let left = Left::default();
        let layer = |why: u32| LeftView {
            reference: "r.example/app:1".into(),
            manifest: "sha256:00".into(),
            layer: None,
            outcome: "NotTaken".into(),
            why: why.to_string(),
        };
        let chain_id = |number: u32| {
            let mut digest = [0; 32];
            digest[..4].copy_from_slice(&number.to_be_bytes());
            Sha256Digest(digest)
        };
        (0..300).for_each(|number| left.add(chain_id(number), layer(number)));
        left.is_lazy(chain_id(299));
        let shown: Vec<_> = left.view().into_iter().map(|left| left.why).collect();
        assert_eq!((shown.len(), shown[0].as_str()), (255, "298"));
    }
}
