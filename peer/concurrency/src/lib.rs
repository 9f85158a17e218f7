//! Chooses a number of connections from their measured rate, without I/O or a clock (`docs/adr/0021`).
//!
//! More connections help where an origin or the network limits each one. They only lengthen queues where the link is the limit, and
//! stay idle where the sender or the reader is. So a [`Width`] tries more while all connections are busy, and keeps them if the rate
//! rises. From time to time it also tries fewer.
//!
//! A peer has one `Width` for each origin host, and one for all its parents together: a connection that only takes a share of the link
//! from another parent is no gain.

mod meter;

use std::time::Duration;

pub use meter::Meter;

/// The connections that a client joins to one connection to a parent. Sixteen flows of 5 Gbit/s carry most of 100 Gbit/s.
pub const JOINED_PER_PARENT: usize = 16;
/// The joined connections that a parent accepts from all clients. They fill any link, so more would only use up its descriptors.
pub const JOINED_PER_SERVER: usize = 64;

/// A sample lasts this long, or two response times of the other side, within these limits.
const SAMPLE_TIME: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(2));
/// On a slow connection it lasts until [`Limits::sample_bytes`] have arrived, but not longer than this.
const SLOW_SAMPLE_TIME: Duration = Duration::from_secs(1);
/// The samples that a trial gets. The first ones include handshakes and TCP's slow start.
const TRIAL_SAMPLES: u8 = 3;
/// The connections are the limit when they wait for bytes this share of the time.
const SATURATED: f64 = 0.6;
/// A sample counts for a trial when the number of busy connections has changed by this factor.
const CHANGED: f64 = 1.3;
/// It can end a trial early when that factor is at least this. Smaller changes drown in noise.
const CLEARLY_CHANGED: f64 = 1.7;
/// A trial ends without a result when its connections stay unused for this long.
const UNUSED_FOR: Duration = Duration::from_secs(10);
/// More connections have to raise the rate by this factor.
const GAIN: f64 = 1.2;
/// When each connection keeps this share of its rate, the next step follows at once.
const LINEAR: f64 = 0.7;
/// Fewer connections have to keep this share of the rate in each sample, and the second share on average.
const KEPT: (f64, f64) = (0.92, 0.98);
/// The same for a computed number, which fails only if the rate of a connection was overestimated.
const KEPT_BY_NEEDED: (f64, f64) = (0.7, 0.9);
/// A trial of fewer connections waits this long for the others to end their requests.
const DRAIN_FOR: Duration = Duration::from_secs(3);
/// They have ended when the busy ones are at most this multiple of the new number.
const DRAINED: f64 = 1.1;
/// Fewer connections are not tried in a dip: below this share of the recent peak, which loses the second share with each sample.
const NEAR_PEAK: (f64, f64) = (0.8, 0.02);
/// The connections that stay, as a multiple of those that carry the rate. The others wait for a response meanwhile.
const HEADROOM: f64 = 1.5;
/// The same for long requests, which seldom wait.
const LEAN_HEADROOM: f64 = 1.12;
/// This many parents fill most links, and a trial slows their trading for a moment. It pays only in a transfer that has lasted a while.
const SWARM_PARENTS: usize = 3;
const SWARM_TRIAL_AFTER: Duration = Duration::from_secs(1);
/// The pause after a trial grows fourfold within these limits.
const REST: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(128));
/// With long requests, a limit that a trial has found stands for this long, unless each connection gets this share of its full rate again.
const REST_AT_LIMIT: Duration = Duration::from_secs(32);
const ROOM: f64 = 0.97;
/// The time without trials after the other side has refused connections.
const BACK_OFF: Duration = Duration::from_secs(60);
/// Refusals within this time have the same cause.
const SAME_REFUSAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub most: usize,
    /// No more connections are tried while each brings less. Such a link is slow, and a trial would make reads time out.
    pub least_bytes_per_second: f64,
    /// The connections that are tried after a single one, for each parent. On a full link, each further one delays the pieces that a node relays.
    pub first_step: usize,
    /// The least bytes of a sample, because bytes arrive in bursts.
    pub sample_bytes: u64,
    /// Requests take seconds, and their bytes are used in order. Each spare connection then delays those bytes, or costs requests.
    pub has_long_requests: bool,
}

impl Limits {
    pub const ORIGIN: Self = Self {
        most: 64,
        least_bytes_per_second: 256e3,
        first_step: 4,
        sample_bytes: 256 << 10,
        has_long_requests: true,
    };
    pub const PARENTS: Self = Self {
        most: 2 * JOINED_PER_PARENT,
        least_bytes_per_second: 2e6,
        first_step: 2,
        sample_bytes: 1 << 20,
        has_long_requests: false,
    };
}

