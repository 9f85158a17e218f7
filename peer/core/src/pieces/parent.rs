use std::time::Duration;

use d7y_concurrency::Meter;
use d7y_types::rendezvous::NameHash;
use d7y_types::{Lane, Moment, Role};

use crate::policy::{
    FILL, FIRST_GUESS_BYTES_PER_SECOND, HANGS, HANGS_IF_LATE, HANGS_IF_SILENT, LEAST_BYTES_PER_SECOND,
    LONGEST_WAY, MOST_STALL, PACE_TIME, RATE_GAIN, SEED_COST, STALL,
};

/// The limit on bytes in flight from one parent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window {
    pub bytes: u64,
    /// Or what it delivers in this time, or while one piece comes, if either is more; zero for a fixed window.
    pub time: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct Parent {
    pub role: Role,
    pub name: NameHash,
    /// Bytes asked for and not yet received, by lane.
    outstanding_bytes: [u64; Lane::COUNT],
    outstanding_pieces: [u32; Lane::COUNT],
    connections: u32,
    /// The deliveries of the current sample, over the time in which it had requests, and the last complete sample.
    meter: Meter,
    pace: Meter,
    /// The rate that is expected of it, for the choice between parents. Nothing until the first delivery or delay.
    bytes_per_second: Option<f64>,
    /// The least time that a piece has taken.
    way: Duration,
    /// The time at which the parent last delivered, or was first asked after being idle.
    busy_since: Option<Moment>,
    /// Since when pieces have come late and nothing has come.
    late_since: Option<Moment>,
    /// A piece was late or slow and none has come since, whatever else the parent has said.
    pub is_overdue: bool,
    /// Since when it has not said a word although readers wait.
    silent_since: Option<Moment>,
    /// The time at which readers stopped waiting for it, if it has delivered nothing since.
    stalled_at: Option<Moment>,
    /// And it has not said a word since.
    must_answer: bool,
    /// It has sent rotten pieces, and is asked only for what nobody else has.
    pub doubted: bool,
}

impl Parent {
    pub fn new(role: Role, name: NameHash) -> Self {
        Self { role, name, connections: 1, way: LONGEST_WAY, ..Self::default() }
    }

    pub fn set_connections(&mut self, count: u32) {
        self.connections = count.max(1);
    }

    /// The pieces that are requested in a lane, if several connections carry them.
    pub fn pieces_on_joined(&self, lane: Lane) -> u32 {
        if self.connections > 1 { self.outstanding_pieces[lane as usize] } else { 0 }
    }

    /// One request is always allowed, however small the window. Several connections get one each, and half of them a second one,
    /// which the parent sends on the first that becomes free.
    pub fn has_room(&self, lane: Lane, bytes: u64, window: Window) -> bool {
        let outstanding = self.outstanding_bytes[lane as usize];
        let is_far = || !window.time.is_zero() && self.way * 2 > window.time;
        let is_filled = || outstanding >= self.pace.bytes_in(self.way.mul_f64(FILL));
        let bytes_of_all = window.bytes * if window.time.is_zero() { 1 } else { u64::from(self.connections) };
        outstanding == 0
            || self.outstanding_pieces[lane as usize] < self.connections + self.connections / 2
            || (is_far() && !is_filled())
            || outstanding + bytes <= bytes_of_all.max(self.pace.bytes_in(window.time))
    }

    /// True when a piece is in flight that a reader waits for, or soon will.
    pub fn is_urgent(&self) -> bool {
        self.outstanding_bytes[..Lane::Preheat as usize].iter().any(|bytes| *bytes > 0)
    }

    /// Estimated seconds until `bytes` more would have arrived, made dearer for seeds; `guess` is the rate of a parent
    /// that has shown none.
    pub fn cost(&self, lane: Lane, bytes: u64, guess: f64) -> f64 {
        let queued: u64 = self.outstanding_bytes.iter().sum();
        let seconds = (queued + bytes) as f64 / self.bytes_per_second.unwrap_or(guess);
        // What nobody waits for is asked of it only when there is no other.
        let seconds = if lane >= Lane::Preheat && self.is_overdue { seconds * 1e6 } else { seconds };
        let seconds = if self.doubted { seconds * 1e9 } else { seconds };
        match self.role {
            Role::Node => seconds,
            Role::Seed => seconds * SEED_COST[lane as usize],
        }
    }

    pub fn asked(&mut self, lane: Lane, bytes: u64, now: Moment) {
        if self.outstanding_bytes.iter().all(|n| *n == 0) {
            self.busy_since = Some(now);
        }
        self.outstanding_bytes[lane as usize] += bytes;
        self.outstanding_pieces[lane as usize] += 1;
    }

