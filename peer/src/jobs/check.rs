//! Answers whether this peer has all content of some preheats now, and begins their keep time if so.

use std::sync::Arc;

use d7y_proto::scheduler::Answer;

use super::holdings::Holdings;
use super::job::{self, Job};
use crate::services::Services;

/// `asked` has each job's name, with the job if this peer knows it. `problem` is the reason why this host can use no content. Blocks.
pub(super) fn answer(
    services: &Services,
    holdings: &Holdings,
    asked: Vec<(String, Option<Arc<Job>>)>,
    problem: Option<String>,
    skips_keep: bool,
) -> Answer {
    let (mut complete, mut lacking_jobs) = (Vec::new(), Vec::new());
    for (name, job) in asked {
        match job.filter(|job| is_complete(services, holdings, job)) {
            Some(job) => complete.push(job),
            None => lacking_jobs.push(name),
        }
    }
    let blocklist = services.engine.access.blocklist();
    let blocked =
        || complete.iter().flat_map(|job| job.plan.tasks()).find_map(|it| blocklist.admit(it).err());
    let mut problem = problem.or_else(|| blocked().map(|failure| failure.message));
    if problem.is_none() && lacking_jobs.is_empty() && !skips_keep {
        problem = job::keep(holdings, &complete).err().map(|error| error.to_string());
    }
    Answer { lacking_jobs, problem: problem.unwrap_or_default(), ..Answer::default() }
}

fn is_complete(services: &Services, holdings: &Holdings, job: &Job) -> bool {
    job.has_finished()
        // A snapshotter may have started since the order.
        && job.plan.forms == services.forms(job.order.wants_blobs)
        && job.plan.tasks().all(|content| holdings.has_whole(content))
}
