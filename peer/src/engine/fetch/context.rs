use std::collections::HashMap;
use std::sync::{Arc, Weak};

use d7y_identity::Identity;
use d7y_peer_core::Policy;
use d7y_store::{Layer, Store};
use d7y_transfer::Throttle;
use d7y_types::Sha256Digest;
use parking_lot::Mutex;

use crate::engine::cluster::Cluster;
use crate::engine::haves::Haves;
use crate::engine::metrics::Metrics;
use crate::engine::ranges::Ranges;

/// What the loop works with.
pub struct FetchContext {
    pub identity: Identity,
    pub store: Arc<Store>,
    pub metrics: Arc<Metrics>,
    pub haves: Arc<Haves>,
    pub cluster: Arc<Cluster>,
    pub download: Throttle,
    pub ranges: Ranges,
    pub policy: Policy,
    pub engaged: Arc<Engaged>,
    /// Whether what counts as here is what can be mounted, rather than what can be passed on.
    pub devices: bool,
}

/// Layers whose parents the loop has been told of. It takes back what it lets go of: of that somebody may miss a chunk at once.
#[derive(Default)]
pub struct Engaged(Mutex<HashMap<Sha256Digest, Weak<Layer>>>);

impl Engaged {
    pub fn has(&self, layer: &Arc<Layer>) -> bool {
        self.0.lock().get(&layer.digest()).is_some_and(|known| is_same(known, layer))
    }

    pub fn add(&self, layer: &Arc<Layer>) {
        self.0.lock().insert(layer.digest(), Arc::downgrade(layer));
    }

    /// Another one of that name stays.
    pub fn remove(&self, layer: &Arc<Layer>) {
        let mut engaged = self.0.lock();
        if engaged.get(&layer.digest()).is_some_and(|known| is_same(known, layer)) {
            engaged.remove(&layer.digest());
        }
    }

    pub fn forget(&self, layer: &Sha256Digest) {
        self.0.lock().remove(layer);
    }
}

fn is_same(known: &Weak<Layer>, layer: &Arc<Layer>) -> bool {
    std::ptr::eq(known.as_ptr(), Arc::as_ptr(layer))
}

impl FetchContext {
    /// Whether a chunk need not be fetched, as far as is known.
    pub fn counts_on(&self, layer: &Layer, number: u32) -> bool {
        if self.devices { layer.counts_on(number) } else { layer.may_be_here(number) }
    }
}
