//! Fetches the snapshots of the repositories whose files a preheat names, so that those files load while their hub is down.

use std::collections::BTreeMap;
use std::time::Duration;

use d7y_origin::{FileAccess, Snapshot};
use d7y_types::{Content, Lane, TaskId};

use crate::services::Services;

/// A preheat names the files of one repository.
const MAX_SNAPSHOTS: usize = 4;
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns their tasks. A failure is no failure of the job: the first load fetches the snapshot then.
pub(super) async fn fetch(services: &Services, files: &[Content]) -> Vec<TaskId> {
    let snapshots: BTreeMap<_, _> =
        files.iter().filter_map(Snapshot::kept_for).map(|it| (it.task(), it)).collect();
    let mut tasks = Vec::new();
    for (task, snapshot) in snapshots.into_iter().take(MAX_SNAPSHOTS) {
        let fetching = services.engine.files.spread(snapshot, FileAccess::of_stranger(), Lane::Preheat, 0);
        let _ = tokio::time::timeout(SNAPSHOT_TIMEOUT, Box::pin(fetching)).await;
        tasks.push(task);
    }
    tasks
}
