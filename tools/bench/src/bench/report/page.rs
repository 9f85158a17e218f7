//! The performance page, as a function of the sections' results. Its fixed text is in `page.md`.

use anyhow::{Result, ensure};

use super::chart::{Bar, svg};
use super::section::{CLUSTERS, LAYOUT, Measured, RATES, Section};
use crate::bench::figures::{RATIO, Samples, Spread};
use crate::bench::indexing::{ALL, BUSIEST, HASH, PARALLEL, PEAK, SERIAL};
use crate::bench::rollout::rows::{self, SECONDS};

const TEMPLATE: &str = include_str!("page.md");
const MAX_BYTES: usize = 10_000;
/// Smaller differences are within the noise of a machine that runs a whole cluster.
const SLOWER_FROM: f64 = 1.05;
const MISSING: &str = "Not measured.";
const STARTS_CHART: &str = "starts.svg";
const FILES_CHART: &str = "files.svg";

/// Each start of d7y with its baseline, and their names on the page.
const STARTS: [(&str, &str, &str, &str); 12] = [
    (rows::FIRST, rows::PLAIN, "first start in the cluster", "pull"),
    (rows::NEW_NODE, rows::PLAIN, "start on a new node", "pull"),
    (rows::FIRST, rows::TUNED, "first start in the cluster", "tuned pull"),
    (rows::REBUILT, rows::PLAIN_REBUILT, "first start of v3", "pull of v3"),
    (rows::SLOW, rows::PLAIN_SLOW, "first start from a slow registry", "pull"),
    (rows::SLOW, rows::TUNED_SLOW, "first start from a slow registry", "tuned pull"),
    (rows::WARM, rows::PLAIN_WARM, "first warm start", "warm start"),
    (rows::FUSE_WARM, rows::PLAIN_WARM, "warm start with FUSE", "warm start"),
    (rows::NEW_NODE, rows::PLAIN_WARM, "start on a new node", "warm start"),
    (rows::FUSE, rows::PLAIN_WARM, "start on a new node with FUSE", "warm start"),
    (rows::NEW_TAG, rows::PLAIN_WARM, "start of v2 on a new node", "warm start"),
    (rows::FOLLOWED, rows::PLAIN_WARM, "start of a followed v3 on a new node", "warm start"),
];
/// So many of the [`STARTS`] compare equal situations. The others compare a node without the image with one that has it.
const ALIKE: usize = 8;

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

/// # Errors
/// The page would be too long.
pub fn text(measured: &[Measured]) -> Result<String> {
    let of = |section| samples(measured, section, 0);
    let (large, small) = (of(Section::LargeImage), of(Section::SmallLayers));
    let charts = charts(measured);
    let chart = |name, title| match charts.iter().any(|(drawn, _)| *drawn == name) {
        true => format!("\n![{title}](../charts/{name})\n"),
        false => String::new(),
    };
    let parts = [
        ("large-image", starts(large)),
        ("starts-chart", chart(STARTS_CHART, "The starts of the large image, relative to containerd")),
        ("round-trip", starts(of(Section::RoundTrip))),
        ("small-layers", starts(small)),
        ("private", private(large)),
        ("indexing", indexing(of(Section::Indexing))),
        ("slow-links", slow_links(measured)),
        ("nydus", nydus(measured)),
        ("files", files(of(Section::Files))),
        ("files-chart", chart(FILES_CHART, "The time of a download, relative to curl")),
        ("many-nodes", many_nodes(measured)),
        ("memory", memory(of(Section::Memory), large)),
        ("slower", slower(measured)),
        ("method", method(measured)),
    ];
    let page =
        parts.iter().fold(TEMPLATE.to_owned(), |page, (name, part)| page.replace(&format!("@{name}@"), part));
    ensure!(page.len() <= MAX_BYTES, "the page would have {} bytes, more than {MAX_BYTES}", page.len());
    Ok(page)
}

/// The name and the SVG of each chart that has results.
pub fn charts(measured: &[Measured]) -> Vec<(&'static str, String)> {
    let (large, files) = (samples(measured, Section::LargeImage, 0), samples(measured, Section::Files, 0));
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
        .collect()
}

/// Those of one command of a section. They are empty if it has not run.
fn samples(measured: &[Measured], section: Section, command: usize) -> &Samples {
    static NONE: Samples = Samples::new();
    let run = measured.iter().find(|it| it.section == section).and_then(|it| it.runs.get(command));
    run.map_or(&NONE, |run| &run.samples)
}

fn starts(samples: &Samples) -> String {
    let rows = STARTS.iter().filter_map(|(step, baseline, name, beside)| {
        Some(format!("{} | {beside} | {}", capitalised(name), compared(samples, step, baseline)?))
    });
    size(samples) + &table("d7y | containerd | d7y, s | containerd, s | Ratio | Lowest | Highest", rows)
}

