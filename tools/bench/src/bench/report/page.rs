//! The performance pages, as a function of their [`Sources`]. Their fixed text is in the Markdown files of this folder.

use anyhow::{Result, ensure};
use clap::ValueEnum;

use super::chart::{Bar, svg};
use super::markdown::{cells, table};
use super::section::{CLUSTERS, LAYOUT, RATES, Section};
use super::sources::{IMAGE_SIZE, MISSING, Sources};
use super::{cloud, comparison};
use crate::bench::boot;
use crate::bench::cloud::Row;
use crate::bench::figures::{RATIO, Samples, Spread};
use crate::bench::indexing::{ALL, BUSIEST, HASH, PARALLEL, PEAK, SERIAL};
use crate::bench::rollout::rows::{self, SECONDS};

/// Relative to the manual's directory.
pub const PAGES: [&str; 3] =
    ["explanation/performance.md", "explanation/benchmarks.md", "explanation/comparison.md"];
const TEMPLATES: [&str; 3] =
    [include_str!("performance.md"), include_str!("benchmarks.md"), include_str!("comparison.md")];
/// Of each page.
const MAX_BYTES: usize = 10_000;
/// Smaller differences are within the noise of a machine that runs a whole cluster.
const SLOWER_FROM: f64 = 1.05;
const STARTS_CHART: &str = "starts.svg";
const COMPARISON_CHART: &str = "comparison.svg";
const FILES_CHART: &str = "files.svg";

/// Each start of d7y with its baseline, and their names on the page.
const STARTS: [(&str, &str, &str, &str); 14] = [
    (rows::FIRST, rows::PLAIN, "first start in the cluster", "pull"),
    (rows::NEW_NODE, rows::PLAIN, "start on a new node", "pull"),
    (rows::FIRST, rows::TUNED, "first start in the cluster", "tuned pull"),
    (rows::REBUILT, rows::PLAIN_REBUILT, "first start of v3", "pull of v3"),
    (rows::SLOW, rows::PLAIN_SLOW, "first start from a slow registry", "pull"),
    (rows::SLOW, rows::TUNED_SLOW, "first start from a slow registry", "tuned pull"),
    (rows::ESTARGZ, rows::PLAIN, "first start from eStargz", "pull"),
    (rows::PUBLISHED, rows::PLAIN, "first start with a published index", "pull"),
    (rows::WARM, rows::PLAIN_WARM, "first warm start", "warm start"),
    (rows::FUSE_WARM, rows::PLAIN_WARM, "warm start with FUSE", "warm start"),
    (rows::NEW_NODE, rows::PLAIN_WARM, "start on a new node", "warm start"),
    (rows::FUSE, rows::PLAIN_WARM, "start on a new node with FUSE", "warm start"),
    (rows::NEW_TAG, rows::PLAIN_WARM, "start of v2 on a new node", "warm start"),
    (rows::FOLLOWED, rows::PLAIN_WARM, "start of a followed v3 on a new node", "warm start"),
];
/// So many of the [`STARTS`] compare equal situations. The others compare a node without the image with one that has it.
const ALIKE: usize = 10;

/// The names of the first two [`STARTS`] in the table of Nydus.
const BESIDE_NYDUS: [&str; 2] = ["First start", "New node"];

const NETWORKS: [&str; 2] = ["tls", "tls-2ms"];
const CURL: &str = "curl, HTTPS";
/// The steps of `bench fast`, with their names on the page.
const CLIENTS: [(&str, &str); 7] = [
    (CURL, "curl"),
    ("d7y get, no peer has it", "`d7y get`"),
    ("d7y get, peers have it", "`d7y get`, peers have the file"),
    ("d7y proxy", "Proxy"),
    ("d7y mirror", "Mirror"),
    ("d7y mount", "`d7y mount`"),
    ("d7y S3 gateway", "S3 gateway"),
];
const DAEMONS: [(&str, &str); 5] = [
    ("node-peer", "Peer"),
    ("node-snapshotter", "Snapshotter"),
    ("seed-peer", "Seed"),
    ("scheduler", "Scheduler"),
    ("manager", "Manager"),
];

