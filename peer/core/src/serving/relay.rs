//! The line of followers that pass a file on to each other while it is still being read.
//!
//! Its pieces come one after the other, and all who want it want the same ones. Sent to each of them, they would take the reader's link
//! as often as there are nodes, and leave no room for what comes from the origin. So each is sent to the one who came before it.
//!
//! A line that is too long branches. A follower that sends to two others halves their rate, but at that rate each of them can send to
//! two more. So any number of followers get half of the link's rate, as long as no peer sends to three.

mod zones;

use std::collections::{BTreeSet, HashSet};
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
    /// The follower that came last, and the number of pieces that it had.
    last: Option<(LinePosition, u32)>,
    /// The followers behind which no second line begins yet.
    forks: BTreeSet<LinePosition>,
    /// By their addresses.
    known: HashSet<Arc<str>>,
    zoned: zones::Lines,
}

/// A follower's address, after the number of peers between it and the reader. The nearest one sorts first.
type LinePosition = (usize, Arc<str>);

impl Relay {
    /// Notes that this peer reads the origin, and its zone if it has one. Other peers serve every follower that has a zone.
    pub fn reads_in(&mut self, zone: Option<Arc<str>>) {
        self.zoned.reads_in(zone);
    }

    /// Notes a follower's zone. Returns the time to wait before [`Self::of_file`], so that the line is sorted by zone.
    /// Call it again after that time, until it returns zero: other followers that come meanwhile lengthen the wait.
    ///
    /// Call it only once this peer has begun to read the origin or to follow a parent: followers often arrive before that is decided.
    pub fn join(&mut self, address: &str, zone: &str, bytes: Option<u64>, now: Moment) -> Duration {
        match bytes.is_some_and(|bytes| bytes >= RELAYED_FROM_BYTES) {
            true => self.zoned.join(address, zone, now),
            false => Duration::ZERO,
        }
    }

    /// The peer to which this one is sent for a file; nothing when it is served here.
    pub fn of_file(&mut self, asker: Newcomer<'_>, file_bytes: Option<u64>) -> Option<Arc<str>> {
        if self.zoned.has(asker.address) {
            return self.zoned.line_up(asker.address, asker.has);
        }
        // The first branch begins at the reader. Otherwise the first follower alone would get all of the file, and all others would then
        // request the same pieces from it.
        if self.known.len() == LONGEST_LINE && self.may_line_up(asker, file_bytes) {
            self.last = None;
        }
        self.line_up(asker, file_bytes)
    }

    /// The number of followers that have been given a place in a line.
    pub fn lined_up(&self) -> usize {
        self.known.len() + self.zoned.len()
    }

    /// False for a peer that comes again, because the other one did not serve it, or that has more than the last one had.
    fn may_line_up(&self, asker: Newcomer<'_>, bytes: Option<u64>) -> bool {
        let is_small = bytes.is_none_or(|bytes| bytes < RELAYED_FROM_BYTES);
        let has_more = self.last.as_ref().is_some_and(|(_, has)| asker.has > *has);
        !(is_small || has_more || self.known.len() >= MOST_IN_LINE || self.known.contains(asker.address))
    }

    /// Puts a peer at the end of the line, or begins a branch if that is full. Returns the peer before it.
    fn line_up(&mut self, asker: Newcomer<'_>, bytes: Option<u64>) -> Option<Arc<str>> {
        if !self.may_line_up(asker, bytes) {
            return None;
        }
        let before = match self.last.take() {
            Some(((depth, _), _)) if depth + 1 >= LONGEST_LINE => self.forks.pop_first(),
            last => last.map(|(place, _)| place),
        };
        let place: LinePosition = (before.as_ref().map_or(0, |(depth, _)| depth + 1), asker.address.into());
        self.known.insert(place.1.clone());
        self.forks.insert(place.clone());
        self.last = Some((place, asker.has));
        before.map(|(_, address)| address)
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

    /// The followers of the reader, the most that any follower has, and the length of the longest line.
    fn shape(followers: usize, mut line_up: impl FnMut(&str) -> Option<Arc<str>>) -> [usize; 3] {
        let (mut served, mut children, mut lengths) = (0, vec![0; followers], Vec::new());
        for number in 0..followers {
            let before = line_up(&number.to_string()).map(|before| before.parse::<usize>().unwrap());
            *before.map_or(&mut served, |before| &mut children[before]) += 1;
            lengths.push(before.map_or(0, |before| lengths[before]) + 1);
        }
        [served, children.into_iter().max().unwrap(), lengths.into_iter().max().unwrap()]
    }

    #[test]
    fn a_files_line_branches_and_no_peer_sends_to_three() {
        for (followers, has_zone, expected) in [
            (30, false, [1, 1, 30]),
            (60, false, [2, 1, 30]),
            (10_000, false, [2, 2, 30]),
            (30, true, [1, 1, 30]),
            (10_000, true, [1, 2, 30]),
        ] {
            let mut relay = Relay::default();
            relay.reads_in(Some("a".into()));
            let line_up = |address: &str| {
                has_zone.then(|| relay.join(address, "a", LARGE, Moment::START));
                relay.of_file(new(address), LARGE)
            };
            assert_eq!(shape(followers, line_up), expected, "{followers}, {has_zone}");
        }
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
    fn what_is_small_or_of_unknown_length_is_sent_at_once() {
        let mut relay = Relay::default();
        for bytes in [None, Some(RELAYED_FROM_BYTES - 1)] {
            assert_eq!((relay.of_file(new("one"), bytes), relay.of_file(new("two"), bytes)), (None, None));
        }
    }
}
