use std::collections::HashMap;
use std::sync::{Arc, Weak};

use d7y_peer_core::Stock;
use d7y_proto::scheduler::inventory::State;
use d7y_store::{Store, StoredTask};
use d7y_transfer::ParentWidth;
use d7y_types::{Role, Sha256Digest};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::config::EngineParts;
use crate::fetch::handle::Fetcher;
use crate::fetch::haves::Haves;
use crate::origin::OriginReads;

/// The state that the fetch loop shares with the tasks that work for it.
pub struct FetchContext {
    pub parts: EngineParts,
    pub reads: OriginReads,
    pub store: Arc<Store>,
    pub fetcher: Fetcher,
    pub haves: Haves,
    pub width: ParentWidth,
    pub engaged: Engaged,
    /// One thread of hashing leaves the others to readers.
    pub hashing: Semaphore,
}

/// Tasks that the loop has been told to be about to be read, until it lets go of them. It alone writes this.
#[derive(Default)]
pub struct Engaged(Mutex<HashMap<Sha256Digest, Weak<StoredTask>>>);

impl Engaged {
    pub fn has(&self, task: &Arc<StoredTask>) -> bool {
        self.0.lock().get(&task.digest()).is_some_and(|known| known.as_ptr() == Arc::as_ptr(task))
    }

    pub(super) fn add(&self, task: &Arc<StoredTask>) {
        self.0.lock().insert(task.digest(), Arc::downgrade(task));
    }

    pub(super) fn remove(&self, task: Sha256Digest) {
        self.0.lock().remove(&task);
    }
}

impl FetchContext {
    pub fn new(parts: &EngineParts, reads: &OriginReads, fetcher: Fetcher) -> Arc<Self> {
        Arc::new(Self {
            parts: parts.clone(),
            reads: reads.clone(),
            store: reads.store.clone(),
            fetcher,
            haves: Haves::default(),
            width: ParentWidth::new(parts.identity.clone()),
            engaged: Engaged::default(),
            hashing: Semaphore::new(1),
        })
    }

    /// Tells the scheduler how much of a task is here.
    pub fn announce(&self, task: &StoredTask) {
        self.parts.cluster.announce(task.digest(), inventory_state(task));
    }

    /// True when a piece need not be fetched, as far as is known. A node counts what can be mounted, a seed what can be passed on.
    pub fn counts_on(&self, task: &StoredTask, number: u32) -> bool {
        match self.parts.config.role() {
            Role::Node => task.counts_on(number),
            Role::Seed => task.may_be_here(number),
        }
    }

    /// The store's account of a task, for a peer of this role.
    pub fn stock(&self, task: &StoredTask) -> Stock {
        let (is_seed, has_all_frames) = (self.parts.config.seed, task.shareable().is_full());
        Stock {
            count: task.progress() + task.shareable().count(),
            is_whole: if is_seed { has_all_frames } else { task.readable().is_full() },
            has_all_frames,
            has_unchecked: !task.recheck().unverified().is_empty() || !task.with_duplicates().is_empty(),
            has_discarded: is_seed && !task.reference().is_verbatim() && task.has_discarded(),
        }
    }
}

/// The cluster's view of a task that is here.
pub fn inventory_state(task: &StoredTask) -> State {
    if task.shareable().is_full() { State::Complete } else { State::Partial }
}