/// The text of each of the [`PAGES`].
///
/// # Errors
/// A page would be too long.
pub fn texts(sources: Sources<'_>) -> Result<[String; 3]> {
    let large = sources.table(Section::LargeImage, "A large image", starts);
    let files = sources.table(Section::Files, "Files", files);
    let chart = |table: &str, name, title| match table.ends_with(MISSING) {
        true => String::new(),
        false => format!("\n![{title}](../charts/{name})\n"),
    };
    let compared = comparison::WORKS.map(|(work, name, heading)| {
        (name, sources.table(Section::Comparison, heading, |samples| comparison::results(samples, work)))
    });
    let parts = [
        ("cloud-files", sources.table(Section::CloudFiles, "A model on one node", cloud::downloads)),
        ("cloud-nodes", sources.table(Section::CloudNodes, "A model on eight nodes", cloud::downloads)),
        (
            "cloud-image",
            sources.table(Section::CloudImage, "An image whose weights are all read", cloud::downloads),
        ),
        ("volume", sources.table(Section::Volume, "A pod loads a model", cloud::volumes)),
        ("stages", sources.table(Section::Stages, "Stages of a file's path", cloud::stages)),
        (
            "starts-chart",
            chart(&large, STARTS_CHART, "The starts of the large image, relative to containerd"),
        ),
        (
            "comparison-chart",
            chart(&compared[0].1, COMPARISON_CHART, "The seconds until eight nodes are ready"),
        ),
        ("large-image", large),
        ("round-trip", sources.table(Section::RoundTrip, "The large image with a 2 ms round trip", starts)),
        ("jvm", sources.table(Section::Jvm, "A JVM job", starts)),
        ("boot", sources.table(Section::Boot, "A new Kubernetes node", boots)),
        ("small-layers", sources.table(Section::SmallLayers, "Node.js with many small layers", starts)),
        ("private", sources.table(Section::LargeImage, "Basic authentication", private)),
        ("indexing", sources.table(Section::Indexing, "Indexing", indexing)),
        ("slow-links", sources.table(Section::SlowLinks, "Slow links", |_| slow_links(sources))),
        (
            "nydus",
            table("Image | d7y | d7y, s | Nydus, s | Ratio | Lowest | Highest", nydus(sources).into_iter()),
        ),
        ("files-chart", chart(&files, FILES_CHART, "The time of a download, relative to curl")),
        ("files", files),
        ("many-nodes", sources.table(Section::ManyNodes, "Many nodes at once", |_| many_nodes(sources))),
        ("memory", memory(sources)),
        ("slower", slower(sources)),
        ("method", method(sources)),
    ];
    let fill = |page: String, (name, part): &(&str, String)| page.replace(&format!("@{name}@"), part);
    let texts = TEMPLATES
        .map(|template| without_missing(&parts.iter().chain(&compared).fold(template.to_owned(), fill)));
    for (name, text) in PAGES.iter().zip(&texts) {
        ensure!(text.len() <= MAX_BYTES, "{name} would have {} bytes, more than {MAX_BYTES}", text.len());
    }
    Ok(texts)
}

/// Leaves out each heading whose figures have not been measured, with its text.
fn without_missing(page: &str) -> String {
    let parts: Vec<_> = page.split("\n#").filter(|part| !part.contains(MISSING)).collect();
    parts.join("\n#")
}

