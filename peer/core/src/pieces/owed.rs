//! Pieces that are asked of a second parent: what comes first counts, and the other one is told to leave it.

use std::collections::{BTreeMap, HashMap};

use d7y_types::TaskId;

use crate::pieces::tasks::TaskNumber;
use crate::plan::ParentId;

/// The pieces that parents need no longer send, by parent and task.
pub type Unwanted = BTreeMap<(ParentId, TaskId), Vec<u32>>;

#[derive(Debug, Default)]
pub(crate) struct Owed {
    /// The parents that were asked for a piece before the latest one, and may still send it.
    by: HashMap<(TaskNumber, u32), Vec<ParentId>>,
    unwanted: Unwanted,
}

impl Owed {
    /// Somebody else is asked for the piece as well.
    pub fn note(&mut self, id: TaskNumber, piece: u32, parent: ParentId) {
        let parents = self.by.entry((id, piece)).or_default();
        if !parents.contains(&parent) {
            parents.push(parent);
        }
    }

    pub fn take_unwanted(&mut self) -> Unwanted {
        std::mem::take(&mut self.unwanted)
    }

    pub fn forget_parent(&mut self, parent: ParentId) {
        self.by.retain(|_, parents| {
            parents.retain(|known| *known != parent);
            !parents.is_empty()
        });
        self.unwanted.retain(|(of, _), _| *of != parent);
    }

    pub fn forget_task(&mut self, id: TaskNumber, key: TaskId) {
        self.by.retain(|(task, _), _| *task != id);
        self.unwanted.retain(|(_, task), _| *task != key);
    }

    /// The piece has come from one of those who were asked; `last` was asked last.
    pub fn arrived(&mut self, id: TaskNumber, key: TaskId, piece: u32, last: Option<ParentId>) {
        if self.by.is_empty() {
            return;
        }
        let Some(parents) = self.by.remove(&(id, piece)) else { return };
        for parent in parents.into_iter().chain(last) {
            self.unwanted.entry((parent, key)).or_default().push(piece);
        }
    }
}
