//! The demand lane under load: many readers of one task must not delay the readers of another.

use std::collections::HashMap;

use d7y_types::Lane;

use super::Planner;
use crate::policy::DEMAND_BACKLOG;
use crate::tasks::TaskNumber;

impl Planner {
    /// Orders the queued demands so that the tasks take turns, after this task has added some. Each task's demands keep their order.
    pub(super) fn interleave_demands(&mut self, added: TaskNumber) {
        let queue = &mut self.queues[Lane::Demand as usize];
        if queue.iter().all(|(task, _)| *task == added) {
            return;
        }
        let mut counts = HashMap::<TaskNumber, u32>::new();
        let place =
            |(task, piece)| (*counts.entry(task).and_modify(|count| *count += 1).or_default(), (task, piece));
        let mut placed: Vec<_> = queue.drain(..).map(place).collect();
        placed.sort_by_key(|(round, _)| *round);
        queue.extend(placed.into_iter().map(|(_, demand)| demand));
    }

    /// The lane whose window applies to this lane now. A backlog of demands gets the narrow window of prefetches: a parent answers in
    /// order, so a new demand could not overtake a full wide one.
    pub(super) fn window_lane(&self, lane: Lane) -> Lane {
        let in_flight = || self.in_flight.values().filter(|flight| flight.lane == lane).count();
        let has_backlog =
            lane == Lane::Demand && self.queues[lane as usize].len() + in_flight() > DEMAND_BACKLOG;
        if has_backlog { Lane::Prefetch } else { lane }
    }
}
