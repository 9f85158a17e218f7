//! Files that come whole because a client has said so with a request for a part (`X-Dragonfly-Prefetch`).

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::Arc;

use d7y_chassis::tasks::OnEnd;
use d7y_origin::FileAccess;
use d7y_types::{Content, FileRef, Priority, TaskId};
use parking_lot::Mutex;

use crate::services::Services;
use d7y_peer_engine::priorities::unattended_lane;

/// Of more files only what is asked for comes.
const MAX_PREFETCHES: usize = 256;

/// Those that are under way.
#[derive(Default)]
pub struct Prefetches(Arc<Mutex<HashSet<TaskId>>>);

impl Prefetches {
    /// Nobody waits for it, and nobody is told when it fails.
    pub fn begin(&self, services: &Arc<Services>, file: FileRef, access: FileAccess, priority: Priority) {
        let (task, mut begun) = (file.task(), self.0.lock());
        if begun.len() >= MAX_PREFETCHES || !begun.insert(task) {
            return;
        }
        drop(begun);
        let (begun, own, stopping) =
            (self.0.clone(), services.engine.clone(), services.tasks.shutdown().stopping());
        let whole = async move {
            let opened = own.open_file(&Content::File(file), access).await.ok()?.ready().await.ok()?;
            own.make_whole(&opened, unattended_lane(priority)).await.ok()
        };
        services.tasks.spawn("the prefetch of a file", OnEnd::Expected, async move {
            if stopping.run_until_cancelled(whole).await.flatten().is_none() {
                tracing::debug!(%task, "failed to prefetch a file; its ranges will be fetched on demand");
            }
            begun.lock().remove(&task);
            Ok::<_, Infallible>(())
        });
    }
}
