//! The tables of the cloud network, and of the stages of a file's path.

use super::markdown::{cells, table};
use super::sources::FETCHED_SIZE;
use crate::bench::cloud::{COPIES, CPU_BUSY, MEGABYTES, Row, SECONDS, SHARE};
use crate::bench::figures::Samples;
use crate::bench::stages::{RATE, STAGES};
use crate::bench::volume::{OF_LINK, PODS};

/// Each row with its name on the page.
pub const ROWS: [(Row, &str); 11] = [
    (Row::Aria2, "aria2, from the origin"),
    (Row::GetNew, "`d7y get`, new shards"),
    (Row::GetSeeded, "`d7y get`, shards on the seed"),
    (Row::GetFile, "`d7y get`, one new file"),
    (Row::MountNew, "Mount, new shards"),
    (Row::MountSeeded, "Mount, shards on the seed"),
    (Row::Containerd, "containerd with ten ranges"),
    (Row::FirstStart, "d7y, first in the cluster"),
    (Row::NewNode, "d7y, new node"),
    (Row::PlainContainerd, "Default containerd, plain registry"),
    (Row::PlainFirstStart, "d7y, first start, plain registry"),
];

pub fn downloads(samples: &Samples) -> String {
    let rows = ROWS.iter().filter_map(|(row, name)| {
        let of = |column| samples.spread(&row.name(), column);
        Some(format!(
            "{name} | {:.1} | {} | {:.2} | {:.2}",
            of(SECONDS)?.median,
            cells(of(SHARE)?, 2),
            of(COPIES)?.highest,
            of(CPU_BUSY)?.median
        ))
    });
    let size = ROWS.iter().find_map(|(row, _)| samples.spread(&row.name(), MEGABYTES));
    size.map(|size| format!("{FETCHED_SIZE} {:.0} MB.\n\n", size.median)).unwrap_or_default()
        + &table(
            "Client | s | Share of the link | Lowest | Highest | Most copies from the origin | CPU busy",
            rows,
        )
}

pub fn volumes(samples: &Samples) -> String {
    let rows = PODS.iter().filter_map(|(kind, name)| {
        let of = |column| samples.spread(kind, column);
        Some(format!(
            "{name} | {:.1} | {} | {:.2}",
            of(SECONDS)?.median,
            cells(of(OF_LINK)?, 2),
            of(COPIES)?.highest
        ))
    });
    table("Pod | s | Multiple of the link's time | Lowest | Highest | Most copies from the origin", rows)
}

/// The largest median ratio of any row's time to that of `baseline`, among the rows with the same kind of registry.
pub fn slowest_ratio(samples: &Samples, baseline: Row) -> Option<f64> {
    let rows = ROWS.iter().filter(|(row, _)| row.blobs() == baseline.blobs());
    let ratios = rows.filter_map(|(row, _)| samples.ratio(&row.name(), &baseline.name(), SECONDS));
    ratios.map(|ratio| ratio.median).reduce(f64::max)
}

pub fn stages(samples: &Samples) -> String {
    let rows = STAGES
        .iter()
        .filter_map(|stage| Some(format!("{stage} | {}", cells(samples.spread(stage, RATE)?, 1))));
    table("Stage | Projected GB/s | Lowest | Highest", rows)
}
