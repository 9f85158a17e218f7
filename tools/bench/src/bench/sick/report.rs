//! The figures of each row, against their bars.

use serde::Serialize;

use super::container::Container;
use super::illness::{Illness, When};
use crate::bench::percentile;
use d7y_rig::table::Table;

const MOST_COPIES: f64 = 1.2;
/// A start may take so many healthy ones, and [`DETECTION_SECONDS`].
const MOST_STARTS: f64 = 1.5;
/// A parent that says nothing for this long is let go.
const DETECTION_SECONDS: f64 = 3.0;
const MOST_READ_SECONDS: f64 = 5.0;
const MOST_P99_SECONDS: f64 = 2.0;
const MOST_HEDGED: f64 = 0.05;

pub const LEGEND: &str = "\
right: containers that read every byte right, of both images. copies: what the registry sent, in images (bar 1.2).
start: of the slowest node (bar 1.5 times the healthy or seeded one, and 3 s). Reads: the longest (bar 5 s), p99 (bar 2 s).
hedged: bytes asked of a second parent (bar 5 %). links: bytes that came to the nodes, with headers, by those that they need.
next: a second image right afterwards, the seed still sick. * marks a bar that is missed.";

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Row {
    pub illness: Illness,
    pub when: When,
    pub first: Start,
    pub second: Start,
    /// Of the first image, as parts of the bytes that the nodes need.
    pub hedged: f64,
    pub received: f64,
    /// The sick seed's process, by the end of the row.
    pub has_died: bool,
}

/// One image on all nodes.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Start {
    containers: usize,
    failures: Vec<String>,
    copies: f64,
    /// Of the slowest node; infinite where one did not start.
    seconds: f64,
    longest_read_seconds: f64,
    p99_read_seconds: f64,
}

impl Start {
    pub fn of(containers: &[Container], copies: f64) -> Self {
        let reads = || containers.iter().flat_map(|each| &each.reads).map(|read| read.as_secs_f64());
        let starts = containers.iter().map(|each| each.start.map_or(f64::INFINITY, |at| at.as_secs_f64()));
        Self {
            containers: containers.len(),
            failures: containers.iter().filter_map(|each| each.failure.clone()).collect(),
            copies,
            seconds: percentile(starts, 100),
            longest_read_seconds: percentile(reads(), 100),
            p99_read_seconds: percentile(reads(), 99),
        }
    }
}

impl Row {
    pub fn failures(&self) -> impl Iterator<Item = &String> {
        self.first.failures.iter().chain(&self.second.failures)
    }

    pub fn is_right(&self) -> bool {
        self.failures().next().is_none()
    }

    fn cells(&self, control: &Self) -> Vec<String> {
        let Self { first, second, .. } = self;
        let containers = first.containers + second.containers;
        let most_seconds = |healthy: &Start| healthy.seconds * MOST_STARTS + DETECTION_SECONDS;
        vec![
            format!("{}{}", self.illness, if self.has_died { " (dead)" } else { "" }),
            format!("{}/{containers}", containers - self.failures().count()),
            against(first.copies, MOST_COPIES),
            against(first.seconds, most_seconds(&control.first)),
            format!("{:.1}", first.seconds / control.first.seconds),
            against(first.longest_read_seconds, MOST_READ_SECONDS),
            against(first.p99_read_seconds, MOST_P99_SECONDS),
            against(self.hedged * 100.0, MOST_HEDGED * 100.0),
            format!("{:.2}", self.received),
            against(second.copies, MOST_COPIES),
            against(second.seconds, most_seconds(&control.second)),
        ]
    }
}

pub fn table(rows: &[Row]) -> Table {
    let mut table = Table::new(&[
        "the seed",
        "right",
        "copies",
        "start s",
        "/ healthy",
        "longest read s",
        "p99 s",
        "hedged %",
        "links",
        "next: copies",
        "next: start s",
    ]);
    for row in rows {
        let control = rows.iter().find(|other| other.illness == row.illness.control());
        table.row(row.cells(control.unwrap_or(row)));
    }
    table
}

fn against(value: f64, bar: f64) -> String {
    format!("{}{value:.2}", if value > bar { "*" } else { "" })
}
