//! Whole pulls of the demo's image by containerd for overlayfs, on several nodes at once: through their mirrors, and from the registry.

use std::time::Instant;

use anyhow::{Context, Result};
use serde::Serialize;

use super::{Results, median};
use crate::demo::step;
use crate::rig::cluster::{Cluster, D7yNode, Extra, MIRROR};
use crate::rig::command::run as succeed;
use crate::rig::host::Link;
use crate::rig::image::{self, recipe};
use crate::rig::lab::Lab;
use crate::rig::places::Places;
use crate::rig::usage::Ticks;
use crate::table::Table;

/// Measure whole pulls by containerd through the mirror, beside pulls from the registry
#[derive(clap::Args, Debug)]
pub struct Options {
    /// A cluster of each of these sizes
    #[arg(long, value_delimiter = ',', default_values_t = [1, 2, 8])]
    nodes: Vec<u32>,
    /// Megabits per second of each link, the seed's too; the registry's is as fast as the machine is. All nodes share its processors: when
    /// those are busy nearly all the time, they are measured and not the links
    #[arg(long, default_value_t = 100)]
    rate: u32,
    #[arg(long, value_enum, value_delimiter = ',', default_value = "registry,mirror")]
    from: Vec<Route>,
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// TCP's congestion control on the peers' hosts; Linux's own default unless another is named
    #[arg(long, default_value = "cubic")]
    congestion: String,
    /// The seed has the image before the nodes ask for it
    #[arg(long)]
    seeded: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Route {
    Registry,
    Mirror,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Run {
    route: Route,
    nodes: u32,
    /// Until the last node has all blobs.
    fetched_seconds: f64,
    /// The part of that time in which the machine's processors were at work.
    busy: f64,
    /// The time that the blobs take on one link.
    bound_seconds: f64,
    /// The bytes that the registry sent, in images.
    copies: f64,
}

/// Runs the bench.
///
/// # Errors
/// A pull fails.
pub fn run(options: &Options) -> Result<()> {
    let (results, mut runs) = (Results::new("pull", &Places::find()?)?, Vec::new());
    let sites = options.nodes.iter().flat_map(|nodes| options.from.iter().map(|route| (*nodes, *route)));
    for (nodes, route) in (0..options.rounds).flat_map(|_| sites.clone()) {
        let lab = Lab::open(Places::find()?)?;
        let title = format!("{nodes} nodes, {route:?}");
        runs.push(lab.keep_logs(step(&title, || measure(&lab, route, nodes, options)))?);
        results.save(&runs)?;
    }
    let mut table = Table::new(&[
        "nodes",
        "from",
        "fetched, s",
        "/ least",
        "processors busy",
        "copies from the registry",
    ]);
    let columns: [fn(&Run) -> f64; 4] = [
        |run| run.fetched_seconds,
        |run| run.fetched_seconds / run.bound_seconds,
        |run| run.busy,
        |run| run.copies,
    ];
    for (nodes, route) in sites {
        let runs = runs.iter().filter(|run| (run.nodes, run.route) == (nodes, route));
        let figures = columns.map(|of| format!("{:.2}", median(runs.clone().map(of))));
        table.row([nodes.to_string(), format!("{route:?}")].into_iter().chain(figures).collect());
    }
    println!("\n{table}\nMedians; all runs are kept in {}", results.path().display());
    Ok(())
}

fn measure(lab: &Lab, route: Route, count: u32, options: &Options) -> Result<Run> {
    let rate = options.rate;
    let image = image::obtain(lab, &recipe::SERVICE)?.into_iter().next().context("no image")?;
    let (link, extra) =
        (Link(Some(rate)), Extra { peer: vec!["--set".into(), MIRROR.into()], ..Extra::default() });
    let cluster = Cluster::start(lab, link)?;
    let reference = cluster.registry.push(&image.layout, &image.tag, "app")?;
    cluster.seed.host.use_congestion_control(&options.congestion)?;
    let start = |number| {
        let node = cluster.node(lab, &format!("node{number}"), link, &extra)?;
        node.peer.wait_connected()?;
        node.peer.host.use_congestion_control(&options.congestion)?;
        let way = match route {
            Route::Registry => vec!["--plain-http".to_owned()],
            Route::Mirror => vec!["--hosts-dir".to_owned(), node.use_mirror(lab)?],
        };
        Ok((node, way))
    };
    let nodes: Vec<(D7yNode, Vec<String>)> = (1..=count).map(start).collect::<Result<_>>()?;
    let ctr = |(node, way): &(D7yNode, Vec<String>), words: &[&str]| {
        let mut ctr = node.node.ctr(words);
        ctr.args(way).arg(&reference);
        ctr
    };
    let before = cluster.registry.counter.total();
    if options.seeded && route == Route::Mirror {
        let first = start(0)?;
        [&first.0.peer.host, &cluster.seed.host].into_iter().try_for_each(|host| host.limit(Link(None)))?;
        succeed(&mut ctr(&first, &["content", "fetch"]))?;
        first.0.peer.service.daemon.kill()?;
        cluster.seed.host.limit(link)?;
    }
    nix::unistd::sync();
    let (ticks, began) = (Ticks::now()?, Instant::now());
    std::thread::scope(|scope| {
        let fetches = nodes.iter().map(|node| ctr(node, &["content", "fetch"]));
        let running: Vec<_> = fetches.map(|mut fetch| scope.spawn(move || succeed(&mut fetch))).collect();
        running.into_iter().try_for_each(|ctr| ctr.join().expect("it does not panic"))
    })?;
    let (fetched_seconds, busy) = (began.elapsed().as_secs_f64(), Ticks::now()?.busy_since(ticks));
    // Unpacking is the same by either route, and would show only how many nodes share a processor.
    let last = nodes.last().context("--nodes 0 measures nothing")?;
    succeed(&mut ctr(last, &["images", "pull", "--snapshotter", "overlayfs"]))?;
    let (sent, bytes) =
        (cluster.registry.counter.total().since(&before).body_bytes, image.blob_bytes() as f64);
    let bound_seconds = bytes * 8.0 / (f64::from(rate) * 1e6);
    Ok(Run { route, nodes: count, fetched_seconds, busy, bound_seconds, copies: sent as f64 / bytes })
}
