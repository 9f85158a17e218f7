//! The line of followers in a cluster with zones. Each follower stands behind one of its own zone, so a piece enters a zone once.
//!
//! A zone's first follower stands behind the last one of the zone before it. If that peer later gets a follower of its own zone too,
//! it sends everything twice. So the followers of other zones wait a moment, and are then lined up zone by zone.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use d7y_types::Moment;

use super::LinePosition;
use crate::policy::{LINE_GATHERS, LINE_STEP, LONGEST_LINE, MOST_IN_LINE};

#[derive(Debug, Default)]
pub(super) struct Lines {
    is_reader: bool,
    own_zone: Option<Arc<str>>,
    began: Option<Moment>,
    gathers_until: Moment,
    /// By address.
    followers: HashMap<Arc<str>, Follower>,
    /// By name.
    zones: HashMap<Arc<str>, Line>,
    /// The end of the line of the zone that was lined up last.
    last: Option<Arc<str>>,
}

#[derive(Debug)]
struct Line {
    /// The zone's number in the order of arrival.
    rank: usize,
    last: Option<Arc<str>>,
    /// The followers behind which no second line begins yet.
    forks: BTreeSet<LinePosition>,
}

#[derive(Debug)]
struct Follower {
    zone: Arc<str>,
    /// The number of times that it was lined up.
    times: u32,
    before: Option<Arc<str>>,
    /// The number of peers between it and the reader.
    depth: usize,
    /// The pieces that it had when it came.
    has: u32,
}

impl Lines {
    pub fn reads_in(&mut self, zone: Option<Arc<str>>) {
        (self.is_reader, self.own_zone) = (true, zone);
    }

    pub fn len(&self) -> usize {
        self.followers.len()
    }

    pub fn has(&self, address: &str) -> bool {
        self.followers.contains_key(address)
    }

    pub fn join(&mut self, address: &str, zone: &str, now: Moment) -> Duration {
        if self.followers.len() < MOST_IN_LINE && !self.has(address) {
            let follower = Follower { zone: zone.into(), times: 0, before: None, depth: 0, has: 0 };
            self.followers.insert(address.into(), follower);
            let new = Line { rank: self.zones.len(), last: None, forks: BTreeSet::new() };
            self.zones.entry(zone.into()).or_insert(new);
            let began = *self.began.get_or_insert(now);
            self.gathers_until = (now + LINE_GATHERS.start).min(began + LINE_GATHERS.end);
        }
        let waits = |follower: &&Follower| {
            self.is_reader && follower.times == 0 && self.own_zone.as_ref() != Some(&follower.zone)
        };
        let line =
            self.followers.get(address).filter(waits).and_then(|follower| self.zones.get(&follower.zone));
        line.map_or(Duration::ZERO, |line| {
            (self.gathers_until + LINE_STEP * line.rank.min(LONGEST_LINE) as u32).since(now)
        })
    }

    /// The peer that serves this follower, or nothing when it is served here.
    pub fn line_up(&mut self, address: &str, has: u32) -> Option<Arc<str>> {
        let follower = self.followers.get_mut(address).filter(|_| self.is_reader)?;
        follower.times = follower.times.saturating_add(1);
        let (zone, times) = (follower.zone.clone(), follower.times);
        let before = match times {
            1 => self.append(address.into(), &zone),
            2 => self.skip_one(address),
            _ => None,
        };
        let before = before.filter(|before| times > 1 || self.followers[before].has >= has);
        let depth = before.as_ref().map_or(0, |before| self.followers[before].depth + 1);
        if times == 1 {
            self.zones.get_mut(&zone)?.forks.insert((depth, address.into()));
        }
        let follower = self.followers.get_mut(address)?;
        (follower.before, follower.depth, follower.has) = (before.clone(), depth, has);
        before
    }

    fn append(&mut self, address: Arc<str>, zone: &Arc<str>) -> Option<Arc<str>> {
        let fits = |before: &Arc<str>, longest: usize| self.followers[before].depth + 1 < longest;
        let line = self.zones.get_mut(zone)?;
        let Some(before) = line.last.replace(address.clone()) else {
            // Half of the length is left for the zone's own followers.
            let before = self.last.replace(address).filter(|before| fits(before, LONGEST_LINE / 2));
            return before.filter(|_| self.own_zone.as_ref() != Some(zone));
        };
        if self.last.as_ref() == Some(&before) {
            self.last = Some(address);
        }
        // A full line branches in the same zone.
        if fits(&before, LONGEST_LINE) { Some(before) } else { line.forks.pop_first().map(|(_, fork)| fork) }
    }

    /// A follower comes again because the peer before it has failed. It takes that peer's place.
    fn skip_one(&self, address: &str) -> Option<Arc<str>> {
        let failed = self.followers.get(address)?.before.as_ref()?;
        self.followers[failed].before.clone()
    }
}
