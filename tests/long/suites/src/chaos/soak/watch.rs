//! Samples the memory, descriptors and disk of daemons, and compares an early part of the soak with its end.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use d7y_rig::command::command;
use d7y_rig::results::median;
use d7y_rig::service::Service;
use d7y_rig::table::Table;
use d7y_rig::usage::memory_of;

/// These are shares of the run's duration. The early window leaves the daemons that were killed in the warm-up time to settle.
pub const WARM_UP: f64 = 0.2;
const EARLY: Range<f64> = 0.3..0.5;
const LATE: Range<f64> = 0.8..1.0;

/// A resource is flat if its late median is at most this factor times its early median, plus its slack.
const GROWTH: f64 = 1.1;
/// The name and slack of each resource.
const RESOURCES: [(&str, f64); 3] = [("memory MiB", 2.0), ("descriptors", 4.0), ("disk MiB", 2.0)];
const MIB: f64 = 1024.0 * 1024.0;

/// For each daemon and resource, the samples as pairs of the run's progress and a value.
#[derive(Default)]
pub struct Watch(BTreeMap<(String, usize), Vec<(f64, f64)>>);

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Row<'a> {
    daemon: &'a str,
    resource: &'static str,
    early: f64,
    late: f64,
    is_flat: bool,
    samples: &'a [(f64, f64)],
}

impl Watch {
    /// # Errors
    /// A daemon has ended.
    pub fn sample(&mut self, progress: f64, daemons: &[(&Service, &str)]) -> Result<()> {
        for (service, directory) in daemons {
            let daemon = &service.daemon;
            ensure!(daemon.ended().is_none(), "{} ended by itself:\n{}", daemon.name(), daemon.log_tail());
            let values = [
                memory_of(daemon)?.rss_bytes as f64 / MIB,
                std::fs::read_dir(format!("/proc/{}/fd", daemon.pid()))?.count() as f64,
                disk_bytes(&service.host().dir.join(directory))? / MIB,
            ];
            for (resource, value) in values.into_iter().enumerate() {
                self.0.entry((daemon.name().to_owned(), resource)).or_default().push((progress, value));
            }
        }
        Ok(())
    }

    pub fn rows(&self) -> Vec<Row<'_>> {
        self.0.iter().map(|((daemon, resource), samples)| Row::of(daemon, *resource, samples)).collect()
    }

    pub fn is_flat(&self) -> bool {
        self.rows().iter().all(|row| row.is_flat)
    }

    pub fn table(&self) -> Table {
        let [memory, descriptors, disk] = RESOURCES.map(|(name, _)| name);
        let mut table = Table::new(&["median, early -> late", memory, descriptors, disk]);
        for rows in self.rows().chunks(RESOURCES.len()) {
            table.row([rows[0].daemon.to_owned()].into_iter().chain(rows.iter().map(Row::cell)).collect());
        }
        table
    }
}

impl<'a> Row<'a> {
    fn of(daemon: &'a str, resource: usize, samples: &'a [(f64, f64)]) -> Self {
        let (resource, slack) = RESOURCES[resource];
        let [early, late] = [EARLY, LATE].map(|window| {
            median(samples.iter().filter(|(progress, _)| window.contains(progress)).map(|(_, value)| *value))
        });
        Self { daemon, resource, early, late, is_flat: late <= early * GROWTH + slack, samples }
    }

    fn cell(&self) -> String {
        if self.early.is_nan() || self.late.is_nan() {
            return "too few samples".to_owned();
        }
        format!("{:.1} -> {:.1}, {}", self.early, self.late, if self.is_flat { "flat" } else { "GROWS" })
    }
}

/// du's status is ignored, because it fails when a file is deleted during the walk and still prints the sum.
fn disk_bytes(directory: &Path) -> Result<f64> {
    let printed = command("du", ["-sxB1"]).arg(directory).output().context("failed to start du")?.stdout;
    let bytes = String::from_utf8_lossy(&printed).split('\t').next().and_then(|sum| sum.parse().ok());
    bytes.with_context(|| format!("du printed no size of {}", directory.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_flat(memory_at: impl Fn(f64) -> f64) -> bool {
        let samples: Vec<_> =
            (0..100).map(|step| f64::from(step) / 100.0).map(|at| (at, memory_at(at))).collect();
        Row::of("peer", 0, &samples).is_flat
    }

    #[test]
    fn steady_growth_is_not_flat() {
        assert!(!is_flat(|at| 30.0 + 20.0 * at));
        assert!(!Row::of("peer", 0, &[]).is_flat);
    }

    #[test]
    fn warm_up_and_spikes_are_flat() {
        assert!(is_flat(|at| 10.0 + 100.0 * at.min(WARM_UP)));
        assert!(is_flat(|at| if at > 0.97 { 90.0 } else { 30.0 }));
    }
}
