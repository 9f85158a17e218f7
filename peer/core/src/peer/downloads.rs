//! Reads of programs that take a task from some piece on to its end. They are traded with other nodes (`streams.rs`) while that goes
//! well. Whatever holds one up, it becomes a read like a container's, with all that is done for those.

use std::collections::BTreeMap;

use d7y_types::{Lane, Moment, TaskId};

use super::Core;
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
        let Some(downloads) = self.tasks.get_mut(&id).map(|task| &mut task.downloads) else { return };
        let (now, patience) = (self.now, self.planner.patience_of_downloads());
        downloads.waits.retain(|reader, _| self.readers.is_waiting(*reader));
        for (_, (pieces, _)) in downloads.waits.extract_if(.., |_, (_, began)| now.since(*began) >= patience)
        {
            downloads.demands_until = now + DEMANDS_FOR;
            self.planner.hurry(id, pieces, now);
        }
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
