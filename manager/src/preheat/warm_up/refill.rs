//! Decides which of the nodes that lack a warm-up image get a job for it now. It has no I/O and no clock.
//!
//! The wait grows with a node's recent jobs, whatever their outcome. A job that succeeds for a node which then loses the image again
//! costs as much as one that fails for lack of space.

use std::collections::BTreeSet;
use std::time::Duration;

/// The wait after a node's first job. Each further job multiplies it by [`GROWTH`].
const FIRST_WAIT: Duration = Duration::from_secs(60);
const GROWTH: u32 = 4;
/// After a job that may have downloaded the image.
const MAX_WAIT: Duration = Duration::from_secs(6 * 3600);
/// After a job that got no manifest. It cost one request, and the node should be warm soon after the registry is back.
const MAX_WAIT_FOR_REGISTRY: Duration = Duration::from_secs(15 * 60);
/// Older jobs do not lengthen the wait.
const REMEMBERED_FOR: Duration = Duration::from_secs(24 * 3600);

/// An earlier job for the same image and platform.
#[derive(Debug)]
pub(super) struct Attempt {
    pub nodes: BTreeSet<String>,
    /// `None` while it runs.
    pub ended_ago: Option<Duration>,
    pub has_manifest: bool,
}

/// `attempts` has the newest first.
pub(super) fn is_due(node: &str, attempts: &[Attempt]) -> bool {
    let is_recent = |attempt: &&Attempt| attempt.ended_ago.is_none_or(|ago| ago < REMEMBERED_FOR);
    let own: Vec<_> = attempts.iter().filter(|it| it.nodes.contains(node)).filter(is_recent).collect();
    let Some(last) = own.first() else { return true };
    let earlier = own.iter().skip(1).filter(|it| it.has_manifest == last.has_manifest);
    let wait = earlier.fold(FIRST_WAIT, |wait, _| wait.saturating_mul(GROWTH));
    let limit = if last.has_manifest { MAX_WAIT } else { MAX_WAIT_FOR_REGISTRY };
    last.ended_ago.is_some_and(|ago| ago >= wait.min(limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The minutes at which a node that never keeps the image gets a job.
    fn jobs(minutes: u64, is_registry_up: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut jobs = Vec::new();
        for now in 0..minutes {
            let attempt = |at: &u64| Attempt {
                nodes: ["a".to_owned()].into(),
                ended_ago: Some(Duration::from_secs((now - at) * 60)),
                has_manifest: is_registry_up(*at),
            };
            let attempts: Vec<_> = jobs.iter().rev().map(attempt).collect();
            assert!(is_due("b", &attempts), "one node does not delay another");
            jobs.extend(is_due("a", &attempts).then_some(now));
        }
        jobs
    }

    #[test]
    fn a_node_that_keeps_losing_the_image_gets_few_jobs() {
        let jobs = jobs(7 * 1440, |_| true);
        assert_eq!(jobs[..7], [0, 1, 5, 21, 85, 341, 701]);
        assert!(jobs.windows(2).all(|pair| pair[1] - pair[0] <= 360), "{jobs:?}");
        assert!(jobs[7..].windows(7).all(|seven| seven[6] - seven[0] >= 1440), "{jobs:?}");
    }

    #[test]
    fn a_registry_outage_does_not_lengthen_later_waits() {
        assert_eq!(jobs(75, |now| now >= 60), [0, 1, 5, 20, 35, 50, 65, 66, 70]);
    }

    #[test]
    fn a_running_job_is_not_repeated() {
        assert!(!is_due(
            "a",
            &[Attempt { nodes: ["a".to_owned()].into(), ended_ago: None, has_manifest: true }]
        ));
    }
}
