//! Reads of programs that take a task from some piece on to its end. They are traded with other nodes (`streams.rs`) while that goes
//! well. Whatever holds one up, it becomes a read like a container's, with all that is done for those.

use std::collections::BTreeMap;

use d7y_types::{Lane, Moment, TaskId};

use super::{Core, Task};
use crate::peer::action::Action;
use crate::peer::readers::{ReaderId, Since};
use crate::policy::{DEMANDS_FOR, READ_LASTS};

/// Of one task.
#[derive(Debug, Default)]
pub(super) struct Downloads {
    /// Reads that are no demands.
    waits: BTreeMap<ReaderId, NextPart>,
    /// The last moment at which there was one.
    waited_at: Moment,
    /// Reads are demands until then.
    demands_until: Moment,
}

#[derive(Debug)]
struct NextPart {
    pieces: Vec<u32>,
    lane: Lane,
    /// In this lane.
    began: Moment,
}

impl Core {
    pub(super) fn expect_download(&mut self, id: TaskId) {
        self.tasks.entry(id).and_modify(|task| task.downloads.waited_at = self.now);
        self.planner.expect_stream(id);
    }

    pub(super) fn download(&mut self, id: TaskId, reader: ReaderId, lane: Lane, pieces: Vec<u32>) {
        let (Some(task), Some(first)) = (self.tasks.get_mut(&id), pieces.iter().min()) else {
            return self.actions.push(Action::Release(reader));
        };
        if self.now < task.downloads.demands_until {
            return self.read(id, reader, Lane::Demand, pieces);
        }
        task.downloads.waits.insert(reader, NextPart { pieces: pieces.clone(), lane, began: self.now });
        task.downloads.waited_at = self.now;
        self.planner.stream(id, *first, lane);
        self.absent(id, &pieces);
        self.readers.add(reader, id, &pieces, Since { began: self.now, lane: Lane::Demand });
        self.want(id, lane, pieces);
    }

    pub(super) fn watch_downloads(&mut self, id: TaskId) {
        let Some(Task { downloads, last_piece, .. }) = self.tasks.get_mut(&id) else { return };
        let (now, timeout) = (self.now, self.planner.download_timeout());
        downloads.waits.retain(|reader, NextPart { pieces, lane, began }| {
            if !self.readers.is_waiting(*reader) {
                return false;
            }
            let waited = now.since(*began);
            if *lane == Lane::Background {
                if waited >= self.policy.download_yields() {
                    (*lane, *began) = (Lane::Preheat, now);
                    self.planner.want(id, pieces.iter().copied(), *lane, now);
                }
                return true;
            }
            let is_nowhere = |piece: &u32| self.planner.is_nowhere(id, *piece);
            if waited >= timeout && (now.since(*last_piece) >= timeout || pieces.iter().any(is_nowhere)) {
                downloads.demands_until = now + DEMANDS_FOR;
            } else if waited < timeout * 2 {
                return true;
            }
            self.planner.hurry(id, std::mem::take(pieces), now);
            false
        });
        // A window moves past pieces that nobody holds for a moment.
        for (first, lane) in
            downloads.waits.values().filter_map(|part| Some((part.pieces.iter().min()?, part.lane)))
        {
            downloads.waited_at = now;
            self.planner.stream(id, *first, lane);
        }
        if now.since(downloads.waited_at) >= READ_LASTS {
            self.planner.end_streams(id);
        }
    }
}
