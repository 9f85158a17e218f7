//! The volumes as `d7y status`, `d7y why` and the console show them.

use d7y_volume::Progress;
use serde::{Deserialize, Serialize};

use super::record::{PodName, Record, Records};
use super::wording::named;

/// One entry of `GET /volumes`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeView {
    pub pod: PodName,
    pub source: String,
    /// The time of the kubelet's first request. The other times count from it.
    pub unix_ms: u64,
    pub mounted_ms: Option<u64>,
    /// The time at which the pod could start.
    pub published_ms: Option<u64>,
    /// `None` if the mount does not answer.
    pub progress: Option<Progress>,
}

impl Records {
    /// The latest first. Blocks.
    pub(crate) fn views(&self) -> Vec<VolumeView> {
        let view = |Record { target, pod, source, asked_ms, mounted_ms, published_ms, .. }| VolumeView {
            pod,
            source,
            unix_ms: asked_ms,
            mounted_ms: mounted_ms.map(|at| at.saturating_sub(asked_ms)),
            published_ms: published_ms.map(|at| at.saturating_sub(asked_ms)),
            progress: Progress::of(&target).ok(),
        };
        self.all().into_iter().map(view).collect()
    }
}

impl VolumeView {
    /// The download's state in a few words, and the commit.
    pub fn state(&self) -> String {
        let Some(progress) = &self.progress else {
            return if self.mounted_ms.is_some() { "the mount does not answer" } else { "listing its files" }
                .to_owned();
        };
        let state =
            match (progress.complete_unix_ms.map(|at| at.saturating_sub(self.unix_ms)), &progress.error) {
                (Some(0), _) => "complete from the start".to_owned(),
                (Some(ms), _) => format!("complete after {:.1} s", ms as f64 / 1000.0),
                (None, Some(error)) => format!("the download fails, and is repeated: {error}"),
                (None, None) => "downloading".to_owned(),
            };
        match progress.version.as_ref().and_then(|version| version.revision.as_ref()) {
            Some(revision) => format!("{state}; {}", named(revision)),
            None => state,
        }
    }
}