/// The name and the SVG of each chart that has results.
pub fn charts(sources: Sources<'_>) -> Vec<(&'static str, String)> {
    let (large, files) = (sources.samples(Section::LargeImage, 0), sources.samples(Section::Files, 0));
    let starts = STARTS.iter().filter_map(|(step, baseline, name, beside)| {
        Some(Bar {
            label: format!("{} / {beside}", capitalised(name)),
            ratio: large.ratio(step, baseline, SECONDS)?,
        })
    });
    let files = CLIENTS[1..].iter().filter_map(|(step, name)| {
        Some(Bar { label: name.replace('`', ""), ratio: file_ratio(files, NETWORKS[0], step)? })
    });
    let charts =
        [(STARTS_CHART, "containerd", starts.collect::<Vec<_>>()), (FILES_CHART, "curl", files.collect())];
    charts
        .into_iter()
        .filter(|(.., bars)| !bars.is_empty())
        .map(|(name, baseline, bars)| (name, svg(baseline, &bars)))
        .chain(comparison::chart(sources.samples(Section::Comparison, 0)).map(|svg| (COMPARISON_CHART, svg)))
        .collect()
}

fn starts(samples: &Samples) -> String {
    let rows = STARTS.iter().filter_map(|(step, baseline, name, beside)| {
        Some(format!("{} | {beside} | {}", capitalised(name), compared(samples, step, baseline)?))
    });
    size(samples) + &table("d7y | containerd | d7y, s | containerd, s | Ratio | Lowest | Highest", rows)
}

fn boots(samples: &Samples) -> String {
    let rows = boot::NODES.iter().filter_map(|(kind, name)| {
        let (pull, output) = (samples.median(kind, boot::PULL)?, samples.median(kind, boot::OUTPUT)?);
        let ratio = samples.ratio(kind, boot::NODES[0].0, boot::OUTPUT)?;
        Some(format!("{name} | {pull:.1} | {output:.1} | {}", cells(ratio, 2)))
    });
    table("Node | Pull begins, s | First output, s | Ratio | Lowest | Highest", rows)
}

fn size(samples: &Samples) -> String {
    let size = samples.spread(rows::IMAGE, "MB").zip(samples.spread(rows::IMAGE, "layers"));
    let sentence = |(size, layers): (Spread, Spread)| {
        format!("{IMAGE_SIZE} {:.0} MB of gzip in {:.0} layers.\n\n", size.median, layers.median)
    };
    size.map(sentence).unwrap_or_default()
}

fn compared(samples: &Samples, step: &str, baseline: &str) -> Option<String> {
    let seconds = |row| {
        samples
            .spread(row, SECONDS)
            .map(|it| format!("{:.*}", if it.median < 1.0 { 2 } else { 1 }, it.median))
    };
    Some(format!(
        "{} | {} | {}",
        seconds(step)?,
        seconds(baseline)?,
        cells(samples.ratio(step, baseline, SECONDS)?, 2)
    ))
}

fn private(samples: &Samples) -> String {
    let rows = [
        (rows::COPIES, "Copies that the registry sends"),
        (rows::SHARE, "Share of the image that the third node needs"),
    ];
    let rows = rows
        .iter()
        .filter_map(|(row, name)| Some(format!("{name} | {}", cells(samples.spread(row, RATIO)?, 2))));
    table("Figure | Median | Lowest | Highest", rows)
}

fn indexing(samples: &Samples) -> String {
    let (serial, parallel) = (SERIAL.0, PARALLEL.0);
    let ratios = [
        (format!("Busiest thread with {parallel} / {HASH}"), samples.ratio(parallel, HASH, BUSIEST), 2),
        (format!("All threads with {parallel} / with {serial}"), samples.ratio(parallel, serial, ALL), 2),
    ];
    let seconds = [serial, parallel]
        .map(|row| (format!("Busiest thread with {row}, s"), samples.spread(row, BUSIEST), 1));
    let target = 128 + 32 * PARALLEL.1;
    let peak = (format!("Peak MiB with {parallel} (target {target})"), samples.spread(parallel, PEAK), 0);
    let rows = ratios.into_iter().chain(seconds).chain([peak]);
    let rows =
        rows.filter_map(|(name, spread, decimals)| Some(format!("{name} | {}", cells(spread?, decimals))));
    table("Figure | Median | Lowest | Highest", rows)
}

