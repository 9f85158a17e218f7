//! Removes the content of a preheat from this peer (`d7y preheat rm`).

use std::sync::Arc;

use d7y_origin::Snapshot;
use d7y_peer_engine::cache::Cache;
use d7y_peer_engine::failure::chain;
use d7y_proto::scheduler::RemovedPart;
use d7y_store::{Removed, Store};
use d7y_types::{Content, TaskId};

use super::plan::JobPlan;

/// Ends the content's pin and keep time, and removes each part that nothing else needs. The plan has all forms of each part.
pub(super) async fn remove(
    cache: &Cache,
    store: &Arc<Store>,
    plan: &JobPlan,
) -> Result<Vec<RemovedPart>, String> {
    let (store, content) = (store.clone(), plan.content.clone());
    let released = tokio::task::spawn_blocking(move || store.budget().release_preheated(&content)).await;
    released.map_err(|panic| chain(&panic))?.map_err(|error| error.to_string())?;
    let (mut parts, mut staying) = (Vec::new(), Vec::new());
    for tasks in &plan.parts {
        let part = remove_part(cache, tasks.iter().map(Content::task).collect()).await?;
        staying.extend(tasks.iter().filter(|_| !part.kept_because.is_empty()).cloned());
        parts.push(part);
    }
    if !plan.snapshots.is_empty() {
        // Other cached files of the same commit need its snapshot too.
        staying.extend(cache.tasks().iter().map(|task| task.reference().clone()));
        let needed: Vec<_> = staying.iter().filter_map(Snapshot::kept_for).map(|it| it.task()).collect();
        for snapshot in plan.snapshots.iter().filter(|snapshot| !needed.contains(&snapshot.task())) {
            remove_part(cache, vec![snapshot.task()]).await?;
        }
    }
    Ok(parts)
}

/// A blob stays if its layer does.
async fn remove_part(cache: &Cache, tasks: Vec<TaskId>) -> Result<RemovedPart, String> {
    let mut freed_bytes = 0;
    for task in tasks {
        match cache.remove_unused(task, 0).await.map_err(|failure| failure.message)? {
            Removed::Freed(bytes) => freed_bytes += bytes,
            Removed::Stays(reason) => {
                return Ok(RemovedPart { freed_bytes, kept_because: reason.to_string() });
            }
        }
    }
    Ok(RemovedPart { freed_bytes, kept_because: String::new() })
}
