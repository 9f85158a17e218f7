//! The snapshots of the repositories whose files a preheat names, with which those files load while their hub is down.

use std::collections::BTreeMap;
use std::time::Duration;

use d7y_origin::{FileAccess, Snapshot};
use d7y_types::{Content, FileRef, Lane};

use crate::services::Services;

/// A preheat names the files of one repository.
const MAX_SNAPSHOTS: usize = 4;
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn of(files: &[Content]) -> Vec<FileRef> {
    let snapshots: BTreeMap<_, _> =
        files.iter().filter_map(Snapshot::kept_for).map(|it| (it.task(), it)).collect();
    snapshots.into_values().take(MAX_SNAPSHOTS).collect()
}

/// A failure is no failure of the job: the first load fetches the snapshot then.
pub(super) async fn fetch(services: &Services, snapshots: &[FileRef]) {
    let files = &services.engine.files;
    for snapshot in snapshots.iter().filter(|snapshot| !files.is_here(snapshot.task())) {
        let fetching = files.spread(snapshot.clone(), FileAccess::of_stranger(), Lane::Preheat, 0);
        let _ = tokio::time::timeout(SNAPSHOT_TIMEOUT, Box::pin(fetching)).await;
    }
}