fn slow_links(sources: Sources<'_>) -> String {
    let rows = RATES.iter().enumerate().flat_map(|(command, rate)| {
        let samples = sources.samples(Section::SlowLinks, command);
        STARTS[..2].iter().filter_map(move |(step, baseline, name, _)| {
            Some(format!("{} | {rate} | {}", capitalised(name), compared(samples, step, baseline)?))
        })
    });
    size(sources.samples(Section::SlowLinks, 0))
        + &table("d7y | Mbit/s | d7y, s | containerd's pull, s | Ratio | Lowest | Highest", rows)
}

/// The rows of the table.
fn nydus(sources: Sources<'_>) -> Vec<String> {
    let slow = |(at, rate)| (format!("Python, {rate} Mbit/s"), Section::SlowLinks, at);
    let fast = [("CUDA".to_owned(), Section::LargeImage, 0), ("Node.js".to_owned(), Section::SmallLayers, 0)];
    let cases = fast.into_iter().chain(RATES.into_iter().enumerate().map(slow));
    let rows = cases.flat_map(|(case, section, command)| {
        let samples = sources.samples(section, command);
        let rows = [rows::FIRST, rows::NEW_NODE].into_iter().zip(BESIDE_NYDUS).filter_map(|(step, name)| {
            Some(format!("{case} | {name} | {}", compared(samples, step, rows::NYDUS)?))
        });
        sources.lines(section, ("Nydus", &format!("{case} |")), rows)
    });
    rows.collect()
}

fn files(samples: &Samples) -> String {
    let rows = CLIENTS.iter().filter_map(|(step, name)| {
        let [near, distant] = NETWORKS.map(|network| samples.spread(&format!("{network}: {step}"), "MB/s"));
        Some(format!("{name} | {} | {}", cells(near?, 0), cells(distant?, 0)))
    });
    table("Client | MB/s | Lowest | Highest | MB/s with a 2 ms round trip | Lowest | Highest", rows)
}

/// A client's time divided by curl's median time. Single runs of curl vary too much to be a baseline.
fn file_ratio(samples: &Samples, network: &str, step: &str) -> Option<Spread> {
    let speed = |step| samples.spread(&format!("{network}: {step}"), "MB/s");
    let (curl, own) = (speed(CURL)?.median, speed(step)?);
    Some(Spread { median: curl / own.median, lowest: curl / own.highest, highest: curl / own.lowest, ..own })
}

/// The networks and steps of `bench fast` that the page shows.
fn downloads() -> impl Iterator<Item = (&'static str, &'static str)> {
    NETWORKS.into_iter().flat_map(|network| CLIENTS.map(|(step, _)| (network, step)))
}

fn many_nodes(sources: Sources<'_>) -> String {
    let contents =
        [("new image", "New image"), ("seeded image", "Image on the seed"), ("new file", "New file")];
    let rows = CLUSTERS.iter().enumerate().flat_map(|(command, (nodes, rate))| {
        let samples = sources.samples(Section::ManyNodes, command);
        contents.iter().filter_map(move |(row, name)| {
            let (ratio, copies) = (samples.spread(row, RATIO)?, samples.spread(row, "copies")?);
            Some(format!("{name} | {nodes} | {rate} | {} | {:.2}", cells(ratio, 2), copies.highest))
        })
    });
    table("Content | Nodes | Mbit/s | Ratio | Lowest | Highest | Most copies from the origin", rows)
}

fn memory(sources: Sources<'_>) -> String {
    let idle = DAEMONS.map(|(daemon, name)| {
        (Section::Memory, format!("{name}, idle"), format!("{daemon}, after an image"), "RSS MiB")
    });
    let busy = [
        (rows::FIRST, "Peak in the large image's first start"),
        (rows::SLOW, "The same from a slow registry"),
    ]
    .map(|(step, name)| (Section::LargeImage, name.to_owned(), step.to_owned(), "peak MiB"));
    let rows = idle.into_iter().chain(busy).flat_map(|(section, name, step, column)| {
        let row = sources
            .samples(section, 0)
            .spread(&step, column)
            .map(|mib| format!("{name} | {}", cells(mib, 0)));
        sources.lines(section, ("Memory", &format!("{name} |")), row)
    });
    table("Daemon | MiB | Lowest | Highest", rows)
}

