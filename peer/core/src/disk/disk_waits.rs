//! The waits for a slow disk: those of pieces that are to be written, and those of a seed's uploads (`docs/adr/0055`).

use std::time::Duration;

use d7y_types::Moment;

use super::rate::DiskRate;
use crate::policy::{DISK_SAMPLE, READ_LASTS, SLOW_DISK_LASTS};

/// The state of the write buffer while the disk is behind.
#[derive(Debug, Clone, Copy)]
pub struct DiskBacklog {
    /// The bytes that may be fetched ahead of all sequential readers together.
    pub ahead_bytes: u64,
    /// So much is unread that prefetches must wait too.
    pub is_full: bool,
}

/// The time that uploads spend on pieces that are not in the page cache.
#[derive(Debug, Default)]
pub struct DiskWaits {
    /// The reads that are running, and the moment up to which their time is counted.
    running: u32,
    counted_until: Moment,
    total: Duration,
    sample: Option<DiskSample>,
    /// Of the samples in which the disk was the limit.
    rate: DiskRate,
    /// The moment until which the disk counts as slow.
    slow_until: Moment,
    reader_until: Moment,
}

#[derive(Debug)]
struct DiskSample {
    began: Moment,
    waited: Duration,
    /// Cached pieces count too, because the kernel may have read them ahead.
    bytes: u64,
}

impl DiskWaits {
    /// A node has said that a program waits for its pieces.
    pub fn reader_waits(&mut self, now: Moment) {
        self.reader_until = now + READ_LASTS;
    }

    pub fn begin_read(&mut self, now: Moment) {
        // Stalls that are far apart do not make a fast disk slow.
        if self.running == 0 && now.since(self.counted_until) >= DISK_SAMPLE {
            self.sample = None;
            if now >= self.slow_until {
                self.rate = DiskRate::default();
            }
        }
        self.count(now);
        self.sample.get_or_insert(DiskSample { began: now, waited: Duration::ZERO, bytes: 0 });
        self.running += 1;
    }

    pub fn end_read(&mut self, bytes: u64, now: Moment) {
        self.count(now);
        self.running -= 1;
        self.note_cached(bytes);
        let Some(sample) = self.sample.take_if(|sample| sample.waited >= DISK_SAMPLE) else { return };
        // Otherwise the link or the reader is the limit.
        if sample.waited * 3 >= now.since(sample.began) * 2 {
            self.rate.note(sample.bytes, sample.waited);
            self.slow_until = if self.rate.is_slow_for(0) { now + SLOW_DISK_LASTS } else { now };
        }
    }

    pub fn note_cached(&mut self, bytes: u64) {
        self.sample.iter_mut().for_each(|sample| sample.bytes += bytes);
    }

    /// An upload has got a piece from the origin instead of the disk, which therefore is not measured.
    pub fn note_spared(&mut self, now: Moment) {
        if now < self.slow_until {
            self.slow_until = now + SLOW_DISK_LASTS;
        }
    }

    /// The disk's bytes per second, if it holds up a reader.
    pub fn holding_up(&self, now: Moment) -> Option<f64> {
        (now < self.slow_until.min(self.reader_until)).then(|| self.rate.bytes_per_second())
    }

    /// The time during which at least one upload waited for the disk.
    pub fn total(&self) -> Duration {
        self.total
    }

    fn count(&mut self, now: Moment) {
        let passed = now.since(std::mem::replace(&mut self.counted_until, now));
        if self.running > 0 {
            self.total += passed;
            self.sample.iter_mut().for_each(|sample| sample.waited += passed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uploads pieces of 1 MB for a second. Each waits `disk_ms` for the disk and `link_ms` for the link.
    fn holds_up(disk_ms: u64, link_ms: u64, has_reader: bool) -> bool {
        let (mut waits, mut now) = (DiskWaits::default(), Moment::START);
        while now < Moment::START + Duration::from_secs(1) {
            if has_reader {
                waits.reader_waits(now);
            }
            waits.begin_read(now);
            now += Duration::from_millis(disk_ms);
            waits.end_read(1_000_000, now);
            now += Duration::from_millis(link_ms);
        }
        assert_eq!(waits.holding_up(now + SLOW_DISK_LASTS), None);
        waits.holding_up(now).is_some()
    }

    #[test]
    fn single_stalls_do_not_make_a_disk_slow() {
        let (mut waits, mut now) = (DiskWaits::default(), Moment::START);
        for _ in 0..3 {
            (0..8).for_each(|_| waits.begin_read(now));
            now += Duration::from_millis(900);
            waits.reader_waits(now);
            (0..8).for_each(|_| waits.end_read(1_000_000, now));
            assert_eq!(waits.holding_up(now), None);
            now += Duration::from_secs(1);
        }
    }

    #[test]
    fn only_a_slow_disk_that_is_a_readers_limit_holds_it_up() {
        for (disk_ms, link_ms, has_reader, expected) in [
            (8, 1, true, true),
            (80, 8, true, true),
            (8, 1, false, false),
            (2, 0, true, false),
            (8, 8, true, false),
        ] {
            assert_eq!(holds_up(disk_ms, link_ms, has_reader), expected, "{disk_ms} ms, {link_ms} ms");
        }
    }
}
