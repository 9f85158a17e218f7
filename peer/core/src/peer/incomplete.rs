//! Layers that this node's images or this seed still lack. They begin in the background lane, which waits for idle moments, drops pieces that the disk
//! refuses and never reads the origin. Here those pieces are wanted again, and moved to the lane of preheats when waiting no longer helps.

use d7y_types::{Lane, Moment, TaskId};

use super::Core;
use crate::policy::YIELDS_TIMES;

/// The state of one such layer.
#[derive(Debug)]
pub(super) struct IncompleteLayer {
    since: Moment,
    /// The moment at which it moved to the lane of preheats.
    promoted: Option<Moment>,
    /// The earliest moment at which its pieces are wanted again. That takes time for each piece of the layer.
    next_renewal: Moment,
}

impl Core {
    pub(super) fn incomplete(&mut self, id: TaskId) {
        let (now, policy, is_unheld) = (self.now, self.policy, self.lacks_holders(id, Lane::Background));
        let Some(task) = self.tasks.get_mut(&id) else { return };
        let incomplete =
            task.incomplete.get_or_insert(IncompleteLayer { since: now, promoted: None, next_renewal: now });
        let stands = now.since(task.last_piece) >= policy.timeout;
        let is_urgent = (stands && is_unheld) || now.since(incomplete.since) >= policy.timeout * YIELDS_TIMES;
        let is_promoted_now = is_urgent && incomplete.promoted.is_none();
        if is_promoted_now {
            incomplete.promoted = Some(now);
        }
        let (waits_since, pieces) = (incomplete.promoted.map(|at| at.max(task.last_piece)), 0..task.len);
        if is_promoted_now || (stands && now >= incomplete.next_renewal) {
            incomplete.next_renewal = now + policy.timeout;
            let lane = if waits_since.is_some() { Lane::Preheat } else { Lane::Background };
            self.want(id, lane, pieces.collect());
        }
        if let Some(since) = waits_since {
            self.note_wait(id, Lane::Preheat, since);
        }
    }
}
