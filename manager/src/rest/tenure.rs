//! The nearness of content to its eviction. Only a peer knows that, so a few are asked: those with the least room.

use std::collections::HashSet;
use std::time::Duration;

use d7y_proto::observe::{Report, Task};
use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;

use crate::manager::App;

/// For one request.
const ASKED: usize = 5;
/// One that hangs does not hold up the list of holders for longer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The one that goes first, first.
const KEPT: [&str; 5] = ["cached", "preheated", "image", "pinned", "mounted"];

/// Retention of the part of some content that a peer would evict first.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct PeerTenure {
    pub cluster_id: i64,
    peer: String,
    /// `cached`; `preheated`, during a preheat's keep time; `image`, which is evicted when the node's image is removed or the disk is full; or `pinned` or `mounted`,
    /// which are not evicted. Content with `pinned_until` is evicted if the rest of the cache is not enough.
    kept: String,
    /// Seconds since the last use, or since the peer started.
    idle_seconds: u64,
    /// For cached content: approximately how many bytes of new data the peer can store before it evicts this content, unless it is used again.
    room_bytes: Option<u64>,
    /// For content that a preheat keeps or has pinned: the end of that, in seconds since 1970.
    pinned_until: Option<u64>,
}

/// The reports of some holders, each with its cluster and name.
pub(super) struct HolderReports(Vec<(i64, String, Report)>);

impl HolderReports {
    pub async fn of_the_fullest(app: &App, holders: Vec<(i64, &str)>) -> Self {
        let surveyed = app.survey.clusters();
        let mut known = Vec::new();
        for (id, name) in holders {
            let Some((peer, scheduler)) = surveyed.get(&id).and_then(|cluster| cluster.peer(name)) else {
                continue;
            };
            let Some(vitals) = &peer.vitals else { continue };
            known.push((vitals.store_limit_bytes.saturating_sub(vitals.store_bytes), id, name, scheduler));
        }
        known.sort_unstable_by_key(|(room, id, name, _)| (*room, *id, *name));
        known.dedup_by_key(|(_, id, name, _)| (*id, *name));
        let mut questions = Vec::new();
        for (_, id, name, scheduler) in known.into_iter().take(ASKED) {
            questions.push(async move {
                let report = tokio::time::timeout(TIMEOUT, app.survey.inspect(scheduler, name.to_owned()));
                Some((id, name.to_owned(), report.await.ok()?.ok()?))
            });
        }
        Self(join_all(questions).await.into_iter().flatten().collect())
    }

    /// Of these tasks (sha256:...), the nearest to eviction first.
    pub fn tenures(&self, tasks: &HashSet<String>) -> Vec<PeerTenure> {
        let mut first: Vec<_> = self
            .0
            .iter()
            .filter_map(|(id, name, report)| Some((*id, name, first_to_go(report, tasks)?)))
            .collect();
        first.sort_by_key(|(.., task)| nearness(task));
        let view = |(cluster_id, name, task): (i64, &String, &Task)| PeerTenure {
            cluster_id,
            peer: name.clone(),
            kept: task.kept.clone(),
            idle_seconds: task.idle_seconds,
            room_bytes: task.room_bytes,
            pinned_until: task.pinned_until,
        };
        first.into_iter().map(view).collect()
    }
}

/// Nothing of a peer that is too old to tell, or whose report may have left out just that one.
fn first_to_go<'a>(report: &'a Report, tasks: &HashSet<String>) -> Option<&'a Task> {
    let found: Vec<_> = report.tasks.iter().filter(|task| tasks.contains(&task.id)).collect();
    let is_sure = found.len() == tasks.len() || report.task_count == report.tasks.len() as u64;
    found.into_iter().min_by_key(|task| nearness(task)).filter(|task| is_sure && nearness(task).0.is_some())
}

fn nearness(task: &Task) -> (Option<usize>, u64) {
    (
        KEPT.iter().position(|kept| *kept == task.kept),
        task.room_bytes.or(task.pinned_until).unwrap_or(u64::MAX),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_stays_as_long_as_its_weakest_part() {
        let task = |(id, kept, room_bytes): (&str, &str, Option<u64>)| Task {
            id: id.into(),
            kept: kept.into(),
            room_bytes,
            ..Task::default()
        };
        let tasks =
            [("a", "mounted", None), ("b", "cached", Some(9)), ("c", "cached", Some(2)), ("d", "", None)];
        for (wanted, task_count, first) in [
            ("a", 4, Some("a")),
            ("abc", 900, Some("c")),
            ("abx", 4, Some("b")),
            ("abx", 900, None),
            ("d", 4, None),
        ] {
            let report = Report { tasks: tasks.map(task).to_vec(), task_count, ..Report::default() };
            let found = first_to_go(&report, &wanted.chars().map(String::from).collect());
            assert_eq!(found.map(|task| &*task.id), first, "{wanted} of {task_count}");
        }
    }
}
