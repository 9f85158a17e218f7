//! Files that no origin has: they are put into one peer, and found through the scheduler.
//!
//! An import is an opening that this peer leads without the core, so that nothing else stages the same task meanwhile. It is all or
//! nothing: a task that is whole, pinned and on the disk, or none.

use std::fs::File;
use std::sync::Arc;

use d7y_store::{StoreError, StoredTask};
use d7y_types::{Content, FileRef};

use super::Opener;
use super::openings::Join;
use crate::failure::{OpenFailure, internal};
use crate::origin::names::Asker;
use crate::progress::reporter::Reporter;
use crate::progress::{self, Outcome};
use crate::stored::digest_of;

/// The name of the mark that a seed leaves beside a copy that it has hashed and pinned. No repository has this name.
const PINNED: &str = "pinned import";

impl Opener {
    /// Reads `from`, which has to have the digest and the length of `file`. Dropped, it is broken off.
    pub async fn import(self: &Arc<Self>, file: FileRef, from: File) -> Result<(), OpenFailure> {
        let (task, content) = (file.task(), Content::from(file.clone()));
        let (progress, reporter) = loop {
            match self.openings.join(&content, Asker::Command)? {
                Join::Lead(progress, reporter) => break (progress, reporter),
                Join::Follow(progress) => drop(progress::outcome(progress).await),
            }
        };
        let (_ends_with_caller, this) = (reporter.given_up.clone().drop_guard(), self.clone());
        self.parts.tasks.detach("import a file", async move {
            let (opener, reports) = (this.clone(), reporter.clone());
            let keep = tokio::task::spawn_blocking(move || opener.keep_import(&file, &from, &reports));
            let kept = reporter.while_working(keep).await.map_err(internal).flatten();
            if let Ok(ready) = &kept {
                tracing::info!(%task, bytes = ready.content_bytes(), "imported a file");
                this.downloader.announce(ready);
            }
            this.openings.end(task, &reporter, kept.map_or_else(Outcome::Failed, Outcome::Ready));
        });
        progress::outcome(progress).await.map(drop)
    }

    fn keep_import(
        &self,
        file: &FileRef,
        from: &File,
        reporter: &Reporter,
    ) -> Result<Arc<StoredTask>, OpenFailure> {
        let task = match self.store.task(file.task()) {
            Some(known) if is_sound(&known) => known,
            known => {
                known.map(|known| self.store.drop_damaged(&known)).transpose().map_err(internal)?;
                self.origin_reads.import(file, from, reporter)?
            }
        };
        task.retain().and_then(|()| task.sync()).map_err(internal)?;
        Ok(task)
    }

    /// Has so many seeds begin to fetch a file that is here; returns the ids of those that do, or of one that refuses if all do.
    pub async fn replicate(&self, file: &Content, replicas: usize) -> Vec<String> {
        let seeds = self.parts.cluster.holders(file.task()).await.map(|told| told.seeds).unwrap_or_default();
        let (mut begun, mut refused) = (Vec::new(), None);
        for seed in seeds.into_iter().filter(|seed| *seed.peer_id != **self.parts.identity.name()) {
            // A plain opening would be refused: the seed takes the index from the very peer that asks for it.
            if begun.len() < replicas {
                match self.downloader.request_read(&seed.address, file, None, None).await {
                    Ok(_) => begun.push(seed.peer_id),
                    Err(_) => refused = Some(seed.peer_id),
                }
            }
        }
        if begun.is_empty() { Vec::from_iter(refused) } else { begun }
    }

    /// Resumes the checks that a restart of this seed has interrupted.
    pub(super) fn verify_stored_replicas(self: &Arc<Self>) {
        let layers = self.store.tasks();
        let replicas = layers.iter().filter(|task| self.parts.config.seed && !task.reference().has_origin());
        for replica in replicas.filter(|replica| replica.proven_at(PINNED).is_none()) {
            self.verify_replica(replica);
        }
    }

    /// Hashes a seed's copy of an import once it is whole, and pins it, because no origin has the file. It drops a copy with another digest:
    /// any member may sign the index of an import, and a wrong copy on a seed would fail every export.
    pub(super) fn verify_replica(self: &Arc<Self>, replica: &Arc<StoredTask>) {
        let (mut arrivals, replica) = (self.downloader.arrivals(replica.pack()), Arc::downgrade(replica));
        let (store, timeout) = (self.store.clone(), self.parts.config.origin_fallback_after);
        let verify = async move {
            while replica.upgrade().is_some_and(|task| !task.readable().is_full()) {
                // An eviction is not announced.
                let _ = tokio::time::timeout(timeout, arrivals.next(usize::MAX)).await;
            }
            let check = move || {
                let task = replica.upgrade()?;
                if is_sound(&task) {
                    let kept = task.retain().and_then(|()| task.sync());
                    let pinned = kept.and_then(|()| store.mark_proven(&task, PINNED));
                    let warn = |error: &StoreError| tracing::warn!(task = %task.digest(), %error, "failed to pin the copy of an imported file");
                    return pinned.inspect_err(warn).ok();
                }
                tracing::warn!(task = %task.digest(), "removing a copy of an imported file that does not match its digest");
                store.drop_damaged(&task).ok().map(drop)
            };
            let _ = tokio::task::spawn_blocking(check).await;
        };
        self.parts.tasks.background("verify the copy of an import", verify);
    }
}

/// A copy that is here may be another peer's word, or have been changed by the disk.
fn is_sound(task: &StoredTask) -> bool {
    task.readable().is_full() && digest_of(task).is_ok_and(|found| task.reference().accepts(found))
}
