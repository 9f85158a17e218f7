use std::collections::HashMap;
use std::sync::{Arc, Weak};

use d7y_identity::Identity;
use d7y_peer_core::{Policy, Stock};
use d7y_proto::scheduler::inventory::State;
use d7y_store::{Layer, Store};
use d7y_transfer::{ParentWidth, Throttle};
use d7y_types::{Role, Sha256Digest};
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::content::ranges::Ranges;
use crate::fetch::haves::Haves;
use crate::metrics::Metrics;
use crate::pipeline::Workers;

/// The services and settings of the fetch loop.
pub struct FetchContext {
    pub identity: Identity,
    pub store: Arc<Store>,
    pub metrics: Arc<Metrics>,
    pub haves: Arc<Haves>,
    pub cluster: Arc<Cluster>,
    pub download: Throttle,
    pub width: ParentWidth,
    pub ranges: Ranges,
    pub workers: Workers,
    pub policy: Policy,
    pub engaged: Engaged,
    pub role: Role,
    /// True when all of a task is fetched, not only the parts that are read.
    pub background: bool,
}

/// Tasks that the loop has been told to be about to be read, until it lets go of them. It alone writes this.
#[derive(Default)]
pub struct Engaged(Mutex<HashMap<Sha256Digest, Weak<Layer>>>);

impl Engaged {
    pub fn has(&self, layer: &Arc<Layer>) -> bool {
        self.0.lock().get(&layer.digest()).is_some_and(|known| known.as_ptr() == Arc::as_ptr(layer))
    }

    pub(super) fn add(&self, layer: &Arc<Layer>) {
        self.0.lock().insert(layer.digest(), Arc::downgrade(layer));
    }

    pub(super) fn remove(&self, task: Sha256Digest) {
        self.0.lock().remove(&task);
    }
}

impl FetchContext {
    /// Tells the scheduler how much of a task is here.
    pub fn announce(&self, layer: &Layer) {
        self.cluster.announce(layer.digest(), inventory_state(layer));
    }

    /// True when a piece need not be fetched, as far as is known. A node counts what can be mounted, a seed what can be passed on.
    pub fn counts_on(&self, layer: &Layer, number: u32) -> bool {
        match self.role {
            Role::Node => layer.counts_on(number),
            Role::Seed => layer.may_be_here(number),
        }
    }
}

/// The store's account of a task, for a peer of this role.
pub fn stock(layer: &Layer, role: Role) -> Stock {
    let has_all_frames = layer.shareable().is_full();
    Stock {
        count: layer.progress() + layer.shareable().count(),
        is_whole: if role == Role::Seed { has_all_frames } else { layer.readable().is_full() },
        has_all_frames,
        has_unchecked: !layer.recheck().claimed().is_empty() || !layer.with_duplicates().is_empty(),
        has_discarded: role == Role::Seed && !layer.reference().is_verbatim() && layer.has_discarded(),
    }
}

/// The cluster's view of a task that is here.
pub fn inventory_state(layer: &Layer) -> State {
    if layer.shareable().is_full() { State::Complete } else { State::Partial }
}
