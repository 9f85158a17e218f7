//! The table of each section.

use super::comparison::results;
use super::markdown::{cell, table};
use super::section::Section;
use crate::bench::cloud::{COPIES, Row, SECONDS};
use crate::bench::compare::Work;
use crate::bench::figures::Samples;

const FROM_PEERS: &str = "d7y get, peers have it";
const VOLUME: &str = "d7y volume";
const WAYS: [(&str, &str); 9] = [
    ("curl, HTTPS", "curl"),
    ("d7y get", "`d7y get`"),
    (FROM_PEERS, "`d7y get`, peers have the file"),
    ("d7y mount", "`d7y mount`"),
    (VOLUME, "Volume"),
    ("d7y proxy", "Proxy"),
    ("d7y mirror", "Mirror"),
    ("d7y hub endpoint", "Hub endpoint"),
    ("d7y S3 gateway", "S3 gateway"),
];

pub fn of(section: Section, samples: &Samples) -> String {
    let first = (Work::Image, "First start");
    match section {
        Section::Cuda | Section::Service | Section::Jvm => {
            results(samples, &[first, (Work::NewNode, "New node")])
        }
        Section::ManyNodes => results(samples, &[first, (Work::NextRelease, "Next release")]),
        Section::Model => results(samples, &[(Work::Model, "Last node")]),
        Section::OneNode => {
            let rows = [
                (Row::Aria2, "aria2"),
                (Row::GetNew, "`d7y get`, new shards"),
                (Row::GetSeeded, "`d7y get`, shards on the seed"),
                (Row::MountNew, "`d7y mount`, new shards"),
                (Row::MountSeeded, "`d7y mount`, shards on the seed"),
            ];
            let rows = rows.map(|(row, name)| (row.name(), name));
            figures(samples, "Client | s | Copies from the origin", &[SECONDS, COPIES], rows)
        }
        Section::Files => figures(
            samples,
            "Client | MB/s",
            &["MB/s"],
            WAYS.map(|(step, name)| (format!("tls: {step}"), name)),
        ),
        Section::SmallFiles => small_files(samples),
        Section::Memory => {
            let rows = [
                ("node-peer", "Peer"),
                ("node-snapshotter", "Snapshotter"),
                ("seed-peer", "Seed"),
                ("scheduler", "Scheduler"),
                ("manager", "Manager"),
            ];
            let rows = rows.map(|(daemon, name)| (format!("{daemon}, after an image"), name));
            figures(samples, "Daemon | MiB", &["RSS MiB"], rows)
        }
    }
}

fn small_files(samples: &Samples) -> String {
    let ways = WAYS.into_iter().filter(|(step, _)| ![FROM_PEERS, VOLUME].contains(step));
    let rows = ways.map(|(step, name)| {
        let [first, second] = ["", ", second read"].map(|read| {
            samples.spread(&format!("tls, small files{read}: {step}"), SECONDS).map_or("-".into(), cell)
        });
        format!("{name} | {first} | {second}")
    });
    table("Client | First read, s | Second read, s", rows)
}

/// `rows` has each row of the samples with its name on the page.
fn figures<'a>(
    samples: &Samples,
    titles: &str,
    columns: &[&str],
    rows: impl IntoIterator<Item = (impl AsRef<str>, &'a str)>,
) -> String {
    let rows = rows.into_iter().map(|(row, name)| {
        let cells =
            columns.iter().map(|column| samples.spread(row.as_ref(), column).map_or("-".into(), cell));
        format!("{name} | {}", cells.collect::<Vec<_>>().join(" | "))
    });
    table(titles, rows)
}
