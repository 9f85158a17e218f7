//! What a run of faults came to.

use std::fmt;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::fault::Fault;
use super::log::{Counts, Violation, ViolationKind};
use super::site::Process;
use d7y_rig::results::median;
use d7y_rig::table::Table;

/// Lines of logs that are shown; on a quiet machine there are none.
const MOST_WAITS: usize = 20;

/// One fault and what followed.
#[derive(Clone, Debug)]
pub struct Incident {
    pub fault: Fault,
    pub process: Process,
    pub at: Instant,
    /// Until it was over, or the process was started again.
    pub lasted: Duration,
    /// From then on until it was ready, a container had started on each node and a preheat had ended.
    pub converged: Duration,
    /// The longest of the reads that were under way in all that time.
    pub pause: Duration,
}

impl Incident {
    pub fn until(&self) -> Instant {
        self.at + self.lasted + self.converged
    }
}

/// All times that one fault befell one process.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Row {
    process: String,
    fault: String,
    times: usize,
    failed_reads: usize,
    wrong_bytes: usize,
    lasted_ms: Summary,
    pause_ms: Summary,
    converged_s: Summary,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Summary {
    median: f64,
    max: f64,
}

impl Summary {
    fn of(values: impl Iterator<Item = f64> + Clone) -> Self {
        Self { median: median(values.clone()), max: values.fold(0.0, f64::max) }
    }
}

/// What is printed.
pub struct Report {
    pub rows: Vec<Row>,
    pub counts: Counts,
    pub violations: Vec<Violation>,
    pub more_violations: usize,
    /// What each node received meanwhile, in bytes.
    pub received: Vec<u64>,
    /// What logs say of reads that waited long.
    pub waits: Vec<String>,
}

impl Report {
    /// One row for each fault and process.
    pub fn rows(incidents: &[Incident], violations: &[Violation]) -> Vec<Row> {
        let kinds = Fault::ALL.into_iter().flat_map(|fault| Process::ALL.map(|process| (fault, process)));
        let row = |(fault, process): (Fault, Process)| {
            let is_one = |incident: &&Incident| (incident.fault, incident.process) == (fault, process);
            let incidents: Vec<&Incident> = incidents.iter().filter(is_one).collect();
            let during = |kind: ViolationKind| {
                let in_time = |violation: &&Violation| {
                    let is_in =
                        |incident: &&Incident| (incident.at..=incident.until()).contains(&violation.at);
                    violation.kind == kind && incidents.iter().any(is_in)
                };
                violations.iter().filter(in_time).count()
            };
            let millis = |duration: Duration| duration.as_secs_f64() * 1e3;
            (!incidents.is_empty()).then(|| Row {
                process: process.to_string(),
                fault: fault.to_string(),
                times: incidents.len(),
                failed_reads: during(ViolationKind::FailedRead),
                wrong_bytes: during(ViolationKind::WrongByte),
                lasted_ms: Summary::of(incidents.iter().map(|incident| millis(incident.lasted))),
                pause_ms: Summary::of(incidents.iter().map(|incident| millis(incident.pause))),
                converged_s: Summary::of(incidents.iter().map(|incident| incident.converged.as_secs_f64())),
            })
        };
        kinds.filter_map(row).collect()
    }

    /// Whether nothing happened that must not.
    pub fn is_sound(&self) -> bool {
        self.violations.is_empty()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::new(&[
            "process",
            "was",
            "times",
            "failed reads",
            "wrong bytes",
            "for ms: median, max",
            "longest read ms: median, max",
            "converged s: median, max",
        ]);
        for row in &self.rows {
            let pair = |summary: Summary, digits: usize| {
                format!("{:.digits$}, {:.digits$}", summary.median, summary.max)
            };
            table.row(vec![
                row.process.clone(),
                row.fault.clone(),
                row.times.to_string(),
                row.failed_reads.to_string(),
                row.wrong_bytes.to_string(),
                pair(row.lasted_ms, 0),
                pair(row.pause_ms, 0),
                pair(row.converged_s, 1),
            ]);
        }
        writeln!(f, "{table}")?;
        let Counts { reads, walks, retries, preheats } = self.counts;
        let received: Vec<String> =
            self.received.iter().map(|bytes| format!("{}", bytes / 1_000_000)).collect();
        writeln!(
            f,
            "{reads} reads in {walks} containers, {preheats} preheats; {retries} starts tried again; MB received by each \
             node: {}",
            received.join(", ")
        )?;
        for wait in self.waits.iter().take(MOST_WAITS) {
            writeln!(f, "{wait}")?;
        }
        for violation in &self.violations {
            writeln!(f, "VIOLATION {:?}: {}", violation.kind, violation.what)?;
        }
        if self.more_violations > 0 {
            writeln!(f, "and {} more", self.more_violations)?;
        }
        Ok(())
    }
}
