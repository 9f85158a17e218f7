use std::collections::{BTreeMap, HashMap};

use crate::LayerKey;
use crate::layer::LayerState;

/// A layer's number within a planner: a queue of a million chunks holds this instead of a digest. Not used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct LayerId(u32);

/// The layers that a planner knows.
#[derive(Debug, Default)]
pub(crate) struct Layers {
    ids: HashMap<LayerKey, LayerId>,
    states: BTreeMap<LayerId, (LayerKey, LayerState)>,
    next: u32,
}

impl Layers {
    /// Adds a layer unless it is known.
    pub fn add(&mut self, key: LayerKey, make: impl FnOnce() -> LayerState) {
        self.ids.entry(key).or_insert_with(|| {
            let id = LayerId(self.next);
            self.next += 1;
            self.states.insert(id, (key, make()));
            id
        });
    }

    pub fn remove(&mut self, key: LayerKey) {
        if let Some(id) = self.ids.remove(&key) {
            self.states.remove(&id);
        }
    }

    pub fn id(&self, key: LayerKey) -> Option<LayerId> {
        self.ids.get(&key).copied()
    }

    pub fn get(&self, key: LayerKey) -> Option<&LayerState> {
        self.states.get(&self.id(key)?).map(|(_, state)| state)
    }

    pub fn get_mut(&mut self, key: LayerKey) -> Option<(LayerId, &mut LayerState)> {
        let id = self.id(key)?;
        self.by_id(id).map(|(_, state)| (id, state))
    }

    pub fn by_id(&mut self, id: LayerId) -> Option<(LayerKey, &mut LayerState)> {
        self.states.get_mut(&id).map(|(key, state)| (*key, state))
    }

    /// Layers of which something is wanted that nobody waits for.
    pub fn ids_with_bulk(&self) -> Vec<LayerId> {
        self.states.iter().filter(|(_, (_, state))| state.has_bulk()).map(|(id, _)| *id).collect()
    }

    pub fn ids_with_spans(&self) -> Vec<LayerId> {
        self.states.iter().filter(|(_, (_, state))| state.spans.is_some()).map(|(id, _)| *id).collect()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut LayerState> {
        self.states.values_mut().map(|(_, state)| state)
    }
}
