//! `cargo run --release -p d7y-sim --example distribute -- [OPTION]... NODES...`: the simulated time that a task takes to reach that
//! many nodes. The default is 100 MiB over 1 Gbit/s links.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use d7y_sim::{Disk, Incident, Labels, Reading, Settings, run, time_to_start};

const USAGE: &str = "usage: distribute [OPTION]... NODES...
  --cloud           1 GiB on the network of `cargo xtask bench cloud`, with its limits per connection; give it first
  --zones N         Zones, with round trips between them 1 ms longer (default 1)
  --racks N         Racks per zone (default 1)
  --labels WHICH    all, none, half, upgrading (a quarter of the peers lack zone support) or unsupported (default)
  --seeds N         Seeds (default 1); 0 implies --cold
  --schedulers N    Schedulers (default 1)
  --on-peers        Run the schedulers on nodes
  --cold            Start with the content at the origin only
  --mbit N          Rate of each seed's and node's link in Mbit/s (default 1000)
  --origin-mbit N   Rate of the origin in Mbit/s (default 1000)
  --flow-mbit N     Limit of each flow between peers in Mbit/s; only with one do peers try more connections
  --seed-disk-mb N  Rate of each seed's disk in MB/s (default: no limit). It buffers a tenth of the task, and caches half
  --node-disk-mb N  The same for each node
  --download        Fetch a file in order, instead of preheating a layer
  --reads N         Pieces that a container on each node reads first (default 0)
  --until-started   Print the time until the last container has had these reads, and stop there
  --pieces N        Number of pieces (default 800)
  --piece-kib N     Size of a piece in KiB (default 128)
  --haves-us N      Microseconds for which a peer collects new pieces before it announces them (default 5000)
  --client-waits N  Seconds after which a node without a sign of the content fails, as for containerd (default: never)
  --incident LINE   For example '300 ms scheduler dies', '300 ms node-1 stops' or '0 ms origin fails'";

fn main() -> ExitCode {
    let (until_started, arguments): (Vec<_>, Vec<_>) =
        std::env::args().skip(1).partition(|argument| argument == "--until-started");
    let Some((settings, sizes)) = parse(arguments.into_iter()) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    for nodes in sizes {
        let (began, settings) = (Instant::now(), Settings { nodes, ..settings.clone() });
        if !until_started.is_empty() {
            let time = time_to_start(&settings);
            println!(
                "{nodes} nodes: the last read ends after {time:.3?}; simulated in {:.1?}",
                began.elapsed()
            );
            continue;
        }
        let report = run(&settings);
        let copies = |bytes: u64| bytes as f64 / report.task_bytes as f64;
        print!("{nodes} nodes: {:.3} of the bound ({:.2?})", report.ratio(), report.makespan);
        print!("; copies: seeds {:.2}, origin {:.2}", copies(report.seed_bytes), copies(report.origin_bytes));
        print!(" in {} requests", report.origin_requests);
        if !settings.is_seeded {
            let least = f64::from(report.least_staged.unwrap_or(0)) / f64::from(settings.pieces);
            print!(
                "; table after {:.2?}, when each node had {:.0} % or more",
                report.table_after,
                least * 100.0
            );
        }
        print!(
            "; at most {} connections at a seed, and {} queued pieces",
            report.most_seed_connections, report.most_queued
        );
        if let Some(last) = report.last_failure {
            print!("; {} nodes failed, the last after {last:.1?}", report.failed);
        }
        if settings.sites.zones > 1 {
            let per_zone = copies(report.cross_zone_bytes) / (settings.sites.zones - 1) as f64;
            print!(", {per_zone:.2} into each other zone; {} zones known", report.zones);
        }
        if settings.sites.racks > 1 {
            print!("; {:.0} % crossed racks", copies(report.cross_rack_bytes) * 100.0 / nodes as f64);
        }
        println!("; simulated in {:.1?}", began.elapsed());
    }
    ExitCode::SUCCESS
}

fn parse(mut arguments: impl Iterator<Item = String>) -> Option<(Settings, Vec<usize>)> {
    let (mut settings, mut sizes) = (Settings { streams_ahead: true, ..Settings::gigabit(0) }, Vec::new());
    let positive = |text: String| text.parse::<usize>().ok().filter(|number| *number > 0);
    let mut disk_rates = [None; 2];
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--cloud" => settings = Settings { streams_ahead: true, ..Settings::cloud(0) },
            "--zones" => settings.sites.zones = positive(arguments.next()?)?,
            "--racks" => settings.sites.racks = positive(arguments.next()?)?,
            "--labels" => settings.sites.labels = labels(&arguments.next()?)?,
            "--seeds" => settings.seeds = arguments.next()?.parse().ok()?,
            "--schedulers" => settings.schedulers = positive(arguments.next()?)?,
            "--on-peers" => settings.schedulers_on_peers = true,
            "--cold" => settings.is_seeded = false,
            "--origin-mbit" => settings.origin_rate = positive(arguments.next()?)? as f64 * 125e3,
            "--flow-mbit" => settings.flow_rate = positive(arguments.next()?)? as f64 * 125e3,
            "--seed-disk-mb" => disk_rates[0] = Some(positive(arguments.next()?)?),
            "--node-disk-mb" => disk_rates[1] = Some(positive(arguments.next()?)?),
            "--mbit" => {
                [settings.node_rate, settings.seed_rate] = [positive(arguments.next()?)? as f64 * 125e3; 2]
            }
            "--piece-kib" => {
                settings.piece_bytes = positive(arguments.next()?)?.checked_mul(1024)?.try_into().ok()?
            }
            "--haves-us" => settings.haves_every = Duration::from_micros(positive(arguments.next()?)? as u64),
            "--client-waits" => {
                settings.client_waits = Some(Duration::from_secs(arguments.next()?.parse().ok()?))
            }
            "--download" => settings.reading = Reading::Download,
            "--reads" => settings.reads = arguments.next()?.parse().ok()?,
            "--pieces" => settings.pieces = positive(arguments.next()?)?.try_into().ok()?,
            "--incident" => settings.incidents.push(arguments.next()?.parse::<Incident>().ok()?),
            _ => sizes.push(positive(argument)?),
        }
    }
    let bytes = u64::from(settings.pieces) * u64::from(settings.piece_bytes);
    let disk = |mb: usize| Disk { rate: mb as f64 * 1e6, buffer_bytes: bytes / 10, cache_bytes: bytes / 2 };
    [settings.seed_disk, settings.node_disk] = disk_rates.map(|rate| rate.map(disk));
    settings.is_seeded &= settings.seeds > 0;
    if settings.reading == Reading::Download {
        settings.reads = settings.pieces;
    }
    (!sizes.is_empty()).then_some((settings, sizes))
}

fn labels(word: &str) -> Option<Labels> {
    match word {
        "all" => Some(Labels::All),
        "none" => Some(Labels::None),
        "half" => Some(Labels::Half),
        "upgrading" => Some(Labels::Upgrading),
        "unsupported" => Some(Labels::Unsupported),
        _ => None,
    }
}