    pub fn forget(&mut self, lane: Lane, bytes: u64) {
        let outstanding = &mut self.outstanding_bytes[lane as usize];
        *outstanding = outstanding.saturating_sub(bytes);
        let pieces = &mut self.outstanding_pieces[lane as usize];
        *pieces = pieces.saturating_sub(1);
    }

    /// Notes that a requested piece did not come in time, and halves the estimated rate.
    pub fn is_late(&mut self, now: Moment) {
        self.late_since.get_or_insert(now);
        self.is_overdue = true;
        let shown = self.bytes_per_second.unwrap_or(FIRST_GUESS_BYTES_PER_SECOND);
        self.bytes_per_second = Some((shown / 2.0).max(LEAST_BYTES_PER_SECOND));
    }

    /// True when the parent, which is late again, was first late [`HANGS_IF_LATE`] ago and has been silent since.
    pub fn hangs(&self, now: Moment) -> bool {
        self.late_since.is_some_and(|since| now.since(since) >= HANGS_IF_LATE)
    }

    /// True when it has open requests, and has delivered nothing for longer than a reader waits.
    pub fn stalls(&self, now: Moment) -> bool {
        self.stalls_for(STALL, now) && self.stalls_for(self.timeout(), now)
    }

    /// True when it has open requests, and has delivered nothing for `limit`.
    pub fn stalls_for(&self, limit: Duration, now: Moment) -> bool {
        let is_asked = self.outstanding_bytes.iter().any(|bytes| *bytes > 0);
        is_asked && self.busy_since.is_some_and(|since| now.since(since) >= limit)
    }

    /// The time that a reader waits for a piece from this parent.
    pub fn timeout(&self) -> Duration {
        (self.way * 2).clamp(STALL, MOST_STALL)
    }

    /// Readers ask others.
    pub fn is_left_by_readers(&mut self, now: Moment) {
        (self.stalled_at, self.must_answer) = (Some(now), true);
    }

    /// True when readers left it a moment ago.
    pub fn has_stalled(&self, now: Moment) -> bool {
        self.stalled_at.is_some_and(|at| now.since(at) < HANGS)
    }

    /// True when readers have waited for [`HANGS_IF_SILENT`] and the parent has been silent throughout.
    pub fn is_silent(&mut self, now: Moment) -> bool {
        if !self.is_urgent() && !self.must_answer {
            self.silent_since = None;
            return false;
        }
        now.since(*self.silent_since.get_or_insert(now)) >= HANGS_IF_SILENT
    }

    /// It is not silent. But readers gain nothing by that, and what it owes them stays late.
    pub fn announced(&mut self) {
        let late_since = self.late_since.filter(|_| self.is_urgent());
        self.answered();
        self.late_since = late_since;
    }

    /// The parent answered, if only that it has nothing.
    pub fn answered(&mut self) {
        (self.late_since, self.silent_since, self.must_answer) = (None, None, false);
    }

    pub fn delivered(&mut self, lane: Lane, bytes: u64, since: Moment, now: Moment) {
        self.answered();
        (self.is_overdue, self.stalled_at) = (false, None);
        self.forget(lane, bytes);
        self.way = self.way.min(now.since(since));
        let Some(took) = self.busy_since.replace(now).map(|since| now.since(since)) else { return };
        self.meter.add(bytes, took);
        self.pace = self.meter.sample(0, PACE_TIME).unwrap_or(self.pace);
        let sample = Meter::of(bytes, took.max(Duration::from_micros(50))).bytes_per_second();
        let shown = self.bytes_per_second.unwrap_or(FIRST_GUESS_BYTES_PER_SECOND);
        self.bytes_per_second = Some(shown + RATE_GAIN * (sample - shown));
    }
}

/// The rate of a parent that has shown none yet, among these.
pub(crate) fn guess<'a>(parents: impl Iterator<Item = &'a Parent>) -> f64 {
    let shown = parents.filter_map(|parent| parent.bytes_per_second);
    shown.fold(FIRST_GUESS_BYTES_PER_SECOND, f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_connection_has_a_window_and_a_long_piece() {
        let window = Window { bytes: 128 << 10, time: Duration::from_millis(10) };
        for (connections, piece_bytes, expected) in
            [(1, 1 << 20, 1), (8, 1 << 20, 12), (1, 32 << 10, 4), (8, 32 << 10, 32)]
        {
            let (mut parent, mut asked) = (Parent::new(Role::Seed, NameHash::of("seed")), 0);
            parent.set_connections(connections);
            while parent.has_room(Lane::Preheat, piece_bytes, window) {
                parent.asked(Lane::Preheat, piece_bytes, Moment::START);
                asked += 1;
            }
            assert_eq!(asked, expected, "{connections} connections, pieces of {piece_bytes} bytes");
        }
    }
}
