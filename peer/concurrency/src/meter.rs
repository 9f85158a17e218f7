//! [`Meter`]: the one way in which the peer measures a rate.

use std::time::Duration;

/// Bytes, and the time that they took. The caller decides which time counts, so idle time need not lower a rate.
#[derive(Debug, Clone, Copy, Default)]
pub struct Meter {
    bytes: u64,
    time: Duration,
}

impl Meter {
    pub fn of(bytes: u64, time: Duration) -> Self {
        Self { bytes, time }
    }

    pub fn add(&mut self, bytes: u64, time: Duration) {
        *self = Self::of(self.bytes + bytes, self.time + time);
    }

    /// Adds a measurement to a moving average, which loses one part in `fading` of its past.
    pub fn average(&mut self, new: Self, fading: u32) {
        *self = Self::of(self.bytes - self.bytes / u64::from(fading), self.time - self.time / fading);
        self.add(new.bytes, new.time);
    }

    /// Returns the measurement and begins a new one, once it has at least these bytes and this time. Bytes arrive in bursts.
    pub fn sample(&mut self, least_bytes: u64, least_time: Duration) -> Option<Self> {
        (self.bytes >= least_bytes && self.time >= least_time).then(|| std::mem::take(self))
    }

    /// 0 while nothing is measured.
    pub fn bytes_per_second(self) -> f64 {
        self.bytes as f64 / self.time.max(Duration::from_micros(1)).as_secs_f64()
    }

    /// The bytes that arrive in `time` at this rate.
    pub fn bytes_in(self, time: Duration) -> u64 {
        (self.bytes_per_second() * time.as_secs_f64()).round() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn sample_needs_both_bytes_and_time() {
        let mut meter = Meter::default();
        for (bytes, seconds, expected) in
            [(100, 0, None), (0, 2, Some(50)), (99, 9, None), (1, 1, Some(10)), (100, 1, Some(100))]
        {
            meter.add(bytes, SECOND * seconds);
            assert_eq!(meter.sample(100, SECOND).map(|sample| sample.bytes_in(SECOND)), expected);
        }
    }

    #[test]
    fn average_follows_a_new_rate() {
        let mut meter = Meter::default();
        assert_eq!(meter.bytes_in(SECOND), 0);
        for (rate, times, expected) in [(8000, 1, 8), (8000, 80, 8), (0, 1, 7), (4000, 40, 4)] {
            (0..times).for_each(|_| meter.average(Meter::of(rate, SECOND), 8));
            assert_eq!(meter.bytes_in(SECOND / 1000), expected);
        }
    }
}
