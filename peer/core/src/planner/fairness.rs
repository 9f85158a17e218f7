//! The demand lane under load: many readers of one task must not delay the readers of another.

use std::time::Duration;

use d7y_types::Lane;

use super::{ParentId, Planner};
use crate::pieces::parent::Window;
use crate::policy::DEMAND_BACKLOG;

impl Planner {
    /// Sets the number of connections that carry a parent's pieces. Each has a window of its own.
    pub fn set_connections(&mut self, parent: ParentId, count: u32) {
        self.parents.entry(parent).and_modify(|parent| parent.set_connections(count));
    }

    /// The window of a lane. A backlog of demands gets the narrow window of prefetches: a parent answers in
    /// order, so a new demand could not overtake a full wide one.
    pub(super) fn window(&self, lane: Lane) -> Window {
        let in_flight = || self.in_flight.values().filter(|flight| flight.lane == lane).count();
        let has_backlog =
            lane == Lane::Demand && self.queues[lane as usize].len() + in_flight() > DEMAND_BACKLOG;
        let lane = if has_backlog { Lane::Prefetch } else { lane };
        let (bytes, time) = (self.limits.window_bytes[lane as usize], self.limits.window_time);
        Window { bytes, time: if lane == Lane::Demand { Duration::ZERO } else { time } }
    }
}
