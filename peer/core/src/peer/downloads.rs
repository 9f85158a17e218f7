//! Reads of programs that take a task from some piece on to its end. They are traded with other nodes (`streams.rs`) while that goes
//! well. Whatever holds one up, it becomes a read like a container's, with all that is done for those.

use std::collections::BTreeMap;

use d7y_types::{Lane, Moment, TaskId};

use super::{Core, Task};
use crate::action::Action;
use crate::policy::{DEMANDS_FOR, STREAM_LASTS};
use crate::readers::{ReaderId, Since};

/// Of one task.
#[derive(Debug, Default)]
pub(super) struct Downloads {
    /// Reads in the preheat lane: their pieces and their beginnings.
    waits: BTreeMap<ReaderId, (Vec<u32>, Moment)>,
    /// The last moment at which there was one.
    waited_at: Moment,
    /// Reads are demands until then.
    demands_until: Moment,
}

impl Core {
    pub(super) fn download(&mut self, id: TaskId, reader: ReaderId, pieces: Vec<u32>) {
        let (Some(task), Some(first)) = (self.tasks.get_mut(&id), pieces.iter().min()) else {
            return self.actions.push(Action::Release(reader));
        };
        if self.now < task.downloads.demands_until {
            return self.read(id, reader, Lane::Demand, pieces);
        }
        task.downloads.waits.insert(reader, (pieces.clone(), self.now));
        task.downloads.waited_at = self.now;
        self.planner.stream(id, *first);
        self.absent(id, &pieces);
        self.readers.add(reader, id, &pieces, Since { began: self.now, lane: Lane::Demand });
        self.want(id, Lane::Preheat, pieces);
    }

    pub(super) fn watch_downloads(&mut self, id: TaskId) {
        let Some(Task { downloads, last_piece, .. }) = self.tasks.get_mut(&id) else { return };
        let (now, patience) = (self.now, self.planner.patience_of_downloads());
        downloads.waits.retain(|reader, (pieces, began)| {
            let (waited, is_nowhere) = (now.since(*began), |piece: &u32| self.planner.is_nowhere(id, *piece));
            if !self.readers.is_waiting(*reader) {
                return false;
            }
            if waited >= patience && (now.since(*last_piece) >= patience || pieces.iter().any(is_nowhere)) {
                downloads.demands_until = now + DEMANDS_FOR;
            } else if waited < patience * 2 {
                return true;
            }
            self.planner.hurry(id, std::mem::take(pieces), now);
            false
        });
        // A window moves past pieces that nobody holds for a moment.
        for first in downloads.waits.values().filter_map(|(pieces, _)| pieces.iter().min()) {
            downloads.waited_at = now;
            self.planner.stream(id, *first);
        }
        if now.since(downloads.waited_at) >= STREAM_LASTS {
            self.planner.end_streams(id);
        }
    }
}