fn slower(sources: Sources<'_>) -> String {
    let fact = |section, prefix: &str, rest: Option<String>| {
        sources.lines(section, ("Where d7y is slower", prefix), rest.map(|rest| format!("{prefix} {rest}.")))
    };
    let up_to = |most: Option<f64>, baseline| {
        most.filter(|most| *most >= SLOWER_FROM)
            .map(|most| format!("up to {most:.2} times as long as with {baseline}"))
    };
    let mut facts = Vec::new();
    for (section, what, baseline, name) in [
        (Section::CloudFiles, "a model", Row::Aria2, "aria2"),
        (Section::CloudImage, "a start", Row::Containerd, "containerd"),
        (Section::CloudImage, "a start from a plain registry", Row::PlainContainerd, "containerd"),
    ] {
        let most = cloud::slowest_ratio(sources.samples(section, 0), baseline);
        facts.extend(fact(section, &format!("- On the cloud network, {what} takes"), up_to(most, name)));
    }
    let fast = [
        ("- With the large image:".to_owned(), Section::LargeImage, 0),
        ("- With a 2 ms round trip:".to_owned(), Section::RoundTrip, 0),
        ("- With the JVM job:".to_owned(), Section::Jvm, 0),
        ("- With the Node.js image:".to_owned(), Section::SmallLayers, 0),
    ];
    let slow =
        RATES.iter().enumerate().map(|(at, rate)| (format!("- At {rate} Mbit/s:"), Section::SlowLinks, at));
    for (case, section, command) in fast.into_iter().chain(slow) {
        facts.extend(fact(section, &case, slower_starts(sources.samples(section, command))));
    }
    // Some of these rows may be kept from an earlier run, which has left no samples.
    let nydus = nydus(sources);
    for ((_, _, name, _), start) in STARTS.iter().zip(BESIDE_NYDUS) {
        let rows = nydus.iter().filter(|row| row.split(" | ").nth(1) == Some(start));
        let most = rows.filter_map(|row| row.split(" | ").nth(4)?.parse().ok()).reduce(f64::max);
        facts.extend(up_to(most, "Nydus's converted image").map(|rest| format!("- A {name} takes {rest}.")));
    }
    let files = sources.samples(Section::Files, 0);
    let most = downloads()
        .filter_map(|(network, step)| Some(file_ratio(files, network, step)?.median))
        .reduce(f64::max);
    facts.extend(fact(Section::Files, "- A file takes", up_to(most, "curl, depending on the client")));
    if facts.is_empty() { "None of the measured cases is slower.".into() } else { facts.join("\n") }
}

fn slower_starts(samples: &Samples) -> Option<String> {
    let slower = STARTS[..ALIKE].iter().filter_map(|(step, baseline, name, beside)| {
        let ratio = samples.ratio(step, baseline, SECONDS).filter(|it| it.median >= SLOWER_FROM)?.median;
        Some(format!("a {name} ({ratio:.2} times a {beside})"))
    });
    Some(slower.collect::<Vec<_>>().join(", ")).filter(|list| !list.is_empty())
}

fn method(sources: Sources<'_>) -> String {
    let rows = Section::value_variants().iter().flat_map(|&section| {
        let prefix = format!("{} |", section.name());
        let row = sources.results(section).map(|measured| {
            let commands: Vec<_> = measured.runs.iter().map(|run| format!("`{}`", run.command)).collect();
            format!("{prefix} {} | {}", commands.join(" and "), measured.conditions)
        });
        sources.lines(section, ("Method", &prefix), row)
    });
    let mut text = table("Section | Arguments | Programs and machine", rows);
    if text.contains(LAYOUT) {
        text += &format!("\n\n`{LAYOUT}` is the directory that `--cuda` names.");
    }
    text
}

fn capitalised(name: &str) -> String {
    name[..1].to_uppercase() + &name[1..]
}

#[cfg(test)]
mod tests;
