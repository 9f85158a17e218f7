//! Pieces that are asked of a second parent: what comes first counts, and the other one is told to leave it.

use std::collections::{BTreeMap, BTreeSet};

use d7y_types::TaskId;

use crate::pieces::tasks::TaskNumber;
use crate::plan::ParentId;

/// The pieces that parents need no longer send, by parent and task.
pub type Unwanted = BTreeMap<(ParentId, TaskId), Vec<u32>>;

#[derive(Debug, Default)]
pub(crate) struct Hedged {
    /// The parents that were asked for a piece before the latest one, and may still send it.
    by: BTreeSet<(TaskNumber, u32, ParentId)>,
    unwanted: Unwanted,
}

impl Hedged {
    /// Somebody else is asked for the piece as well.
    pub fn note(&mut self, id: TaskNumber, piece: u32, parent: ParentId) {
        self.by.insert((id, piece, parent));
    }

    pub fn take_unwanted(&mut self) -> Unwanted {
        std::mem::take(&mut self.unwanted)
    }

    pub fn forget_parent(&mut self, parent: ParentId) {
        self.by.retain(|(_, _, of)| *of != parent);
        self.unwanted.retain(|(of, _), _| *of != parent);
    }

    pub fn forget_task(&mut self, id: TaskNumber, key: TaskId) {
        self.by.retain(|(task, _, _)| *task != id);
        self.unwanted.retain(|(_, task), _| *task != key);
    }

    /// The piece has come from one of those who were asked; `last` was asked last.
    pub fn arrived(&mut self, id: TaskNumber, key: TaskId, piece: u32, last: Option<ParentId>) {
        let of_piece = (id, piece, ParentId(0))..=(id, piece, ParentId(u32::MAX));
        let earlier: Vec<_> = self.by.extract_if(of_piece, |_| true).map(|(_, _, parent)| parent).collect();
        if earlier.is_empty() {
            return;
        }
        for parent in earlier.into_iter().chain(last) {
            self.unwanted.entry((parent, key)).or_default().push(piece);
        }
    }
}
