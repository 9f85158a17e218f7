//! The measurements of one rollout, and the table of all rollouts.

use std::fmt;

use serde::Serialize;

use super::content::Kind;
use crate::bench::figures::{RATIO, Samples};
use crate::bench::median;
use d7y_rig::table::Table;

/// Above this mean share of busy cores, bursts of work have to wait, and the time says little about the swarm.
const CPU_LIMITED: f64 = 0.75;

pub const LEGEND: &str = "Medians of all rounds, but the most copies of any round.
The least time ignores TCP and Ethernet headers, which take 4.6% of a link.
Cross-zone copies are all bytes that crossed zones, divided by the content's size and by the number of zones that lacked it.";

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Run {
    pub cluster: String,
    pub content: Kind,
    pub bytes: u64,
    pub least_seconds: f64,
    /// The time until each node had all of the content.
    pub node_seconds: Vec<f64>,
    pub origin_bytes: u64,
    /// The bytes that each zone received from other zones.
    pub entered_zone_bytes: Vec<u64>,
    /// The share of the time in which the machine's cores were busy.
    pub cpu_busy: f64,
    pub samples: Vec<Sample>,
}

/// The bytes that each node's link had received at one time of the rollout.
#[derive(Debug, Serialize)]
pub struct Sample {
    pub seconds: f64,
    pub received: Vec<u64>,
}

impl Run {
    fn last_seconds(&self) -> f64 {
        self.node_seconds.iter().copied().fold(0.0, f64::max)
    }

    fn origin_copies(&self) -> f64 {
        self.origin_bytes as f64 / self.bytes as f64
    }

    /// One zone gets the content from the origin. Bytes that flow back into it count too. NaN with one zone.
    fn cross_zone_copies(&self) -> f64 {
        let lacking = self.entered_zone_bytes.len() as u64 - 1;
        self.entered_zone_bytes.iter().sum::<u64>() as f64 / (self.bytes * lacking) as f64
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, last) = (self.content.name(), self.last_seconds());
        write!(f, "{name}: {last:.2} s, {:.2} of the least time, ", last / self.least_seconds)?;
        write!(f, "{:.2} origin copies", self.origin_copies())?;
        if self.entered_zone_bytes.len() > 1 {
            let copies = self.entered_zone_bytes.iter().map(|bytes| *bytes as f64 / self.bytes as f64);
            write!(f, ", copies into each zone {:.2?}", copies.collect::<Vec<_>>())?;
        }
        Ok(())
    }
}

/// The time relative to the least and the origin's copies, by content. Only the last cluster counts, because a baseline comes first.
pub fn samples(runs: &[Run]) -> Samples {
    let mut samples = Samples::new();
    for run in runs.iter().filter(|run| runs.last().is_some_and(|last| last.cluster == run.cluster)) {
        let ratio = run.last_seconds() / run.least_seconds;
        samples.add(run.content.name(), &[(RATIO, ratio), ("copies", run.origin_copies())]);
    }
    samples
}

/// One row for each content and cluster. The first run's cluster is the baseline.
pub fn table(runs: &[Run]) -> Table {
    let mut table = Table::new(&[
        "content, cluster",
        "median s",
        "last s",
        "last / least",
        "last / baseline",
        "origin copies",
        "cross-zone copies",
        "CPU busy",
    ]);
    let alike = |content, cluster: &str| -> Vec<&Run> {
        runs.iter().filter(|run| run.content == content && run.cluster == cluster).collect()
    };
    let is_first = |run: &&Run| std::ptr::eq(*run, alike(run.content, &run.cluster)[0]);
    let mut firsts: Vec<&Run> = runs.iter().filter(is_first).collect();
    firsts.sort_by_key(|run| run.content as u8);
    for Run { content, cluster, least_seconds, .. } in firsts {
        let rounds = alike(*content, cluster);
        let middle = |of: fn(&Run) -> f64| median(rounds.iter().copied().map(of));
        let most = |of: fn(&Run) -> f64| rounds.iter().copied().map(of).fold(f64::NAN, f64::max);
        let baseline = median(alike(*content, &runs[0].cluster).into_iter().map(Run::last_seconds));
        let (last, busy) = (middle(Run::last_seconds), middle(|run| run.cpu_busy));
        let figures = [
            middle(|run| median(run.node_seconds.iter().copied())),
            last,
            last / least_seconds,
            if *cluster == runs[0].cluster { f64::NAN } else { last / baseline },
            most(Run::origin_copies),
            most(Run::cross_zone_copies),
        ];
        let mut cells = vec![format!("{}, {cluster}", content.name())];
        cells.extend(
            figures.map(|figure| if figure.is_nan() { String::new() } else { format!("{figure:.2}") }),
        );
        let verdict = if busy > CPU_LIMITED { ": CPU was the limit" } else { "" };
        cells.push(format!("{:.0}%{verdict}", busy * 100.0));
        table.row(cells);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_compare_with_the_baseline_and_name_a_cpu_limit() {
        let run = |cluster: &str, last, entered: &[u64], cpu_busy| Run {
            cluster: cluster.to_owned(),
            content: Kind::NewFile,
            bytes: 100,
            least_seconds: 10.0,
            node_seconds: vec![last, 10.0, 10.0],
            origin_bytes: 101,
            entered_zone_bytes: entered.to_vec(),
            cpu_busy,
            samples: Vec::new(),
        };
        let runs = [
            run("plain", 11.0, &[0], 0.2),
            run("zones", 15.0, &[10, 100, 110], 0.9),
            run("plain", 13.0, &[0], 0.2),
            run("zones", 15.0, &[0, 100, 100], 0.9),
        ];
        assert_eq!(samples(&runs).spread("new file", RATIO).map(|it| (it.median, it.count)), Some((1.5, 2)));
        let text = table(&runs).to_string().replace(' ', "");
        let rows: Vec<_> = text.lines().skip(2).collect();
        assert_eq!(rows[0], "|newfile,plain|10.00|12.00|1.20||1.01||20%|");
        assert_eq!(rows[1..], ["|newfile,zones|10.00|15.00|1.50|1.25|1.01|1.10|90%:CPUwasthelimit|"]);
    }
}
