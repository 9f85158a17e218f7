//! Chooses the number of connections for one blob from its measured rate.
//!
//! More connections help where the origin limits each one, or is far away. They do not help where one fills the link, or where the
//! reader is the limit. So the number grows only while the reader waits and each step raises the rate.

use std::time::Duration;

/// The time over which a rate is measured.
pub const SAMPLE_TIME: Duration = Duration::from_millis(500);
/// A range takes one connection about half a sample's time, within these lengths.
const MIN_RANGE_BYTES: u64 = 2 << 20;
pub const MAX_RANGE_BYTES: u64 = 8 << 20;
/// The numbers of connections that are tried in turn. Fifteen fill 10 Gbit/s from an object store.
const STEPS: [usize; 4] = [1, 4, 8, 16];
/// A step has to raise the rate by this factor.
const GAIN: f64 = 1.15;
/// A step is tried if the reader has waited for this part of the time, which leaves room for that gain.
const WAITED_PART: u32 = 5;
/// The length of the section that measures one connection. While one connection stays, each section is four times as long as the last.
const FIRST_SECTION_BYTES: u64 = 32 << 20;
/// The time for which more connections stay before the trials begin again with one. Other downloads may have distorted the result.
/// Each further result holds four times as long.
const FIRST_REST: Duration = Duration::from_secs(16);

pub struct Sample {
    pub bytes: u64,
    pub elapsed: Duration,
    /// The part of `elapsed` for which the reader waited.
    pub waited: Duration,
    /// Enough of the blob is left for a trial.
    pub may_try: bool,
    /// The host has recently answered 429.
    pub is_throttled: bool,
}

pub struct Width {
    fixed: Option<usize>,
    step: usize,
    phase: Phase,
    rest: Duration,
    range_bytes: u64,
    section_bytes: u64,
}

enum Phase {
    Measuring,
    /// With the rate of the step before, in bytes per second.
    Trying(f64),
    /// With the time that is left.
    Resting(Duration),
}

impl Width {
    pub fn new(fixed: Option<usize>) -> Self {
        let (range_bytes, section_bytes) = (MAX_RANGE_BYTES, FIRST_SECTION_BYTES);
        Self { fixed, step: 0, phase: Phase::Measuring, rest: FIRST_REST, range_bytes, section_bytes }
    }

    pub fn connections(&self) -> usize {
        self.fixed.unwrap_or(STEPS[self.step])
    }

    pub fn is_fixed(&self) -> bool {
        self.fixed.is_some()
    }

    pub fn range_bytes(&self) -> u64 {
        self.range_bytes
    }

    /// The length of the next request over one connection.
    pub fn take_section_bytes(&mut self) -> u64 {
        let bytes = if self.is_fixed() { u64::MAX } else { self.section_bytes };
        self.section_bytes = bytes.saturating_mul(4);
        bytes
    }

    pub fn note(&mut self, sample: Sample) {
        let rate = sample.bytes as f64 / sample.elapsed.as_secs_f64();
        let has_waited = sample.waited * WAITED_PART >= sample.elapsed;
        let would_help = sample.may_try && has_waited && self.step + 1 < STEPS.len();
        match self.phase {
            _ if self.is_fixed() => {}
            _ if sample.is_throttled => self.keep(0),
            Phase::Resting(left) if left > sample.elapsed => {
                self.phase = Phase::Resting(left - sample.elapsed)
            }
            Phase::Resting(_) if sample.may_try => {
                self.section_bytes = FIRST_SECTION_BYTES;
                self.keep(0);
            }
            Phase::Trying(before) if rate < before * GAIN => self.keep(self.step - 1),
            Phase::Trying(_) if !would_help => self.keep(self.step),
            Phase::Measuring | Phase::Trying(_) if would_help => {
                if self.step == 0 {
                    let bytes = (rate * SAMPLE_TIME.as_secs_f64() / 2.0) as u64;
                    self.range_bytes = bytes.clamp(MIN_RANGE_BYTES, MAX_RANGE_BYTES);
                }
                (self.step, self.phase) = (self.step + 1, Phase::Trying(rate));
            }
            _ => {}
        }
    }

    /// Returns to one connection after a range has failed. A fixed number is not tried again.
    pub fn give_up(&mut self) {
        self.fixed = self.fixed.map(|_| 1);
        self.keep(0);
    }

    fn keep(&mut self, step: usize) {
        (self.step, self.phase) = (step, Phase::Measuring);
        if step > 0 {
            (self.phase, self.rest) = (Phase::Resting(self.rest), self.rest.saturating_mul(4));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The connections after each sample, with the limits in MB/s of one connection, of the link and of the reader.
    fn widths(each: u64, link: u64, reader: u64, throttled_from: usize) -> Vec<usize> {
        let mut width = Width::new(None);
        let after = |number: usize| {
            let network = link.min(each * width.connections() as u64);
            let waited = SAMPLE_TIME.mul_f64(1.0 - network.min(reader) as f64 / reader as f64);
            let (bytes, is_throttled) = (network.min(reader) * 500_000, number >= throttled_from);
            width.note(Sample { bytes, elapsed: SAMPLE_TIME, waited, may_try: true, is_throttled });
            width.connections()
        };
        (0..5).map(after).collect()
    }

    #[test]
    fn connections_are_added_while_they_raise_the_rate() {
        for (limit, (each, link, reader, throttled_from), expected) in [
            ("each connection", (90, 3000, 3000, 9), [4, 8, 16, 16, 16]),
            ("each connection, then the link", (90, 400, 3000, 9), [4, 8, 4, 4, 4]),
            ("each connection, then the reader", (90, 3000, 140, 9), [4, 4, 4, 4, 4]),
            ("the link, tried after each section", (90, 12, 140, 9), [4, 1, 4, 1, 4]),
            ("the reader", (900, 3000, 140, 9), [1, 1, 1, 1, 1]),
            ("a 429", (90, 3000, 3000, 2), [4, 8, 1, 1, 1]),
        ] {
            assert_eq!(widths(each, link, reader, throttled_from), expected, "{limit}");
        }
    }
}