/// Times are durations since any fixed moment.
#[derive(Debug)]
pub struct Width {
    limits: Limits,
    connections: usize,
    sample_time: Duration,
    /// The beginning of the current sample, its bytes, and the time for which connections have waited in it.
    began: Duration,
    bytes: u64,
    waited: Duration,
    last: Sample,
    peak_bytes_per_second: f64,
    /// The bytes per second of a long request below the limit that the last trials have found.
    full_rate_each: Option<f64>,
    phase: Phase,
    rest: Duration,
    backed_off: Option<Duration>,
    parents: usize,
    /// The first and the last moment of the latest period with several busy parents.
    swarm: Option<(Duration, Duration)>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Sample {
    bytes_per_second: f64,
    /// The mean number of connections that waited for bytes.
    busy: f64,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    Resting { since: Duration, until: Duration, bytes_per_second: f64, next: Direction },
    Trying(Trial),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Wider,
    Narrower,
    /// Narrower in one step, to a number that is computed from the rates.
    Needed,
}

#[derive(Debug, Clone, Copy)]
struct Trial {
    direction: Direction,
    began: Duration,
    /// The number of connections before the trial, and their last sample.
    connections: usize,
    before: Sample,
    samples: u8,
    best_gain: f64,
    sum_of_gains: f64,
}

impl Sample {
    /// The bytes per second of one busy connection.
    fn each(self) -> f64 {
        self.bytes_per_second / self.busy.max(f64::MIN_POSITIVE)
    }
}

impl Trial {
    fn new(direction: Direction, connections: usize, before: Sample, began: Duration) -> Self {
        let (samples, best_gain, sum_of_gains) = Default::default();
        Self { direction, began, connections, before, samples, best_gain, sum_of_gains }
    }

    /// Adds a sample, and returns the mean rate of all as a multiple of the rate before the trial.
    fn count(&mut self, sample: Sample) -> f64 {
        let gain = sample.bytes_per_second / self.before.bytes_per_second;
        (self.samples, self.sum_of_gains) = (self.samples + 1, self.sum_of_gains + gain);
        self.best_gain = self.best_gain.max(gain);
        self.sum_of_gains / f64::from(self.samples)
    }
}

impl Width {
    pub fn new(limits: Limits) -> Self {
        let now = Duration::ZERO;
        Self {
            limits,
            connections: 1,
            sample_time: SAMPLE_TIME.0,
            began: now,
            bytes: 0,
            waited: now,
            last: Sample::default(),
            peak_bytes_per_second: 0.0,
            full_rate_each: None,
            phase: Phase::Resting { since: now, until: now, bytes_per_second: 0.0, next: Direction::Wider },
            rest: REST.0,
            backed_off: None,
            parents: 1,
            swarm: None,
        }
    }

    /// The connections that all transfers may have together. Each transfer has at least one.
    pub fn connections(&self) -> usize {
        self.connections
    }

    /// The connections that may follow within a few samples.
    pub fn next_connections(&self) -> usize {
        match self.phase {
            Phase::Trying(Trial { direction: Direction::Wider, connections, .. })
                if self.rest == REST.0 || connections == 1 =>
            {
                self.limits.most
            }
            _ => self.connections,
        }
    }

    /// The recent rate of one busy connection; 0 before the first sample.
    pub fn bytes_per_second_each(&self) -> f64 {
        self.last.each()
    }

    /// Divides the connections among the `parents` that are busy, and returns the number for each.
    pub fn divide(&mut self, parents: usize, now: Duration) -> usize {
        let parents = parents.max(1);
        self.parents = parents;
        self.limits.most = Limits::PARENTS.most.min(parents * JOINED_PER_PARENT);
        self.connections = self.connections.min(self.limits.most);
        if parents >= SWARM_PARENTS {
            let since = self.swarm.filter(|(_, last)| now < *last + REST.0).map_or(now, |(since, _)| since);
            self.swarm = Some((since, now));
        }
        self.connections.div_ceil(parents).min(JOINED_PER_PARENT)
    }

    /// Takes over a number of connections that the sender has found necessary. A trial in progress ends without a result.
    pub fn raise_to(&mut self, connections: usize, now: Duration) {
        if connections > self.connections {
            let (until, bytes_per_second) = (now + REST.0, self.last.bytes_per_second);
            self.phase = Phase::Resting { since: now, until, bytes_per_second, next: Direction::Wider };
            self.connections = connections;
        }
    }

    /// Sets the time that the other side takes to answer a request.
    pub fn set_response_time(&mut self, time: Duration) {
        self.sample_time = (time * 2).clamp(SAMPLE_TIME.0, SAMPLE_TIME.1);
    }

