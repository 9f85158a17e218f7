//! What daemons cost: processor time and peak memory, from /proc.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result};

use super::daemon::Daemon;
use super::host::Host;

/// The kernel reports processor time in ticks of this many per second (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

/// Of some daemons together, since each one's start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// User and system time, ended children included.
    pub cpu_seconds: f64,
    /// The sum of each one's own peak.
    pub peak_memory_bytes: u64,
}

/// Those that have ended count nothing.
pub fn of<'a>(daemons: impl IntoIterator<Item = &'a Daemon>) -> Usage {
    let mut sum = Usage::default();
    for daemon in daemons {
        let read =
            |file: &str| fs::read_to_string(format!("/proc/{}/{file}", daemon.pid())).unwrap_or_default();
        sum.cpu_seconds += cpu_ticks(&read("stat")) / TICKS_PER_SECOND;
        sum.peak_memory_bytes += peak_bytes(&read("status"));
    }
    sum
}

/// Follows all processes in the network namespaces of some hosts, including those that end.
pub struct Meter {
    namespaces: Vec<u64>,
    /// Each process's CPU ticks when the meter was started, and at its last sample.
    ticks: HashMap<u32, (f64, f64)>,
    peak_memory_bytes: Vec<u64>,
}

impl Meter {
    /// # Errors
    /// A host is gone, or there is no /proc.
    pub fn start(hosts: &[Host]) -> Result<Self> {
        let namespaces = hosts.iter().map(|host| Ok(fs::metadata(host.namespace_path())?.ino()));
        let (namespaces, peak_memory_bytes) = (namespaces.collect::<Result<_>>()?, vec![0; hosts.len()]);
        let mut meter = Self { namespaces, ticks: HashMap::new(), peak_memory_bytes };
        meter.sample()?;
        meter.ticks.values_mut().for_each(|(first, last)| *first = *last);
        Ok(meter)
    }

    /// The meter misses what a process uses between its last sample and its end.
    ///
    /// # Errors
    /// There is no /proc.
    pub fn sample(&mut self) -> Result<()> {
        let mut memory = vec![0; self.namespaces.len()];
        for pid in fs::read_dir("/proc")?.flatten().filter_map(|it| it.file_name().to_str()?.parse().ok()) {
            let namespace = fs::metadata(format!("/proc/{pid}/ns/net")).map(|it| it.ino()).ok();
            let Some(host) = self.namespaces.iter().position(|it| Some(*it) == namespace) else { continue };
            let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
            let (_, last) = self.ticks.entry(pid).or_default();
            *last = last.max(times(&read("stat")).take(2).sum());
            memory[host] += size(&read("status"), "VmRSS:");
        }
        self.peak_memory_bytes.iter_mut().zip(memory).for_each(|(peak, now)| *peak = now.max(*peak));
        Ok(())
    }

    /// The mean of the hosts. A host's memory is the largest sum of its processes' resident memory in one sample.
    pub fn per_host(&self) -> Usage {
        let ticks = self.ticks.values().fold(0.0, |sum, (first, last)| sum + last - first);
        let hosts = self.namespaces.len().max(1);
        Usage {
            cpu_seconds: ticks / TICKS_PER_SECOND / hosts as f64,
            peak_memory_bytes: self.peak_memory_bytes.iter().sum::<u64>() / hosts as u64,
        }
    }
}

/// Lowers the peak memory of this process to its current memory.
///
/// # Errors
/// There is no /proc.
pub fn reset_own_peak() -> Result<()> {
    // proc_pid_clear_refs(5)
    fs::write("/proc/self/clear_refs", "5").context("failed to write /proc/self/clear_refs")
}

/// The peak memory of this process since its start or [`reset_own_peak`].
///
/// # Errors
/// There is no /proc.
pub fn own_peak_bytes() -> Result<u64> {
    Ok(peak_bytes(&fs::read_to_string("/proc/self/status").context("failed to read /proc/self/status")?))
}

/// The time of all processors of the machine since it was started.
#[derive(Clone, Copy, Debug)]
pub struct Ticks {
    all: f64,
    idle: f64,
}

impl Ticks {
    /// # Errors
    /// There is no /proc.
    pub fn now() -> Result<Self> {
        let stat = fs::read_to_string("/proc/stat").context("cannot read /proc/stat")?;
        // proc_stat(5): user, nice, system, idle, iowait, irq, softirq, steal.
        let fields: Vec<f64> = stat.split_whitespace().skip(1).take(8).flat_map(str::parse).collect();
        Ok(Self { all: fields.iter().sum(), idle: fields.iter().skip(3).take(2).sum() })
    }

    /// From 0 to 1.
    pub fn busy_since(self, before: Self) -> f64 {
        1.0 - (self.idle - before.idle) / (self.all - before.all).max(1.0)
    }
}

/// What one daemon holds in memory now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    pub rss_bytes: u64,
    /// With each page that others map too counted in part.
    pub pss_bytes: u64,
}

/// # Errors
/// It has ended.
pub fn memory_of(daemon: &Daemon) -> Result<Memory> {
    let rollup = fs::read_to_string(format!("/proc/{}/smaps_rollup", daemon.pid()));
    Ok(memory(&rollup.with_context(|| format!("{} is not there", daemon.name()))?))
}

fn memory(rollup: &str) -> Memory {
    Memory { rss_bytes: size(rollup, "Rss:"), pss_bytes: size(rollup, "Pss:") }
}

fn cpu_ticks(stat: &str) -> f64 {
    times(stat).sum()
}

/// Fields 14 to 17 of `/proc/PID/stat`: the user and system time of the process, and then of its ended children.
fn times(stat: &str) -> impl Iterator<Item = f64> {
    let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    fields.split_whitespace().skip(11).take(4).filter_map(|field| field.parse().ok())
}

fn peak_bytes(status: &str) -> u64 {
    size(status, "VmHWM:")
}

fn size(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let kibibytes = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    kibibytes.unwrap_or(0) * 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_and_peak_are_found() {
        let stat = "7 (a) b) S 1 7 7 0 -1 0 1 2 3 4 10 20 3 4 20 0 1 0 99";
        assert!((cpu_ticks(stat) - 37.0).abs() < 1e-9);
        assert_eq!(peak_bytes("Name:\ta\nVmHWM:\t  12 kB\n"), 12 * 1024);
        assert_eq!(peak_bytes(""), 0);
        let rollup =
            "55d0-7ffc ---p 00000000 00:00 0 [rollup]\nRss:   12 kB\nPss:    5 kB\nPss_Dirty: 1 kB\n";
        assert_eq!(memory(rollup), Memory { rss_bytes: 12 * 1024, pss_bytes: 5 * 1024 });
    }
}
