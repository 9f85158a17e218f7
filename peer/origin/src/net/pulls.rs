//! Limits the blobs that are downloaded at once from a repository whose registry serves them itself.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use d7y_types::{LayerRef, Sha256Digest};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// containerd downloads this many layers of an image at once.
pub(crate) const PLAIN_REQUESTS: usize = 3;

/// By registry and repository, for as long as a download has a slot or waits for one.
#[derive(Debug, Default)]
pub(crate) struct PullSlots(Mutex<HashMap<(String, String), Weak<RepositorySlots>>>);

#[derive(Debug)]
struct RepositorySlots {
    free: Arc<Semaphore>,
    /// The slots whose response has begun.
    served: watch::Sender<usize>,
    /// Each blob that waits for a slot holds a strong reference.
    queued: Mutex<Vec<Weak<Sha256Digest>>>,
}

/// One download's slot, until this is dropped.
pub(crate) struct PullSlot {
    of: Arc<RepositorySlots>,
    is_served: bool,
    _permit: OwnedSemaphorePermit,
}

impl PullSlots {
    /// The wait has no limit of its own. Downloads for the store end, or fail after their timeouts.
    pub async fn acquire(&self, blob: &LayerRef) -> PullSlot {
        let (of, waiting) = (self.of(blob), Arc::new(blob.digest));
        of.queued.lock().retain(|queued| queued.strong_count() > 0);
        of.queued.lock().push(Arc::downgrade(&waiting));
        let permit = of.free.clone().acquire_owned().await.expect("the slots are never closed");
        PullSlot { of, is_served: false, _permit: permit }
    }

    pub fn is_queued(&self, blob: &LayerRef) -> bool {
        self.of(blob).queued.lock().iter().filter_map(Weak::upgrade).any(|queued| *queued == blob.digest)
    }

    /// Ends when the registry is sending a blob of this repository in every slot.
    pub async fn all_served(&self, blob: &LayerRef) {
        let of = self.of(blob);
        let _ = of.served.subscribe().wait_for(|served| *served == PLAIN_REQUESTS).await;
    }

    fn of(&self, blob: &LayerRef) -> Arc<RepositorySlots> {
        let (mut known, name) = (self.0.lock(), (blob.registry.clone(), blob.repository.clone()));
        known.retain(|_, slots| slots.strong_count() > 0);
        known.get(&name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let (free, served) = (Arc::new(Semaphore::new(PLAIN_REQUESTS)), watch::Sender::new(0));
            let slots = Arc::new(RepositorySlots { free, served, queued: Mutex::default() });
            known.insert(name, Arc::downgrade(&slots));
            slots
        })
    }
}

impl PullSlot {
    pub fn note_response(&mut self) {
        if !std::mem::replace(&mut self.is_served, true) {
            self.of.served.send_modify(|served| *served += 1);
        }
    }
}

impl Drop for PullSlot {
    fn drop(&mut self) {
        self.of.served.send_modify(|served| *served -= usize::from(self.is_served));
    }
}
