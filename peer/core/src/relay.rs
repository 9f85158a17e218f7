//! The line of followers that pass a task on to each other while it is still being read.
//!
//! Its pieces come one after the other, and all who want it want the same ones. Sent to each of them, they would take the reader's link
//! as often as there are nodes, and leave no room for what comes from the origin. So each is sent to the one who came before it: for all
//! of a file, and of a layer for its pieces alone, because a container waits for the index.

mod zones;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use d7y_types::Moment;

use crate::policy::{LONGEST_LINE, MOST_IN_LINE, RELAYED_FROM_BYTES};

/// A peer that opens a file.
#[derive(Debug, Clone, Copy)]
pub struct Newcomer<'a> {
    /// The address at which it passes on the pieces that it is sent.
    pub address: &'a str,
    /// The number of pieces that it already has.
    pub has: u32,
}

/// Those who came for one task.
#[derive(Debug, Default)]
pub struct Relay {
    last: Option<(Arc<str>, u32)>,
    /// By their addresses.
    known: HashSet<Arc<str>>,
    zoned: zones::Lines,
}

impl Relay {
    /// Notes that this peer reads the origin, and its zone if it has one. Other peers serve every follower that has a zone.
    pub fn reads_in(&mut self, zone: Option<Arc<str>>) {
        self.zoned.reads_in(zone);
    }

    /// Notes a follower's zone. Returns the time to wait before [`Self::of_file`] or [`Self::of_layer`], so that the line is sorted by zone.
    /// Call it again after that time, until it returns zero: other followers that come meanwhile lengthen the wait.
    ///
    /// Call it only once this peer has begun to read the origin or to follow a parent: followers often arrive before that is decided.
    pub fn join(&mut self, address: &str, zone: &str, bytes: Option<u64>, now: Moment) -> Duration {
        match bytes.is_some_and(|bytes| bytes >= RELAYED_FROM_BYTES) {
            true => self.zoned.join(address, zone, now),
            false => Duration::ZERO,
        }
    }

    /// True when this follower is lined up by its zone.
    pub fn has_zone(&self, address: &str) -> bool {
        self.zoned.has(address)
    }

    /// The peer to which this one is sent for a file; nothing when it is served here.
    pub fn of_file(&mut self, asker: Newcomer<'_>, file_bytes: Option<u64>) -> Option<Arc<str>> {
        if self.zoned.has(asker.address) {
            return self.zoned.line_up(asker.address, asker.has, LONGEST_LINE);
        }
        let is_first = self.known.len().is_multiple_of(LONGEST_LINE);
        self.line_up(asker, file_bytes).filter(|_| !is_first)
    }

    /// The peer that gives this one a layer's pieces before there is an index; nothing for the first, which has them from the reader.
    /// The line may be as long as it likes: when the index comes, all of them have all that there are.
    pub fn of_layer(&mut self, asker: &str, layer_bytes: u64) -> Option<Arc<str>> {
        if self.zoned.has(asker) {
            self.zoned.serves_one = true;
            return self.zoned.line_up(asker, 0, MOST_IN_LINE);
        }
        self.line_up(Newcomer { address: asker, has: 0 }, Some(layer_bytes))
    }

    /// Puts a peer at the end of the line, and says who stood there. Not who comes again, because the other one did not serve it, nor who
    /// has more than the other one had.
    fn line_up(&mut self, asker: Newcomer<'_>, bytes: Option<u64>) -> Option<Arc<str>> {
        let is_small = bytes.is_none_or(|bytes| bytes < RELAYED_FROM_BYTES);
        let has_more = self.last.as_ref().is_some_and(|(_, has)| asker.has > *has);
        if is_small || has_more || self.known.len() >= MOST_IN_LINE || self.known.contains(asker.address) {
            return None;
        }
        let address: Arc<str> = asker.address.into();
        self.known.insert(address.clone());
        self.last.replace((address, asker.has)).map(|(address, _)| address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: Option<u64> = Some(1 << 30);

    fn new(address: &str) -> Newcomer<'_> {
        Newcomer { address, has: 0 }
    }

    #[test]
    fn each_is_sent_to_the_one_before_it_and_served_when_it_comes_again() {
        let mut relay = Relay::default();
        let asked = ["one", "two", "three", "two", "four"].map(|asker| relay.of_file(new(asker), LARGE));
        assert_eq!(
            asked.each_ref().map(Option::as_deref),
            [None, Some("one"), Some("two"), None, Some("three")]
        );
        let goes_on = Newcomer { address: "five", has: 7 };
        assert_eq!(relay.of_file(goes_on, LARGE), None, "the one before it has nothing for it");
    }

    #[test]
    fn no_more_than_some_stand_one_behind_the_other() {
        let mut relay = Relay::default();
        let served: Vec<_> =
            (0..100).filter(|n| relay.of_file(new(&n.to_string()), LARGE).is_none()).collect();
        assert_eq!(served, [0, 30, 60, 90]);
    }

    #[test]
    fn a_layers_pieces_come_from_the_one_before() {
        let mut relay = Relay::default();
        let asked = ["one", "two", "two", "three"].map(|asker| relay.of_layer(asker, RELAYED_FROM_BYTES));
        assert_eq!(asked.each_ref().map(Option::as_deref), [None, Some("one"), None, Some("two")]);
        assert_eq!(relay.of_layer("four", RELAYED_FROM_BYTES - 1), None);
    }

    #[test]
    fn other_zones_wait_while_followers_keep_coming_but_not_for_ever() {
        let (mut relay, mut now) = (Relay::default(), Moment::START);
        relay.reads_in(Some("a".into()));
        for number in 0..10 {
            assert!(!relay.join("b1", "b", LARGE, now).is_zero());
            assert!(relay.join(&format!("a{number}"), "a", LARGE, now).is_zero());
            now += Duration::from_millis(100);
        }
        assert!(relay.join("b1", "b", LARGE, now).is_zero());
    }

    #[test]
    fn a_late_follower_of_the_readers_zone_gets_a_layers_pieces_too() {
        let mut relay = Relay::default();
        relay.reads_in(Some("a".into()));
        let before = ["b1", "b2", "a1", "a2"].map(|asker| {
            relay.join(asker, &asker[..1], LARGE, Moment::START);
            relay.of_layer(asker, 1 << 30)
        });
        assert_eq!(before.each_ref().map(Option::as_deref), [None, Some("b1"), Some("b2"), Some("a1")]);
    }

    #[test]
    fn what_is_small_or_of_unknown_length_is_sent_at_once() {
        let mut relay = Relay::default();
        for bytes in [None, Some(RELAYED_FROM_BYTES - 1)] {
            assert_eq!((relay.of_file(new("one"), bytes), relay.of_file(new("two"), bytes)), (None, None));
        }
    }
}
