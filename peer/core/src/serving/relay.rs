//! The line of followers that pass a file on to each other while it is still being read.
//!
//! Its pieces come one after the other, and all who want it want the same ones. Sent to each of them, they would take the reader's link
//! as often as there are nodes, and leave no room for what comes from the origin. So each is sent to the one who came before it.
//!
//! A line that is too long branches. A follower that sends to two others halves their rate, but at that rate each of them can send to
//! two more. So any number of followers get half of the link's rate, as long as no peer sends to three.
//!
//! Each zone has its own line, so a piece enters a zone once. A zone's first follower stands behind the last one of the zone before it. If
//! that peer later gets a follower of its own zone too, it sends everything twice. So the followers of other zones wait a moment, and are
//! then lined up zone by zone. Followers without a zone form one more line, which begins at the reader and has no wait.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use d7y_types::Moment;

use crate::policy::{LINE_GATHERS, LINE_STEP, LONGEST_LINE, MOST_IN_LINE, RELAYED_FROM_BYTES};

/// A peer that opens a file.
#[derive(Debug, Clone, Copy)]
pub struct Newcomer<'a> {
    /// The address at which it passes on the pieces that it is sent.
    pub address: &'a str,
    /// The number of pieces that it already has.
    pub has: u32,
}

/// The followers of one task.
#[derive(Debug, Default)]
pub struct Relay {
    is_reader: bool,
    own_zone: Option<Arc<str>>,
    /// The arrival of the first follower with a zone.
    began: Option<Moment>,
    gathers_until: Moment,
    /// By address.
    followers: HashMap<Arc<str>, Follower>,
    /// By zone.
    lines: HashMap<Option<Arc<str>>, Line>,
    /// The end of the line of the zone that was lined up last.
    last: Option<Arc<str>>,
}

#[derive(Debug, Default)]
struct Line {
    /// The zone's number in the order of arrival.
    rank: usize,
    /// The number of its followers, including those in branches.
    len: usize,
    last: Option<Arc<str>>,
    /// The depths and addresses of the followers behind which no second line begins yet. The nearest to the reader sorts first.
    forks: BTreeSet<(usize, Arc<str>)>,
}

#[derive(Debug, Default)]
struct Follower {
    zone: Option<Arc<str>>,
    /// The number of times that it was lined up.
    times: u32,
    before: Option<Arc<str>>,
    /// The number of peers between it and the reader.
    depth: usize,
    /// The pieces that it had when it came.
    has: u32,
}

impl Relay {
    /// Notes that this peer reads the origin, and its zone if it has one. Other peers serve every follower that has a zone.
    pub fn reads_in(&mut self, zone: Option<Arc<str>>) {
        (self.is_reader, self.own_zone) = (true, zone);
    }

    /// Notes a follower's zone. Returns the time to wait before [`Self::of_file`], so that the line is sorted by zone.
    /// Call it again after that time, until it returns zero: other followers that come meanwhile lengthen the wait.
    ///
    /// Call it only once this peer has begun to read the origin or to follow a parent: followers often arrive before that is decided.
    pub fn join(&mut self, address: &str, zone: &str, bytes: Option<u64>, now: Moment) -> Duration {
        if self.admit(address, Some(zone), bytes) {
            let began = *self.began.get_or_insert(now);
            self.gathers_until = (now + LINE_GATHERS.start).min(began + LINE_GATHERS.end);
        }
        let waits =
            |follower: &&Follower| self.is_reader && follower.times == 0 && follower.zone != self.own_zone;
        self.followers.get(address).filter(waits).map_or(Duration::ZERO, |follower| {
            let rank = self.lines[&follower.zone].rank.min(LONGEST_LINE);
            (self.gathers_until + LINE_STEP * rank as u32).since(now)
        })
    }

