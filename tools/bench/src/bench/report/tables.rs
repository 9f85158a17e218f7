//! The table of each section.

use super::comparison::results;
use super::markdown::{cell, table};
use super::section::Section;
use crate::bench::cloud::{COPIES, Row, SECONDS};
use crate::bench::compare::Work;
use crate::bench::fast::CPU;
use crate::bench::figures::Samples;
use crate::bench::indexing::{ALL, BUSIEST, HASH, PARALLEL, PEAK, SERIAL};
use crate::bench::rollout::rows;

const ROUND_TRIP: [(&str, &str); 7] = [
    (rows::PLAIN, "containerd"),
    (rows::NYDUS, "Nydus"),
    (rows::FIRST, "d7y, first in the cluster"),
    (rows::PUBLISHED, "d7y, indexed in CI"),
    (rows::NYDUS_IMAGE, "d7y on the Nydus image"),
    (rows::NEW_NODE, "d7y, new node"),
    (rows::PLAIN_WARM, "containerd, image on the node"),
];

const FROM_PEERS: &str = "d7y get, peers have it";
const WAYS: [(&str, &str); 9] = [
    ("curl, HTTPS", "curl"),
    ("d7y get", "`d7y get`"),
    (FROM_PEERS, "`d7y get`, peers have the file"),
    ("d7y mount", "`d7y mount`"),
    ("d7y volume", "Volume"),
    ("d7y proxy", "Proxy"),
    ("d7y mirror", "Mirror"),
    ("d7y hub endpoint", "Hub endpoint"),
    ("d7y S3 gateway", "S3 gateway"),
];

pub fn of(section: Section, samples: &Samples) -> String {
    let first = (Work::Image, "First start");
    let real = |title| format!("### {title}\n\n{}", results(samples, &[first, (Work::NewNode, "New node")]));
    match section {
        Section::Service => real("A Python service"),
        Section::Jvm => real("A Spark job on the JVM"),
        Section::Cuda => real("PyTorch with CUDA"),
        Section::ServicePrivate => real("The Python service from a private registry"),
        Section::ServiceSplit => real("The Python service with split cores"),
        Section::JvmSplit => real("The Spark job with split cores"),
        Section::CudaSplit => real("PyTorch with split cores"),
        Section::ManyNodes | Section::LargeImage => {
            results(samples, &[first, (Work::NextRelease, "Next release")])
        }
        Section::Model => results(samples, &[(Work::Model, "Last node")]),
        Section::RoundTrip => figures(samples, "Start | s", &[SECONDS], ROUND_TRIP),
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
        Section::Indexing => figures(
            samples,
            "Work | All threads, CPU s | Busiest thread, CPU s | Peak MiB",
            &[ALL, BUSIEST, PEAK],
            [HASH, SERIAL.0, PARALLEL.0].map(|row| (row, row)),
        ),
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
    let reads = |(step, name): (&str, &str)| {
        [("", "First"), (", second read", "Second")]
            .map(|(group, read)| (format!("tls, small files{group}: {step}"), format!("{name} | {read}")))
    };
    let rows: Vec<_> = WAYS.into_iter().filter(|(step, _)| *step != FROM_PEERS).flat_map(reads).collect();
    let titles =
        "Client | Read | s | Peer, CPU s | Seed, CPU s | Scheduler, CPU s | Origin, CPU s | Client, CPU s";
    let columns: Vec<_> = std::iter::once("s").chain(CPU).collect();
    figures(samples, titles, &columns, rows.iter().map(|(row, name)| (row, name.as_str())))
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
