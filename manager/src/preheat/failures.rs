//! Shows failed preheats where operators look: in Kubernetes Events, and in a metric that names the peers.

use d7y_manager_db::PlacementState;
use d7y_manager_db::entity::job;
use serde_json::Value;

use super::order::Terms;
use super::warm_up::NOBODY;
use crate::manager::Manager;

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
        self.failures.note_peers(
            failed.map(|row| row.peer).collect(),
            &self.metrics,
            self.clock.wall().0 / 1000,
        );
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
        if !self.failures.is_warning_due(format!("{pod:?} {reason} {subject}")) {
            return;
        }
        tracing::warn!("{message}");
        if let Some(kubernetes) = &self.kubernetes {
            kubernetes.warn(pod, reason, message).await;
        }
    }
}
