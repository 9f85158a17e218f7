//! Shows failed preheats where operators look: in Kubernetes Events, and in a metric that names the peers.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::{Duration, Instant};

use d7y_manager_db::PlacementState;
use d7y_manager_db::entity::job;
use parking_lot::Mutex;
use serde_json::Value;

use super::order::Terms;
use super::warm_up::NOBODY;
use crate::manager::Manager;
use crate::metrics::ByPeer;

/// The least interval between two warnings about one subject. Kubernetes keeps an Event for an hour.
const WARN_EVERY: Duration = Duration::from_secs(1800);
/// The peers that have a series in the metric. An autoscaler makes new names without end.
const MAX_PEERS: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Failures {
    /// The times of the recent warnings. The limits on automatic jobs bound their number.
    warned: Mutex<HashMap<String, Instant>>,
    /// The oldest first.
    peers: Mutex<VecDeque<ByPeer>>,
}

impl Manager {
    pub(crate) async fn report_failure(&self, job: &job::Model) {
        let Terms { args, waiting_pod, .. } = Terms::of(job).unwrap_or_default();
        let image = &args.url;
        if let Some(pod) = &waiting_pod {
            // The job's note can name other tenants' nodes and content, and a pod's author must not raise alerts.
            let message = format!(
                "d7y could not prepare {image}, so this pod will download it when it starts. Check the name. \
                 For a private image, ask your administrator to name a pull secret in the value pullSecrets of d7y's chart."
            );
            return self.warn(Some(pod), "PreheatFailed", image, &message).await;
        }
        let rows = self.db.placements(job.id).await.unwrap_or_default();
        let failed = rows.into_iter().filter(|row| row.state == PlacementState::Failed);
        self.note_failed_peers(failed.map(|row| row.peer).collect());
        if job.user_id == NOBODY {
            let message = format!(
                "Cannot preheat {image}. Check the chart's values warmUp.images, follow and pullSecrets. Job {}: {}",
                job.id, job.note
            );
            self.warn(None, "PreheatFailed", image, &message).await;
        }
    }

    /// Logs the message and records it as an Event, unless the subject has had this warning recently.
    pub(super) async fn warn(&self, pod: Option<&Value>, reason: &str, subject: &str, message: &str) {
        {
            let (mut warned, key) = (self.failures.warned.lock(), format!("{pod:?} {reason} {subject}"));
            warned.retain(|_, at| at.elapsed() < WARN_EVERY);
            if warned.contains_key(&key) {
                return;
            }
            warned.insert(key, Instant::now());
        }
        tracing::warn!("{message}");
        if let Some(kubernetes) = &self.kubernetes {
            kubernetes.warn(pod, reason, message).await;
        }
    }

    fn note_failed_peers(&self, peers: BTreeSet<String>) {
        let (times, now) = (&self.metrics.preheat_failures, self.clock.wall().0 / 1000);
        if peers.is_empty() {
            times.get_or_create(&ByPeer::default()).set(now);
        }
        let mut known = self.failures.peers.lock();
        for peer in peers {
            let label = ByPeer { peer };
            times.get_or_create(&label).set(now);
            known.retain(|other| *other != label);
            known.push_back(label);
        }
        let excess = known.len().saturating_sub(MAX_PEERS);
        for label in known.drain(..excess) {
            times.remove(&label);
        }
    }
}