fn size(samples: &Samples) -> String {
    let size = samples.spread(rows::IMAGE, "MB").zip(samples.spread(rows::IMAGE, "layers"));
    let sentence = |(size, layers): (Spread, Spread)| {
        format!("The image has {:.0} MB of gzip in {:.0} layers.\n\n", size.median, layers.median)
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

fn slow_links(measured: &[Measured]) -> String {
    let rows = RATES.iter().enumerate().flat_map(|(command, rate)| {
        let samples = samples(measured, Section::SlowLinks, command);
        STARTS[..2].iter().filter_map(move |(step, baseline, name, _)| {
            Some(format!("{} | {rate} | {}", capitalised(name), compared(samples, step, baseline)?))
        })
    });
    size(samples(measured, Section::SlowLinks, 0))
        + &table("d7y | Mbit/s | d7y, s | containerd's pull, s | Ratio | Lowest | Highest", rows)
}

/// The cases that Nydus runs, with their names on the page.
fn with_nydus(measured: &[Measured]) -> impl Iterator<Item = (String, &Samples)> {
    let slow = |(at, rate)| (format!("Python, {rate} Mbit/s"), samples(measured, Section::SlowLinks, at));
    let fast = [("CUDA", Section::LargeImage), ("Node.js", Section::SmallLayers)];
    fast.map(|(name, section)| (name.to_owned(), samples(measured, section, 0)))
        .into_iter()
        .chain(RATES.into_iter().enumerate().map(slow))
}

fn nydus(measured: &[Measured]) -> String {
    let rows = with_nydus(measured).flat_map(|(case, samples)| {
        [(rows::FIRST, "First start"), (rows::NEW_NODE, "New node")].into_iter().filter_map(
            move |(step, name)| Some(format!("{case} | {name} | {}", compared(samples, step, rows::NYDUS)?)),
        )
    });
    table("Image | d7y | d7y, s | Nydus, s | Ratio | Lowest | Highest", rows)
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

fn many_nodes(measured: &[Measured]) -> String {
    let contents =
        [("new image", "New image"), ("seeded image", "Image on the seed"), ("new file", "New file")];
    let rows = CLUSTERS.iter().enumerate().flat_map(|(command, (nodes, rate))| {
        let samples = samples(measured, Section::ManyNodes, command);
        contents.iter().filter_map(move |(row, name)| {
            let (ratio, copies) = (samples.spread(row, RATIO)?, samples.spread(row, "copies")?);
            Some(format!("{name} | {nodes} | {rate} | {} | {:.2}", cells(ratio, 2), copies.highest))
        })
    });
    table("Content | Nodes | Mbit/s | Ratio | Lowest | Highest | Most copies from the origin", rows)
}

fn memory(idle: &Samples, large: &Samples) -> String {
    let idle = DAEMONS.map(|(daemon, name)| {
        (format!("{name}, idle"), idle.spread(&format!("{daemon}, after an image"), "RSS MiB"))
    });
    let busy = [
        (rows::FIRST, "Peak in the large image's first start"),
        (rows::SLOW, "The same from a slow registry"),
    ]
    .map(|(step, name)| (name.to_owned(), large.spread(step, "peak MiB")));
    let rows =
        idle.into_iter().chain(busy).filter_map(|(name, mib)| Some(format!("{name} | {}", cells(mib?, 0))));
    table("Daemon | MiB | Lowest | Highest", rows)
}

fn slower(measured: &[Measured]) -> String {
    let of = |section, command| samples(measured, section, command);
    let mut cases = vec![
        ("With the large image".to_owned(), of(Section::LargeImage, 0)),
        ("With a 2 ms round trip".to_owned(), of(Section::RoundTrip, 0)),
        ("With the Node.js image".to_owned(), of(Section::SmallLayers, 0)),
    ];
    cases.extend(
        RATES.iter().enumerate().map(|(at, rate)| (format!("At {rate} Mbit/s"), of(Section::SlowLinks, at))),
    );
    let starts = cases.iter().filter_map(|(case, samples)| {
        let slower = STARTS[..ALIKE].iter().filter_map(|(step, baseline, name, beside)| {
            let ratio = samples.ratio(step, baseline, SECONDS).filter(|it| it.median >= SLOWER_FROM)?.median;
            Some(format!("a {name} ({ratio:.2} times a {beside})"))
        });
        let slower: Vec<_> = slower.collect();
        (!slower.is_empty()).then(|| format!("- {case}: {}.", slower.join(", ")))
    });
    let ratios = downloads()
        .filter_map(|(network, step)| Some(file_ratio(of(Section::Files, 0), network, step)?.median));
    let files = ratios.reduce(f64::max).filter(|most| *most >= SLOWER_FROM).map(|most| {
        format!("- A file takes up to {most:.2} times as long as with curl, depending on the client.")
    });
    let nydus = STARTS[..2].iter().filter_map(|(step, _, name, _)| {
        let ratios = with_nydus(measured).filter_map(|(_, it)| it.ratio(step, rows::NYDUS, SECONDS));
        let most = ratios.map(|it| it.median).reduce(f64::max).filter(|most| *most >= SLOWER_FROM)?;
        Some(format!("- A {name} takes up to {most:.2} times as long as with Nydus's converted image."))
    });
    let facts: Vec<_> = starts.chain(nydus).chain(files).collect();
    if facts.is_empty() { "None of the measured cases is slower.".into() } else { facts.join("\n") }
}

fn method(measured: &[Measured]) -> String {
    let runs = measured.iter().flat_map(|it| &it.runs);
    let mut text = runs.fold(String::new(), |text, run| text + "    " + &run.command + "\n");
    if text.contains(LAYOUT) {
        text += &format!("\n`{LAYOUT}` is the directory that `--cuda` names.\n");
    }
    for (at, Measured { conditions, .. }) in measured.iter().enumerate() {
        let is_alike = |other: &&Measured| other.conditions == *conditions;
        if !measured[..at].iter().any(|other| is_alike(&other)) {
            let alike: Vec<_> = measured.iter().filter(is_alike).collect();
            let names: Vec<_> = alike.iter().map(|it| it.section.name()).collect();
            let names = if alike.len() == measured.len() {
                "These sections".into()
            } else {
                format!("The results of {}", names.join(", "))
            };
            let minutes = alike.iter().map(|it| it.seconds).sum::<u64>().div_ceil(60);
            text += &format!("\n{names} took {minutes} min with {conditions}.");
        }
    }
    text
}

/// The median, the lowest and the highest value. A single round has no spread.
fn cells(Spread { median, lowest, highest, count }: Spread, decimals: usize) -> String {
    match count {
        1 => format!("{median:.decimals$} | - | -"),
        _ => format!("{median:.decimals$} | {lowest:.decimals$} | {highest:.decimals$}"),
    }
}

/// Cells are separated by ` | `, and are not padded, to keep the page short.
fn table(titles: &str, rows: impl Iterator<Item = String>) -> String {
    let rows: Vec<_> = rows.map(|row| format!("| {row} |")).collect();
    if rows.is_empty() {
        return MISSING.into();
    }
    format!("| {titles} |\n{}|\n{}", "|---".repeat(titles.split(" | ").count()), rows.join("\n"))
}

fn capitalised(name: &str) -> String {
    name[..1].to_uppercase() + &name[1..]
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::super::section::{Run, Sizes};
    use super::*;

    fn section(section: Section, samples: &Samples) -> Measured {
        let commands = section.commands(LAYOUT, &Sizes { rounds: 3, file_mib: 512, spread_mib: 200 });
        let runs = commands.into_iter().map(|command| Run { command, samples: samples.clone() }).collect();
        Measured { section, conditions: "d7y 1.2.3 (abc)".into(), seconds: 90, runs }
    }

    /// One round of these starts, in which d7y is slower than containerd.
    fn slow_starts(starts: &[(&str, &str, &str, &str)]) -> Samples {
        let mut samples = Samples::new();
        samples.add(rows::IMAGE, &[("MB", 3700.0), ("layers", 5.0)]);
        samples.add(rows::NYDUS, &[(SECONDS, 60.0)]);
        for (step, baseline, ..) in starts {
            samples.add(*step, &[(SECONDS, 120.0), ("peak MiB", 100.0)]);
            samples.add(*baseline, &[(SECONDS, 100.0)]);
        }
        samples
    }

    #[test]
    fn page_has_medians_with_their_spread_and_only_fair_comparisons_as_slower() -> Result<()> {
        let mut samples = Samples::new();
        for (first, warm) in [(30.0, 6.0), (20.0, 5.5), (40.0, 7.0)] {
            let steps = [
                (rows::PLAIN, 50.0),
                (rows::PLAIN_WARM, 5.0),
                (rows::FIRST, first),
                (rows::WARM, warm),
                (rows::NEW_NODE, 9.0),
            ];
            steps.into_iter().for_each(|(step, seconds)| samples.add(step, &[(SECONDS, seconds)]));
        }
        let other =
            Measured { conditions: "another commit".into(), ..section(Section::Files, &Samples::new()) };
        let measured = [section(Section::LargeImage, &samples), other];
        let page = text(&measured)?;
        for part in [
            "| First start in the cluster | pull | 30.0 | 50.0 | 0.60 | 0.40 | 0.80 |\n",
            "| Start on a new node | warm start | 9.0 | 5.0 | 1.80 | 1.80 | 1.80 |\n",
            "\n\n- With the large image: a first warm start (1.20 times a warm start).\n\n",
            "The results of large-image took 2 min with d7y 1.2.3 (abc).\nThe results of files took 2 min with another commit.",
            MISSING,
            STARTS_CHART,
        ] {
            assert!(page.contains(part), "{part:?} is not in {page}");
        }
        assert!(!page.contains('@') && !page.contains(FILES_CHART), "{page}");
        assert_eq!(charts(&measured).iter().map(|(name, _)| *name).collect::<Vec<_>>(), [STARTS_CHART]);
        Ok(())
    }

    #[test]
    fn file_ratios_agree_with_the_table_although_curl_has_slow_runs() -> Result<()> {
        let mut samples = Samples::new();
        for (curl, mount) in [(400.0, 100.0), (900.0, 80.0), (300.0, 125.0)] {
            for (step, speed) in
                [(CURL, 800.0), ("d7y get, no peer has it", 400.0), (CURL, curl), ("d7y mount", mount)]
            {
                for network in NETWORKS {
                    samples.add(format!("{network}: {step}"), &[("MB/s", speed)]);
                }
            }
        }
        let measured = [section(Section::Files, &samples)];
        let (page, chart) = (text(&measured)?, charts(&measured).remove(0).1);
        for part in ["| curl | 800 |", "| `d7y mount` | 100 |", "A file takes up to 8.00 times"] {
            assert!(page.contains(part), "{part:?} is not in {page}");
        }
        assert!(chart.contains(">2.00<") && chart.contains(">8.00<") && !chart.contains(">1.00<"), "{chart}");
        Ok(())
    }

    /// Three rounds on a machine whose speed drifts.
    fn indexing_rounds() -> Samples {
        let mut samples = Samples::new();
        for (hash, busiest, all) in [(4.0, 4.4, 24.0), (5.0, 5.0, 35.0), (8.0, 9.6, 52.0)] {
            samples.add(SERIAL.0, &[(ALL, 5.0 * hash), (BUSIEST, 3.0 * hash)]);
            samples.add(HASH, &[(ALL, hash), (BUSIEST, hash)]);
            samples.add(PARALLEL.0, &[(ALL, all), (BUSIEST, busiest), (PEAK, 200.0)]);
        }
        samples
    }

    #[test]
    fn indexing_has_the_ratios_of_each_round_and_the_memory_target() -> Result<()> {
        let page = text(&[section(Section::Indexing, &indexing_rounds())])?;
        for row in [
            "| Busiest thread with 16 workers / SHA-256 of the tar alone | 1.10 | 1.00 | 1.20 |",
            "| All threads with 16 workers / with 2 workers | 1.30 | 1.20 | 1.40 |",
            "| Busiest thread with 2 workers, s | 15.0 | 12.0 | 24.0 |",
            "| Peak MiB with 16 workers (target 640) | 200 | 200 | 200 |",
        ] {
            assert!(page.contains(row), "{row:?} is not in {page}");
        }
        Ok(())
    }

    #[test]
    fn page_fits_even_if_d7y_is_always_slower() -> Result<()> {
        let mut all = slow_starts(&STARTS);
        let others = [rows::COPIES, rows::SHARE, "new image", "seeded image", "new file"].map(String::from);
        for row in others.into_iter().chain(DAEMONS.map(|(daemon, _)| format!("{daemon}, after an image"))) {
            all.add(row, &[(RATIO, 2.0), ("copies", 1.0), ("RSS MiB", 100.0)]);
        }
        for (network, step) in downloads() {
            all.add(format!("{network}: {step}"), &[("MB/s", if step == CURL { 2000.0 } else { 1000.0 })]);
        }
        let measured = Section::value_variants().iter().map(|&name| {
            let samples = match name {
                Section::RoundTrip | Section::SlowLinks => slow_starts(&[STARTS[0], STARTS[1], STARTS[8]]),
                Section::SmallLayers => slow_starts(&[&STARTS[..4], &STARTS[6..11]].concat()),
                Section::Indexing => indexing_rounds(),
                _ => all.clone(),
            };
            Measured { conditions: "c".repeat(160), ..section(name, &samples) }
        });
        let page = text(&measured.collect::<Vec<_>>())?;
        assert!(!page.contains(MISSING) && page.contains("These sections took 12 min"), "{page}");
        assert!(page.contains("| Python, 500 Mbit/s | New node | 120.0 | 60.0 | 2.00 | - | - |"), "{page}");
        for part in
            ["| CUDA | New node |", "| First start in the cluster | tuned pull |", "A file takes up to 2.00"]
        {
            assert!(page.contains(part), "{part:?} is not in {page}");
        }
        assert!(page.contains("- A first start in the cluster takes up to 2.00 times as long"), "{page}");
        Ok(())
    }
}
