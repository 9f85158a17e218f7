//! The volumes as `d7y status`, `d7y why`, the console and a pod's Events show them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::confine::memory_limits;
use super::record::{PodName, Record, Records};
use crate::agent::{self, FailingVolume, Request};
use d7y_volume::Progress;

/// The interval at which running pods' volumes are checked for failing downloads.
const REPORT_EVERY: Duration = Duration::from_secs(15);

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
    /// The download's state in a few words.
    pub fn state(&self) -> String {
        let Some(progress) = &self.progress else {
            return if self.mounted_ms.is_some() { "the mount does not answer" } else { "listing its files" }
                .to_owned();
        };
        match (progress.complete_unix_ms.map(|at| at.saturating_sub(self.unix_ms)), &progress.error) {
            (Some(0), _) => "complete from the start".to_owned(),
            (Some(ms), _) => format!("complete after {:.1} s", ms as f64 / 1000.0),
            (None, Some(error)) => format!("the download fails, and is repeated: {error}"),
            (None, None) => "downloading".to_owned(),
        }
    }
}

/// Has the agent record an Event for each running pod whose volume has failed. It never returns.
pub(crate) async fn report_failures(records: Records) {
    loop {
        tokio::time::sleep(REPORT_EVERY).await;
        let records = records.clone();
        let views = tokio::task::spawn_blocking(move || records.views()).await.unwrap_or_default();
        let has_failed =
            |view: &VolumeView| view.progress.as_ref().is_none_or(|progress| progress.error.is_some());
        for view in views.into_iter().filter(|view| view.published_ms.is_some() && has_failed(view)) {
            let mut message = format!("The volume {}: {}.", view.source, view.state());
            if view.progress.is_none() {
                message += &format!(
                    " It may have run out of memory: {}. If this lasts, recreate the pod.",
                    memory_limits()
                );
            }
            let PodName { namespace, name, uid } = view.pod;
            // A node need not have an agent.
            let _ = agent::ask(&Request::Volume(FailingVolume { namespace, name, uid, message })).await;
        }
    }
}
