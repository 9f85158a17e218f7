//! Limits the blobs that are downloaded at once for an image whose registry serves them itself, as containerd does for each pull.
//!
//! The blobs of a repository whose image is not known count as one image.
//! Several seeds also take turns at their scheduler, because each reads some of an image's layers.

use std::sync::{Arc, Weak};

use d7y_types::{LayerRef, PLAIN_DOWNLOADS, Sha256Digest};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::net::budget::{BudgetTurn, BudgetTurns};

/// The downloads that have a slot or wait for one.
#[derive(Debug, Default)]
pub(crate) struct PullSlots(Mutex<Vec<Weak<Pull>>>);

#[derive(Debug)]
struct Pull {
    blob: LayerRef,
    image: Option<Sha256Digest>,
    /// Shared by the downloads of one image.
    free: Arc<Semaphore>,
    stage: Mutex<PullStage>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PullStage {
    Queued,
    Requested,
    Served,
}

/// One download's slot, until this is dropped.
pub(crate) struct PullSlot {
    pull: Arc<Pull>,
    _held: (OwnedSemaphorePermit, Option<BudgetTurn>),
}

impl PullSlots {
    /// The wait has no limit of its own. Downloads for the store end, or fail after their timeouts.
    pub async fn acquire(
        &self,
        blob: &LayerRef,
        image: Option<Sha256Digest>,
        budgets: &BudgetTurns,
    ) -> PullSlot {
        let pull = {
            let mut pulls = self.0.lock();
            pulls.retain(|pull| pull.strong_count() > 0);
            let other = of_repository(&pulls, blob).find(|it| it.image == image);
            let free = other.map_or_else(|| Arc::new(Semaphore::new(PLAIN_DOWNLOADS)), |it| it.free.clone());
            let pull =
                Arc::new(Pull { blob: blob.clone(), image, free, stage: Mutex::new(PullStage::Queued) });
            pulls.push(Arc::downgrade(&pull));
            pull
        };
        let permit = pull.free.clone().acquire_owned().await.expect("the slots are never closed");
        let suffix = image.map(|manifest| format!("@{manifest}")).unwrap_or_default();
        let turn = budgets.turn_in_pull(format!("{}/{}{suffix}", blob.registry, blob.repository)).await;
        *pull.stage.lock() = PullStage::Requested;
        PullSlot { pull, _held: (permit, turn) }
    }

    pub fn is_queued(&self, blob: &LayerRef) -> bool {
        of_repository(&self.0.lock(), blob)
            .any(|it| it.blob.digest == blob.digest && *it.stage.lock() == PullStage::Queued)
    }

    pub fn is_behind_others(&self, blob: &LayerRef) -> bool {
        let has = |stage| of_repository(&self.0.lock(), blob).any(|it| *it.stage.lock() == stage);
        has(PullStage::Served) || (self.is_queued(blob) && !has(PullStage::Requested))
    }
}

impl PullSlot {
    pub fn note_response(&self) {
        *self.pull.stage.lock() = PullStage::Served;
    }
}

fn of_repository(pulls: &[Weak<Pull>], blob: &LayerRef) -> impl Iterator<Item = Arc<Pull>> {
    let is_same = |it: &Arc<Pull>| it.blob.registry == blob.registry && it.blob.repository == blob.repository;
    pulls.iter().filter_map(Weak::upgrade).filter(is_same)
}
