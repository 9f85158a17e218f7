//! Layers that this node reads in the place of a seed (`docs/adr/0021`).
//!
//! Other peers do not trust a node's index, so they need the layer's blob. The node therefore downloads the blob as a file of the cluster
//! and builds its index from that. The registry sends one copy for all.

use std::collections::HashMap;

use d7y_types::TaskId;
use parking_lot::Mutex;

/// The task of each such layer, by the task of its blob.
#[derive(Default)]
pub struct Inherited(Mutex<HashMap<TaskId, TaskId>>);

/// Keeps a layer in [`Inherited`] until it is dropped.
pub struct Inheritance<'a> {
    all: &'a Inherited,
    blob: TaskId,
}

impl Inherited {
    pub fn add(&self, layer: TaskId, blob: TaskId) -> Inheritance<'_> {
        self.0.lock().insert(blob, layer);
        Inheritance { all: self, blob }
    }

    pub fn has_layer(&self, layer: TaskId) -> bool {
        self.0.lock().values().any(|known| *known == layer)
    }

    /// The layer whose lease covers the read of this blob.
    pub fn layer_of(&self, blob: TaskId) -> Option<TaskId> {
        self.0.lock().get(&blob).copied()
    }
}

impl Drop for Inheritance<'_> {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.blob);
    }
}
