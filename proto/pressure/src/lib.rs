//! Tells a daemon whether its background work would take the CPU or the disk from other processes (`docs/adr/0058`).
//!
//! [`Pressure`] compares two readings of the kernel's counters for the whole host, so it also sees containers in other cgroups.

use std::fs::read_to_string;
use std::time::{Duration, Instant};

/// The kernel counts CPU time in steps of 10 ms, so a shorter interval is too coarse.
const SHORTEST_INTERVAL: Duration = Duration::from_millis(200);
/// An average over a longer interval says little about the present.
const LONGEST_INTERVAL: Duration = Duration::from_secs(3);
/// High pressure lasts this long after it was measured, because a starting program alternates between one thread and many.
const HOLD: Duration = Duration::from_secs(1);
/// The CPU is scarce when other processes leave fewer cores than this, or less than this share of all.
const SPARE_CORES: f64 = 0.75;
const SPARE_SHARE: f64 = 0.25;
/// The disk is scarce when some task waits for I/O for this share of the time.
const STALLED_SHARE: f64 = 0.25;

/// The load that other processes put on this host.
#[derive(Debug, Default)]
pub struct Pressure {
    last: Option<Reading>,
    high_until: Option<Instant>,
}

impl Pressure {
    /// Measures the time since the previous call, which should be at most 3 s ago. False without `/proc`.
    pub fn is_high(&mut self) -> bool {
        let now = Instant::now();
        if self.last.is_none_or(|last| now - last.at >= SHORTEST_INTERVAL) {
            let [host, own, io] = ["/proc/stat", "/proc/self/stat", "/proc/pressure/io"]
                .map(|path| read_to_string(path).unwrap_or_default());
            self.note(Reading::parse(now, &host, &own, &io));
        }
        self.is_high_at(now)
    }

    fn note(&mut self, reading: Option<Reading>) {
        if let (Some(before), Some(after)) = (std::mem::replace(&mut self.last, reading), reading)
            && after.is_scarce_since(before)
        {
            self.high_until = Some(after.at + HOLD);
        }
    }

    fn is_high_at(&self, now: Instant) -> bool {
        self.high_until.is_some_and(|until| now < until)
    }
}

/// The kernel's counters at one moment.
#[derive(Debug, Clone, Copy)]
struct Reading {
    at: Instant,
    cores: usize,
    all_ticks: u64,
    /// The CPU time that was idle, or was used by this process.
    spare_ticks: u64,
    /// Zero on a kernel without pressure stall information.
    io_stall: Duration,
}

impl Reading {
    /// Takes the texts of `/proc/stat`, `/proc/self/stat` and `/proc/pressure/io`.
    fn parse(at: Instant, host: &str, own: &str, io: &str) -> Option<Self> {
        let mut cpus = host.lines().filter(|line| line.starts_with("cpu"));
        // proc_stat(5): user, nice, system, idle, iowait, irq, softirq, steal.
        let ticks: Vec<u64> = cpus.next()?.split_whitespace().skip(1).take(8).flat_map(str::parse).collect();
        // proc_pid_stat(5): utime and stime. The program's name before them may contain spaces.
        let own = own.rsplit_once(')')?.1.split_whitespace().skip(11).take(2).flat_map(str::parse::<u64>);
        let stall = io.lines().next().and_then(|some| some.rsplit_once("total=")?.1.parse().ok());
        Some(Self {
            at,
            cores: cpus.count(),
            all_ticks: ticks.iter().sum(),
            spare_ticks: ticks.get(3..5)?.iter().copied().chain(own).sum(),
            io_stall: Duration::from_micros(stall.unwrap_or(0)),
        })
    }

    fn is_scarce_since(self, before: Self) -> bool {
        let (interval, all) = (self.at - before.at, self.all_ticks.saturating_sub(before.all_ticks));
        if interval > LONGEST_INTERVAL || all == 0 {
            return false;
        }
        let spare = self.spare_ticks.saturating_sub(before.spare_ticks) as f64 / all as f64;
        spare < SPARE_SHARE.max(SPARE_CORES / self.cores as f64)
            || self.io_stall.saturating_sub(before.io_stall) >= interval.mul_f64(STALLED_SHARE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The counters of a host after one second, in which other processes and this one have used so many hundredths of a core.
    fn reading(at: Instant, cores: u64, others: u64, own: u64, stall_ms: u64) -> Option<Reading> {
        let (busy, each) = (others + own, "cpu0 1 2 3 4\n".repeat(cores as usize));
        let host = format!("cpu  {busy} 0 0 {} 0 0 0 0 9 9\n{each}intr 5\n", cores * 100 - busy);
        let own = format!("7 (a b) c) S 1 1 1 0 -1 4 5 6 7 8 {} {} 900 900", own / 2, own - own / 2);
        let io = format!("some avg10=0.00 total={}\nfull avg10=0.00 total=0\n", stall_ms * 1000);
        Reading::parse(at, &host, &own, &io)
    }

    fn after(seconds: u64, [cores, others, own, stall_ms]: [u64; 4]) -> (Pressure, Instant) {
        let (mut pressure, began) = (Pressure::default(), Instant::now());
        let now = began + Duration::from_secs(seconds);
        pressure.note(reading(began, 0, 0, 0, 0));
        pressure.note(reading(now, cores, others, own, stall_ms));
        (pressure, now)
    }

    #[test]
    fn only_the_load_of_other_processes_counts() {
        for (load, expected) in [
            ([2, 0, 0, 0], false),
            ([2, 20, 180, 0], false),
            ([2, 100, 0, 0], false),
            ([2, 150, 50, 0], true),
            ([1, 90, 0, 0], true),
            ([64, 4000, 2000, 0], false),
            ([64, 5000, 0, 0], true),
            ([2, 0, 0, 100], false),
            ([2, 0, 0, 400], true),
        ] {
            let (pressure, now) = after(1, load);
            assert_eq!(pressure.is_high_at(now), expected, "{load:?}");
        }
    }

    #[test]
    fn high_pressure_expires_and_an_old_reading_is_ignored() {
        let (pressure, now) = after(1, [2, 200, 0, 0]);
        assert_eq!([HOLD / 2, HOLD].map(|later| pressure.is_high_at(now + later)), [true, false]);
        let (pressure, now) = after(60, [2, 200, 0, 0]);
        assert!(!pressure.is_high_at(now));
    }

    #[test]
    fn the_counters_of_this_kernel_can_be_read() {
        let mut pressure = Pressure::default();
        assert!(!pressure.is_high(), "one reading is no measurement");
        assert!(pressure.last.is_some_and(|last| last.cores > 0 && last.spare_ticks <= last.all_ticks));
    }
}