    /// Notes that a connection has brought `bytes` after it `waited` for them. Time without a request, and the reader's time, do not count.
    pub fn record(&mut self, bytes: u64, waited: Duration, now: Duration) {
        // A sample begins with its first wait, and not in the idle time before it.
        if self.bytes == 0 {
            self.began = self.began.max(now.saturating_sub(waited));
        }
        (self.bytes, self.waited) = (self.bytes + bytes, self.waited + waited);
        let elapsed = now.saturating_sub(self.began);
        if elapsed < self.sample_time || (self.bytes < self.limits.sample_bytes && elapsed < SLOW_SAMPLE_TIME)
        {
            return;
        }
        let bytes_per_second = Meter::of(self.bytes, elapsed).bytes_per_second();
        let sample = Sample { bytes_per_second, busy: self.waited.div_duration_f64(elapsed) };
        (self.began, self.bytes, self.waited) = (now, 0, Duration::ZERO);
        if sample.busy < SATURATED {
            return;
        }
        self.last = sample;
        self.peak_bytes_per_second =
            sample.bytes_per_second.max(self.peak_bytes_per_second * (1.0 - NEAR_PEAK.1));
        match self.phase {
            Phase::Trying(trial) if trial.direction == Direction::Wider => self.assess_wider(trial, now),
            Phase::Trying(trial) => self.assess_narrower(trial, now),
            Phase::Resting { since, until, bytes_per_second, next } => {
                let has_dropped = now >= since + REST.0 && sample.bytes_per_second * 2.0 < bytes_per_second;
                let has_room = now >= since + REST.0
                    && self.full_rate_each.is_some_and(|full| sample.each() >= full * ROOM);
                if has_dropped || has_room {
                    self.begin(Direction::Wider, now);
                } else if now >= until {
                    self.begin(next, now);
                }
            }
        }
    }

    /// Reduces the connections to a quarter, because the other side has answered 429 or has refused one.
    pub fn back_off(&mut self, now: Duration) {
        self.reduce_to(self.connections.div_ceil(4), now);
    }

    /// Reduces the connections to the number that the other side has `accepted`, and pauses the trials.
    pub fn reduce_to(&mut self, accepted: usize, now: Duration) {
        if self.backed_off.is_some_and(|at| now < at + SAME_REFUSAL) {
            return;
        }
        (self.connections, self.backed_off) = (accepted.clamp(1, self.connections), Some(now));
        self.full_rate_each = None;
        self.phase = Phase::Resting {
            since: now,
            until: now + BACK_OFF,
            bytes_per_second: 0.0,
            next: Direction::Wider,
        };
    }

    /// True during the pause of the trials that follows a refusal.
    pub fn is_backed_off(&self, now: Duration) -> bool {
        self.backed_off.is_some_and(|at| now < at + BACK_OFF)
    }

    /// Begins a trial, if the connections are the limit.
    fn begin(&mut self, direction: Direction, now: Duration) {
        let (connections, before) = (self.connections, self.last);
        let is_early = self.swarm.is_some_and(|(since, _)| now < since + SWARM_TRIAL_AFTER);
        if is_early || before.busy < SATURATED * connections as f64 {
            return;
        }
        let in_use = connections.max(before.busy.round() as usize);
        let is_slow = self.bytes_per_second_each() < self.limits.least_bytes_per_second;
        let is_promising = self.rest == REST.0;
        self.connections = match direction {
            Direction::Narrower if connections == 1 => return self.begin(Direction::Wider, now),
            Direction::Narrower if before.bytes_per_second < self.peak_bytes_per_second * NEAR_PEAK.0 => {
                return;
            }
            Direction::Narrower | Direction::Needed => connections / 2,
            Direction::Wider if is_slow && connections > 1 => return self.begin(Direction::Narrower, now),
            Direction::Wider if is_slow => return,
            Direction::Wider
                if connections >= self.limits.most
                    || (in_use >= self.limits.most && !self.limits.has_long_requests) =>
            {
                self.full_rate_each = None;
                return self.settle(connections, direction, now);
            }
            Direction::Wider if in_use == 1 => (self.limits.first_step * self.parents).min(self.limits.most),
            Direction::Wider => (in_use * if is_promising { 4 } else { 2 }).min(self.limits.most),
        };
        self.phase = Phase::Trying(Trial::new(direction, connections, before, now));
    }

