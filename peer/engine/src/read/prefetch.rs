//! Downloads whole files that no client waits for.

use std::sync::Arc;

use d7y_origin::FileAccess;
use d7y_types::{Content, FileRef, Lane, Priority};

use super::Files;
use crate::priorities::unattended_lane;

/// Of more files only what is asked for comes.
const MAX_PREFETCHES: usize = 256;

impl Files {
    /// Downloads a file in the background, because a client has said so with a request for a part (`X-Dragonfly-Prefetch`).
    pub fn prefetch(self: &Arc<Self>, file: FileRef, access: FileAccess, priority: Priority) {
        let (task, mut begun) = (file.task(), self.prefetches.lock());
        if begun.len() >= MAX_PREFETCHES || !begun.insert(task) {
            return;
        }
        drop(begun);
        let this = self.clone();
        self.parts.tasks.background("the prefetch of a file", async move {
            if this.spread(file, access, unattended_lane(priority), 0).await.is_none() {
                tracing::debug!(%task, "failed to prefetch a file; its ranges will be fetched on demand");
            }
            this.prefetches.lock().remove(&task);
        });
    }

    /// Downloads a file to this peer, and has `replicas` seeds open it too. Returns `None` if that fails.
    pub async fn spread(&self, file: FileRef, access: FileAccess, lane: Lane, replicas: u8) -> Option<()> {
        let file = Content::File(file);
        let task = self.opener.open_file(&file, access).await.ok()?.ready().await.ok()?;
        self.opener.open_on_seeds(&file, replicas).await;
        self.downloader.make_whole(&task, lane).await.ok().map(drop)
    }
}
