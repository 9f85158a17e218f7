//! Chooses the members that run a scheduler, and delays a change until it is stable.

use std::net::SocketAddr;
use std::time::Duration;

use crate::node::MemberRecord;
use crate::policy::{MOST_UNSTABLE, SCHEDULERS, SEARCH, STABLE};

/// Returns the first [`SCHEDULERS`] records by rank.
pub(crate) fn leading<'a>(records: impl Iterator<Item = &'a MemberRecord>) -> Vec<MemberRecord> {
    let mut best: Vec<MemberRecord> = Vec::with_capacity(SCHEDULERS + 1);
    for record in records {
        let address = record.id().address;
        if best.get(SCHEDULERS - 1).is_none_or(|last| address < last.id().address) {
            best.insert(best.partition_point(|other| other.id().address < address), record.clone());
            best.truncate(SCHEDULERS);
        }
    }
    best
}

/// The schedulers in effect, and the candidates that may replace them. Times count from the member's start.
#[derive(Default)]
pub(crate) struct Election {
    chosen: Vec<SocketAddr>,
    candidates: Vec<SocketAddr>,
    candidates_since: Duration,
    differs_since: Duration,
}

impl Election {
    pub fn chosen(&self) -> &[SocketAddr] {
        &self.chosen
    }

    pub fn update(&mut self, candidates: Vec<SocketAddr>, now: Duration) {
        if candidates != self.candidates {
            if self.candidates == self.chosen {
                self.differs_since = now;
            }
            (self.candidates, self.candidates_since) = (candidates, now);
        }
        if self.deadline().is_some_and(|deadline| deadline <= now) {
            self.chosen.clone_from(&self.candidates);
        }
    }

    /// The time at which the candidates take effect, unless they change before.
    pub fn deadline(&self) -> Option<Duration> {
        let stable = (self.candidates_since + STABLE).min(self.differs_since + MOST_UNSTABLE);
        let is_alone = self.candidates.len() == 1;
        (self.candidates != self.chosen).then_some(if is_alone { stable.max(SEARCH) } else { stable })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row has a time in milliseconds, the candidates' ports, and the ports that are chosen afterwards.
    fn check(script: &[(u64, &[u16], &[u16])]) {
        let addresses = |ports: &[u16]| {
            ports.iter().map(|port| ([10, 0, 0, 1], *port).into()).collect::<Vec<SocketAddr>>()
        };
        let mut election = Election::default();
        for (millis, candidates, chosen) in script {
            election.update(addresses(candidates), Duration::from_millis(*millis));
            assert_eq!(election.chosen(), addresses(chosen), "at {millis} ms");
        }
    }

    #[test]
    fn lone_member_appoints_itself_after_the_search() {
        check(&[(0, &[1], &[]), (1999, &[1], &[]), (2000, &[1], &[1])]);
    }

    #[test]
    fn short_changes_are_ignored() {
        check(&[
            (0, &[1, 2], &[]),
            (500, &[1, 2], &[1, 2]),
            (9000, &[2, 3], &[1, 2]),
            (9499, &[1, 2], &[1, 2]),
            (20_000, &[1, 2], &[1, 2]),
        ]);
    }

    #[test]
    fn endless_changes_do_not_prevent_a_choice() {
        check(&[(0, &[1, 2], &[]), (1400, &[1, 3], &[]), (2800, &[1, 4], &[]), (3000, &[1, 5], &[1, 5])]);
    }
}