    fn assess_wider(&mut self, mut trial: Trial, now: Duration) {
        let spread = self.last.busy / trial.before.busy.max(1.0);
        // The sender or the reader does not use the new connections yet. They cost nothing meanwhile, and get no credit for a rise.
        if spread < CHANGED && self.last.busy < SATURATED * self.connections as f64 {
            if trial.samples == 0 && self.last.bytes_per_second > trial.before.bytes_per_second {
                trial.before = self.last;
                self.phase = Phase::Trying(trial);
            }
            if now >= trial.began + UNUSED_FOR {
                self.full_rate_each = None;
                self.settle(trial.connections, Direction::Wider, now);
            }
            return;
        }
        // Only the mean counts, because a stall is followed by a burst from the socket buffers.
        let gain = trial.count(self.last);
        self.phase = Phase::Trying(trial);
        if self.limits.has_long_requests {
            return self.assess_long_requests(trial, gain, spread, now);
        }
        if gain >= GAIN && gain >= LINEAR * spread && spread >= CLEARLY_CHANGED {
            return self.widen_again(now);
        }
        if trial.samples == TRIAL_SAMPLES {
            let needed = (trial.before.busy * trial.best_gain * HEADROOM).ceil() as usize;
            let kept = if gain >= GAIN { needed.min(self.connections) } else { 0 };
            self.settle(kept.max(trial.connections), Direction::Wider, now);
        }
    }

    /// Widens while each connection keeps its rate, and then tries only as many as the limit needs.
    fn assess_long_requests(&mut self, trial: Trial, gain: f64, spread: f64, now: Duration) {
        let (earlier, is_over) =
            (self.full_rate_each.filter(|_| self.rest == REST.0), trial.samples == TRIAL_SAMPLES);
        let full_rate_each = trial.before.each().max(earlier.unwrap_or(0.0));
        let reached = Sample { bytes_per_second: trial.before.bytes_per_second * gain, ..self.last };
        let needed = (reached.bytes_per_second / full_rate_each * LEAN_HEADROOM).ceil() as usize;
        // Requests begin at any moment, so earlier samples may have had only some of them.
        let is_linear = spread >= CLEARLY_CHANGED && self.last.each() >= full_rate_each * LINEAR;
        let are_all_needed = is_over && needed >= self.connections;
        if gain >= GAIN && (is_linear || are_all_needed) && self.connections < self.limits.most {
            self.full_rate_each = Some(full_rate_each);
            self.widen_again(now);
        } else if is_over && (gain >= GAIN || earlier.is_some()) {
            self.full_rate_each = Some(full_rate_each);
            self.phase = Phase::Trying(Trial::new(Direction::Needed, self.connections, reached, now));
            self.connections = needed.max(trial.connections).min(self.connections);
            self.rest = self.rest.max(REST_AT_LIMIT);
        } else if is_over {
            self.full_rate_each = None;
            self.settle(trial.connections, Direction::Wider, now);
        }
    }

    fn widen_again(&mut self, now: Duration) {
        self.rest = REST.0;
        self.phase = Phase::Resting { since: now, until: now, bytes_per_second: 0.0, next: Direction::Wider };
        self.begin(Direction::Wider, now);
    }

    fn assess_narrower(&mut self, mut trial: Trial, now: Duration) {
        let kept = if trial.direction == Direction::Needed { KEPT_BY_NEEDED } else { KEPT };
        let has_fallen = self.limits.has_long_requests
            && self.last.bytes_per_second < trial.before.bytes_per_second * kept.0;
        if !has_fallen && self.last.busy > self.connections as f64 * DRAINED && now < trial.began + DRAIN_FOR
        {
            return;
        }
        let (gain, mean) =
            (self.last.bytes_per_second / trial.before.bytes_per_second, trial.count(self.last));
        self.phase = Phase::Trying(trial);
        let is_over = trial.samples == TRIAL_SAMPLES;
        if gain < kept.0 || (is_over && mean < kept.1) {
            if trial.direction == Direction::Needed {
                // The rate of a connection was overestimated, so the limit is not known either.
                (self.full_rate_each, self.rest) = (None, REST.0);
            }
            self.settle(trial.connections, Direction::Narrower, now);
        } else if is_over {
            let rest = self.rest;
            self.settle(self.connections, Direction::Narrower, now);
            if self.connections > 1 && trial.direction == Direction::Narrower {
                // A series of steps counts as one trial.
                self.rest = rest;
                self.begin(Direction::Narrower, now);
            }
        }
    }

    /// Ends a trial. The first one is repeated, because a wrong "no gain" costs more than a few idle connections.
    fn settle(&mut self, connections: usize, tried: Direction, now: Duration) {
        let is_narrower_next = tried == Direction::Wider && self.rest > REST.0;
        let next = if is_narrower_next { Direction::Narrower } else { Direction::Wider };
        let bytes_per_second = match self.phase {
            Phase::Trying(trial) => trial.before.bytes_per_second,
            Phase::Resting { .. } => self.last.bytes_per_second,
        };
        self.phase = Phase::Resting { since: now, until: now + self.rest, bytes_per_second, next };
        (self.connections, self.rest) = (connections, (self.rest * 4).min(REST.1));
    }
}

#[cfg(test)]
mod tests;
