//! Layers that this node reads in the place of a seed, because the seed has failed (`docs/adr/0021`) or the cluster has none.
//!
//! Other peers do not trust a node's index, so they need the layer's blob. The node therefore downloads the blob as a file of the cluster
//! and builds its index from that. The registry sends one copy for all.

use std::collections::HashMap;

use d7y_types::TaskId;
use parking_lot::Mutex;

/// Each such layer, by the task of its blob.
#[derive(Default)]
pub struct Inherited(Mutex<HashMap<TaskId, InheritedRead>>);

struct InheritedRead {
    layer: TaskId,
    is_trial: bool,
}

/// Keeps a layer in [`Inherited`] until it is dropped.
pub struct Inheritance<'a> {
    all: &'a Inherited,
    pub blob: TaskId,
}

impl Inherited {
    pub fn add(&self, layer: TaskId, blob: TaskId, is_trial: bool) -> Inheritance<'_> {
        self.0.lock().insert(blob, InheritedRead { layer, is_trial });
        Inheritance { all: self, blob }
    }

    pub fn has_layer(&self, layer: TaskId) -> bool {
        self.0.lock().values().any(|read| read.layer == layer)
    }

    /// True for the layer or the blob of a read that the core repeats, or gives back to the seed, if it fails.
    pub fn is_trial(&self, task: TaskId) -> bool {
        self.0.lock().iter().any(|(blob, read)| read.is_trial && [*blob, read.layer].contains(&task))
    }

    /// The layer whose lease covers the read of this blob.
    pub fn layer_of(&self, blob: TaskId) -> Option<TaskId> {
        self.0.lock().get(&blob).map(|read| read.layer)
    }
}

impl Drop for Inheritance<'_> {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.blob);
    }
}
