//! Holds back the pieces that no reader is about to take while this peer's disk is behind (`docs/adr/0055`).

use d7y_types::{Lane, Moment};

use super::Planner;
use crate::disk::disk_waits::DiskBacklog;
use crate::pieces::tasks::TaskNumber;
use crate::policy::TRICKLE;

impl Planner {
    pub(super) fn waits_for_buffer(&self, lane: Lane) -> bool {
        lane == Lane::Prefetch && self.disk.is_some_and(|disk| disk.is_full)
    }

    pub fn set_disk_behind(&mut self, backlog: Option<DiskBacklog>) {
        self.disk = backlog;
        if backlog.is_none() {
            self.tasks.iter_mut().for_each(|task| task.streams.limit(None));
        }
    }

    /// Those of the tasks whose pieces may be requested in a lane that no reader waits in.
    pub(super) fn allowed_by_disk(
        &mut self,
        tasks: &[TaskNumber],
        lane: Lane,
        now: Moment,
    ) -> Vec<TaskNumber> {
        let Some(DiskBacklog { ahead_bytes, .. }) = self.disk else { return tasks.to_vec() };
        let readers: usize = self.tasks.iter().map(|task| task.streams.readers()).sum();
        let trickles = now >= self.trickle_at[lane as usize];
        if trickles {
            self.trickle_at[lane as usize] = now + TRICKLE;
        }
        let mut allowed = tasks.to_vec();
        allowed.retain(|task| {
            let Some((_, state)) = self.tasks.by_id(*task) else { return false };
            if state.is_small() {
                return true;
            }
            let pieces = ahead_bytes / readers.max(1) as u64 / state.longest_piece_bytes();
            state.streams.limit(Some(u32::try_from(pieces).unwrap_or(u32::MAX).max(1)));
            trickles || state.streams.orders(lane)
        });
        allowed
    }
}
