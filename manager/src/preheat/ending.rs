//! The end of jobs: in the database, at the schedulers, and as a span.

use std::time::{Duration, Instant};

use d7y_chassis::spans::About;
pub(super) use d7y_manager_db::Ending;
use d7y_manager_db::entity::job;
use d7y_manager_db::{DbError, JobState, Kind};
use d7y_proto::scheduler::EndPreheatRequest;

use super::driver::Site;
use super::order::{CANCELLED, OUT_OF_TIME, Terms, is_removal};
use super::place::order_name;
use crate::manager::Manager;

impl Site {
    /// Ends pending jobs, all or none, and tells their schedulers.
    pub async fn end(&self, endings: &[Ending]) -> Result<(), DbError> {
        let Manager { db, clock, .. } = &*self.manager;
        db.end_jobs(endings, (clock.wall(), clock.steady())).await?;
        for Ending { job, state, note } in endings {
            tracing::info!(job, ?state, note, "a preheat job has ended");
            if let Some(job) = db.job(*job).await? {
                trace(&self.manager, &job);
                self.tell_end(&job).await;
                if job.state == JobState::Failure && !is_removal(&job) {
                    self.manager.report_failure(&job).await;
                }
            }
        }
        Ok(())
    }

    pub async fn fail(&self, job: &job::Model, note: String) -> Result<(), DbError> {
        self.end(&[Ending { job: job.id, state: JobState::Failure, note }]).await
    }

    /// Tells the schedulers of a job that has ended. Its slower peers use the rest of its time, unless it was cancelled.
    pub async fn tell_end(&self, job: &job::Model) {
        let stops = job.state == JobState::Failure
            && [CANCELLED, OUT_OF_TIME].iter().any(|it| job.note.starts_with(it));
        let left = u32::try_from(job.deadline_at.saturating_sub(job.updated_at) / 1000).unwrap_or(0);
        let Terms { resolution, keep_seconds, .. } = Terms::of(job).unwrap_or_default();
        let (variants, finish_seconds) = (resolution.variants.len().max(1), if stops { 0 } else { left });
        let succeeded = job.state == JobState::Success && keep_seconds > 0;
        let (alive, clusters) =
            (self.manager.alive(Kind::Scheduler).await.unwrap_or_default(), job.cluster_ids());
        for scheduler in alive.iter().filter(|row| clusters.contains(&row.cluster_id)) {
            for variant in 0..variants {
                let end = EndPreheatRequest { job: order_name(job, variant), finish_seconds, succeeded };
                self.schedulers.end(&scheduler.address, end).await;
            }
        }
    }
}

/// One span from the job's creation to its end, whichever managers have driven it.
fn trace(manager: &Manager, job: &job::Model) {
    let took =
        Duration::from_millis(u64::try_from(job.updated_at.saturating_sub(job.created_at)).unwrap_or(0));
    let (Some(span), Some(began)) = (manager.spans.own_root(), Instant::now().checked_sub(took)) else {
        return;
    };
    manager.spans.write(span.at(began), took, || {
        let manifest = job.manifest.clone().unwrap_or_default();
        let about = About::new("preheat").text("d7y.job", job.id).text("d7y.manifest", manifest);
        about.error((job.state != JobState::Success).then_some(&job.note))
    });
}