    /// The peer to which this one is sent for a file; nothing when it is served here.
    pub fn of_file(&mut self, asker: Newcomer<'_>, file_bytes: Option<u64>) -> Option<Arc<str>> {
        let Newcomer { address, has } = asker;
        self.admit(address, None, file_bytes);
        let follower = self.followers.get_mut(address).filter(|it| self.is_reader || it.zone.is_none())?;
        follower.times = follower.times.saturating_add(1);
        let (zone, times) = (follower.zone.clone(), follower.times);
        // A follower ignores a second referral unless the first has brought it a piece.
        let may_skip = zone.is_some() || has > follower.has;
        let before = match times {
            1 => self.append(address.into(), &zone).filter(|before| self.followers[before].has >= has),
            2 if may_skip => self.skip_one(address),
            _ => None,
        };
        let depth = before.as_ref().map_or(0, |before| self.followers[before].depth + 1);
        if times == 1 {
            self.lines.get_mut(&zone)?.forks.insert((depth, address.into()));
        }
        let follower = self.followers.get_mut(address)?;
        (follower.before, follower.depth, follower.has) = (before.clone(), depth, has);
        before
    }

    /// The number of followers that have been given a place in a line.
    pub fn lined_up(&self) -> usize {
        self.followers.len()
    }

    /// Remembers a new follower. Returns false if it is known, if there are too many, or if the file is too small to relay.
    fn admit(&mut self, address: &str, zone: Option<&str>, bytes: Option<u64>) -> bool {
        let is_small = bytes.is_none_or(|bytes| bytes < RELAYED_FROM_BYTES);
        if is_small || self.followers.len() >= MOST_IN_LINE || self.followers.contains_key(address) {
            return false;
        }
        let (zone, rank) = (zone.map(Arc::<str>::from), self.lines.len());
        self.lines.entry(zone.clone()).or_insert(Line { rank, ..Line::default() });
        self.followers.insert(address.into(), Follower { zone, ..Follower::default() });
        true
    }

    /// Puts a follower at the end of its zone's line, or begins a branch if that is full. Returns the peer before it.
    fn append(&mut self, address: Arc<str>, zone: &Option<Arc<str>>) -> Option<Arc<str>> {
        let fits = |before: &Arc<str>, longest: usize| self.followers[before].depth + 1 < longest;
        let line = self.lines.get_mut(zone)?;
        line.len += 1;
        let before = line.last.replace(address.clone());
        // Without zones, the first branch begins at the reader too. Otherwise the first follower alone would get all of the file, and all
        // others would then request the same pieces from it.
        if zone.is_none() && (line.len == 1 || line.len == LONGEST_LINE + 1) {
            return None;
        }
        let Some(before) = before else {
            // Half of the length is left for the zone's own followers.
            let before = self.last.replace(address).filter(|before| fits(before, LONGEST_LINE / 2));
            return before.filter(|_| self.own_zone != *zone);
        };
        if self.last.as_ref() == Some(&before) {
            self.last = Some(address);
        }
        if fits(&before, LONGEST_LINE) { Some(before) } else { line.forks.pop_first().map(|(_, fork)| fork) }
    }

    /// A follower comes again because the peer before it has failed. It takes that peer's place.
    fn skip_one(&self, address: &str) -> Option<Arc<str>> {
        let failed = self.followers.get(address)?.before.as_ref()?;
        self.followers[failed].before.clone()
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
    fn each_is_sent_to_the_one_before_it_unless_it_has_more() {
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
    fn a_follower_that_comes_again_skips_one_peer_if_it_got_pieces_and_is_then_served() {
        for (has, expected) in [(0, None), (1, Some("one"))] {
            let mut relay = Relay::default();
            let asked = ["one", "two", "three"].map(|asker| relay.of_file(new(asker), LARGE));
            assert_eq!(asked[2].as_deref(), Some("two"));
            let again = [has, 2].map(|has| relay.of_file(Newcomer { address: "three", has }, LARGE));
            assert_eq!(again.each_ref().map(Option::as_deref), [expected, None]);
        }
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
