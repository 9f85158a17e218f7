//! The stored content, as operators and the snapshotter see it.
//!
//! [`Cache`] lists, pins and removes tasks, and keeps the scheduler's `inventory` true. [`completion`] makes this node's images
//! complete, and `images` removes their layers when they go.

pub mod completion;
mod images;
mod inventory;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use d7y_origin::is_resumable;
use d7y_peer_core::TaskEvent;
use d7y_proto::scheduler::inventory::State;
use d7y_store::{DiskState, Hold, InUse, Page, Removed, Room, Store, StoredTask, Tenure, Usage};
use d7y_types::{Content, FileRef, FileVersion, TaskId};

use crate::config::EngineParts;
use crate::failure::OpenFailure;
use crate::fetch::downloader::Downloader;
use crate::index::Opener;
use crate::stored;

/// The store announces no changes, so the inventory, the metrics and the EROFS cache check it this often.
pub const CHECK_STORE_EVERY: Duration = Duration::from_secs(2);

pub struct Cache {
    store: Arc<Store>,
    parts: EngineParts,
    opener: Arc<Opener>,
    downloader: Arc<Downloader>,
}

/// An operator's change to a stored file.
#[derive(Debug, Clone, Copy)]
pub enum FileChange {
    Remove,
    Pin,
    Unpin,
}

impl Cache {
    pub(crate) fn new(store: &Arc<Store>, parts: &EngineParts, opener: &Arc<Opener>) -> Arc<Self> {
        let (_, downloader) = opener.owners();
        Arc::new(Self { store: store.clone(), parts: parts.clone(), opener: opener.clone(), downloader })
    }

    pub fn disk_state(&self) -> DiskState {
        self.store.disk_state()
    }

    pub fn usage(&self) -> Usage {
        self.store.usage()
    }

    /// The task, if it is in use. This counts as a use, so other tasks are evicted first.
    pub fn task(&self, task: TaskId) -> Option<Arc<StoredTask>> {
        self.store.task(task)
    }

    /// The same, or a small file that has to be read from the disk first.
    pub async fn load(&self, task: TaskId) -> Option<Arc<StoredTask>> {
        stored::load(&self.store, task).await
    }

    /// All tasks that are in use.
    pub fn tasks(&self) -> Vec<Arc<StoredTask>> {
        self.store.tasks()
    }

    /// The same, each with the reason why it stays. Blocks.
    pub fn outlook(&self) -> Vec<(Arc<StoredTask>, Tenure)> {
        self.store.budget().outlook()
    }

    /// One page of all tasks. Page 0 has those in use, the most recent first; later pages have about `small_files` each. Blocks.
    pub fn page(&self, from: u64, small_files: usize) -> Page {
        if from != 0 {
            return self.store.page(from, small_files);
        }
        Page {
            tasks: by_last_use(&self.store).iter().map(|task| task.summary()).collect(),
            next: Some(u64::MAX),
        }
    }

    pub fn mounted(&self) -> BTreeSet<TaskId> {
        self.store.pinned_tasks()
    }

    /// Replaces the list of mounted layers. Their missing chunks are fetched, also after a restart of the peer.
    pub fn set_mounted(self: &Arc<Self>, mut tasks: BTreeSet<TaskId>) {
        let before = self.store.pin(tasks.iter().copied());
        // A layer was in use until it is unmounted.
        before.iter().filter(|task| !tasks.contains(task)).for_each(|task| drop(self.store.task(*task)));
        tasks.retain(|task| !before.contains(task));
        let this = self.clone();
        self.parts.tasks.detach("engage pinned layers", async move {
            for layer in tasks.into_iter().filter_map(|task| this.store.task(task)) {
                // A mounted layer keeps its index in memory, because the file may be damaged when it is needed.
                let _ = this.downloader.wake(&layer).await;
                this.downloader.engage(&layer).await;
            }
        });
    }

    /// Blocks.
    pub fn room_for_files(&self) -> Room {
        self.store.budget().room_for_files()
    }

    /// Keeps the files of a pod's volume, by task and size, from eviction. Blocks.
    pub fn hold_if_fitting(&self, files: &HashMap<TaskId, u64>) -> Result<Hold, Room> {
        self.store.budget().hold_if_fitting(files)
    }

    /// The same for a volume that is in use already.
    pub fn hold(&self, files: &HashMap<TaskId, u64>) -> Hold {
        self.store.budget().hold(files)
    }

    pub async fn change(&self, file: Arc<StoredTask>, change: FileChange) -> Result<(), OpenFailure> {
        let store = self.store.clone();
        stored::on_disk(move || match change {
            FileChange::Remove => store.drop_damaged(&file).map(drop),
            FileChange::Pin => file.retain(),
            FileChange::Unpin => file.release(),
        })
        .await
    }

    /// Removes a preheated task unless it is in use, and tells the scheduler. `own_holds` counts the caller's own preheat holds on it.
    pub async fn remove_unused(&self, task: TaskId, own_holds: usize) -> Result<Removed, OpenFailure> {
        if self.opener.openings().is_running(task) {
            return Ok(Removed::Stays(InUse::Downloading));
        }
        let store = self.store.clone();
        let removed = stored::on_disk(move || store.budget().remove_unused(task, own_holds)).await?;
        if let Removed::Freed(bytes @ 1..) = removed {
            tracing::info!(%task, bytes, "removed preheated content from the cache");
            self.parts.cluster.announce(task, State::None);
        }
        Ok(removed)
    }

    /// Ends the openings of a stopped preheat's tasks that nothing else needs, as soon as no client waits for them.
    pub fn stop_openings(&self, tasks: &[TaskId]) {
        self.unneeded(tasks).into_iter().for_each(|task| self.opener.openings().stop(task));
    }

    /// The same for tasks that have an index. Stored pieces stay as ordinary cache.
    pub async fn stop_downloads(&self, tasks: &[TaskId]) {
        for task in self.unneeded(tasks) {
            self.downloader.fetcher().tell(task, TaskEvent::Stopped).await;
        }
    }

    fn unneeded(&self, tasks: &[TaskId]) -> Vec<TaskId> {
        tasks.iter().copied().filter(|task| !self.store.budget().is_needed(*task)).collect()
    }

    pub fn is_pinned_by_preheat(&self, task: TaskId) -> bool {
        self.store.budget().is_pinned_by_preheat(task)
    }

    /// The version of the same file that was used last, of those that are here; of small ones at rest, the one that came last.
    pub async fn last_version(&self, wanted: &FileRef) -> Option<FileVersion> {
        let (store, wanted) = (self.store.clone(), wanted.clone());
        let find = move || {
            let tasks = by_last_use(&store);
            let content = Content::File(wanted.clone());
            let known =
                tasks.iter().map(|task| task.reference().clone()).chain(store.small_versions(&content));
            let mut files = known.filter_map(|known| match known {
                Content::File(file) => Some(file),
                Content::Layer(_) => None,
            });
            let is_same = |file: &FileRef| {
                FileRef { version: wanted.version.clone(), is_proxied: false, ..file.clone() } == wanted
                    && (file.digest.is_some()
                        || (file.version.bytes.is_some() && is_resumable(&file.version, None)))
            };
            files.find(is_same).map(|file| file.version)
        };
        tokio::task::spawn_blocking(find).await.ok()?
    }
}

fn by_last_use(store: &Store) -> Vec<Arc<StoredTask>> {
    let mut tasks = store.tasks();
    tasks.sort_by_cached_key(|task| Reverse(task.last_use()));
    tasks
}
