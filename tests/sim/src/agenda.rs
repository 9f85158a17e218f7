//! The events that are still to come, in order of time, and at equal times in the order in which they were added.
//!
//! Nearly all events are due after one of a few fixed delays. Events with the same delay are added in the order in which they are due,
//! so each such delay has a plain queue. Only the other events need sorting.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Delays that have a queue at one time. Every removal compares the first events of all queues.
const QUEUES: usize = 8;

/// The time since the start in nanoseconds, then the event's number.
type Due = u128;

#[derive(Debug)]
pub struct Agenda<T> {
    delays: [Duration; QUEUES],
    /// When the first event of each queue is due; `Due::MAX` for an empty queue.
    firsts: [Due; QUEUES],
    queues: [VecDeque<(u64, u64, T)>; QUEUES],
    others: BTreeMap<Due, T>,
    first_other: Due,
    now: Duration,
    added: u64,
}

impl<T> Agenda<T> {
    pub fn new() -> Self {
        let (delays, queues, others) = Default::default();
        let (now, added) = Default::default();
        Self { delays, firsts: [Due::MAX; QUEUES], queues, others, first_other: Due::MAX, now, added }
    }

    /// The number of events that were ever added.
    pub fn added(&self) -> u64 {
        self.added
    }

    /// Adds an event that is due this long after the one that was removed last.
    pub fn add(&mut self, delay: Duration, event: T) {
        self.added += 1;
        let at = u64::try_from((self.now + delay).as_nanos()).unwrap_or(u64::MAX);
        let due = due(at, self.added);
        // An event that is far off would occupy a queue for long.
        let unused =
            || self.firsts.iter().position(|first| *first == Due::MAX).filter(|_| delay.as_millis() < 30);
        match self.delays.iter().position(|known| *known == delay).or_else(unused) {
            Some(queue) => {
                (self.delays[queue], self.firsts[queue]) = (delay, self.firsts[queue].min(due));
                self.queues[queue].push_back((at, self.added, event));
            }
            None => {
                self.first_other = self.first_other.min(due);
                self.others.insert(due, event);
            }
        }
    }

    /// Removes the next event, and returns it with its time since the start and its number.
    pub fn pop(&mut self) -> Option<(Duration, u64, T)> {
        let queue = (0..QUEUES).min_by_key(|queue| self.firsts[*queue])?;
        let (at, number, event) = if self.firsts[queue] < self.first_other {
            let first = self.queues[queue].pop_front()?;
            self.firsts[queue] = self.queues[queue].front().map_or(Due::MAX, |next| due(next.0, next.1));
            first
        } else {
            let (due, event) = self.others.pop_first()?;
            self.first_other = self.others.first_key_value().map_or(Due::MAX, |(due, _)| *due);
            ((due >> 64) as u64, due as u64, event)
        };
        self.now = Duration::from_nanos(at);
        Some((self.now, number, event))
    }
}

fn due(nanoseconds: u64, number: u64) -> Due {
    Due::from(nanoseconds) << 64 | Due::from(number)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use d7y_types::rendezvous::mix;

    use super::*;

    #[test]
    fn events_come_by_time_and_then_in_the_order_of_adding() {
        let (mut agenda, mut expected, mut now) = (Agenda::new(), BTreeSet::new(), Duration::ZERO);
        for number in 1..=5000 {
            let delay = Duration::from_millis(mix(number) % 20 * 2);
            agenda.add(delay, ());
            expected.insert((now + delay, number, ()));
            for _ in 0..mix(!number) % 3 {
                let next = agenda.pop();
                assert_eq!(next, expected.pop_first());
                now = next.map_or(now, |(at, ..)| at);
            }
        }
        assert!(std::iter::from_fn(|| agenda.pop()).eq(expected));
    }
}
