//! The state by which peers decide whether to give this scheduler its share of the tasks (`docs/adr/0045-several-schedulers.md`).

use std::time::{Duration, SystemTime};

use d7y_proto::scheduler::SchedulerState;

#[derive(Debug, Default)]
pub(super) struct Readiness {
    /// The scheduler runs inside a peer, so it has that peer's session even while it is cut off from the cluster.
    pub is_embedded: bool,
    join_delay: Duration,
    /// The start of joining: as the time since the scheduler's start, and in milliseconds since 1970.
    joining: Option<(Duration, u64)>,
    /// The state that the peers were last sent.
    published: SchedulerState,
}

impl Readiness {
    pub fn set_join_delay(&mut self, delay: Duration) {
        self.join_delay = delay;
    }

    /// Joining begins with the first peer, because the rest may not even know this scheduler's address yet.
    pub fn peer_arrives(&mut self, sessions_before: usize, now: Duration) {
        let was_alone = self.is_embedded && sessions_before == 1 && self.joining.is_none();
        if sessions_before > 0 && !was_alone {
            return;
        }
        let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        self.joining = Some((now, u64::try_from(since).unwrap_or(u64::MAX).max(1)));
    }

    pub fn published(&self) -> SchedulerState {
        self.published
    }

    /// Returns the state if it differs from the one that was published last.
    pub fn publish(&mut self, now: Duration) -> Option<SchedulerState> {
        self.joining.take_if(|(began, _)| now >= *began + self.join_delay);
        let state = SchedulerState { joining_since_ms: self.joining.map_or(0, |(_, since)| since) };
        (std::mem::replace(&mut self.published, state) != state).then_some(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joining_lasts_from_the_first_peer_for_the_delay() {
        let mut readiness = Readiness::default();
        readiness.set_join_delay(Duration::from_secs(45));
        readiness.peer_arrives(0, Duration::from_secs(100));
        let mut is_joining =
            |seconds| readiness.publish(Duration::from_secs(seconds)).map(|state| state.joining_since_ms > 0);
        assert_eq!([100, 144, 145, 146].map(&mut is_joining), [Some(true), None, Some(false), None]);
    }

    #[test]
    fn embedded_scheduler_joins_again_after_it_was_alone() {
        for is_embedded in [false, true] {
            let (join_delay, later) = (Duration::from_secs(5), Duration::from_secs(60));
            let mut readiness = Readiness { is_embedded, join_delay, ..Readiness::default() };
            readiness.peer_arrives(0, Duration::ZERO);
            readiness.publish(later);
            readiness.peer_arrives(1, later);
            assert_eq!(readiness.publish(later).is_some(), is_embedded);
        }
    }
}
