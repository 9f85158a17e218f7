//! Whole pulls of the demo's image by containerd for overlayfs, on several nodes at once: through their mirrors, and from the registry.

use std::time::Instant;

use anyhow::{Context, Result};
use serde::Serialize;

use super::Results;
use crate::demo::step;
use crate::rig::cluster::{Cluster, D7yNode, Extra, MIRROR};
use crate::rig::command::run as succeed;
use crate::rig::host::Link;
use crate::rig::image::{self, recipe};
use crate::rig::lab::Lab;
use crate::rig::places::Places;
use crate::table::Table;

/// Measure whole pulls by containerd through the mirror, beside pulls from the registry
#[derive(clap::Args, Debug)]
pub struct Options {
    /// A cluster of each of these sizes
    #[arg(long, value_delimiter = ',', default_values_t = [1, 2, 8])]
    nodes: Vec<u32>,
    /// Megabits per second of each link, the seed's too; the registry's is as fast as the machine is
    #[arg(long, default_value_t = 100)]
    rate: u32,
}

#[derive(Clone, Copy, Debug, Serialize)]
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
    /// The unpacking after that, on the processor that all nodes share here.
    unpack_seconds: f64,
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
    for nodes in &options.nodes {
        for route in [Route::Registry, Route::Mirror] {
            let lab = Lab::open(Places::find()?)?;
            let title = format!("{nodes} nodes, {route:?}");
            runs.push(lab.keep_logs(step(&title, || measure(&lab, route, *nodes, options.rate)))?);
            results.save(&runs)?;
        }
    }
    let mut table =
        Table::new(&["nodes", "from", "fetched, s", "/ least", "unpacking, s", "copies from the registry"]);
    for run in runs {
        let figures =
            [run.fetched_seconds, run.fetched_seconds / run.bound_seconds, run.unpack_seconds, run.copies];
        let names = [run.nodes.to_string(), format!("{:?}", run.route)];
        table.row(names.into_iter().chain(figures.map(|figure| format!("{figure:.2}"))).collect());
    }
    println!("\n{table}\nKept in {}", results.path().display());
    Ok(())
}

fn measure(lab: &Lab, route: Route, count: u32, rate: u32) -> Result<Run> {
    let image = image::obtain(lab, &recipe::SERVICE)?.into_iter().next().context("no image")?;
    let (link, extra) =
        (Link(Some(rate)), Extra { peer: vec!["--set".into(), MIRROR.into()], ..Extra::default() });
    let cluster = Cluster::start(lab, link)?;
    let reference = cluster.registry.push(&image.layout, &image.tag, "app")?;
    let start = |number| {
        let node = cluster.node(lab, &format!("node{number}"), link, &extra)?;
        node.peer.wait_connected()?;
        let way = match route {
            Route::Registry => vec!["--plain-http".to_owned()],
            Route::Mirror => vec!["--hosts-dir".to_owned(), node.use_mirror(lab)?],
        };
        Ok((node, way))
    };
    let nodes: Vec<(D7yNode, Vec<String>)> = (1..=count).map(start).collect::<Result<_>>()?;
    let on_all = |words: &[&str]| {
        let (began, reference) = (Instant::now(), &reference);
        std::thread::scope(|scope| {
            let run = |(node, way): &(D7yNode, Vec<String>)| {
                let mut ctr = node.node.ctr(words);
                ctr.args(way).arg(reference);
                scope.spawn(move || succeed(&mut ctr))
            };
            let running: Vec<_> = nodes.iter().map(run).collect();
            running.into_iter().try_for_each(|ctr| ctr.join().expect("it does not panic"))
        })?;
        anyhow::Ok(began.elapsed().as_secs_f64())
    };
    let before = cluster.registry.counter.total();
    let fetched_seconds = on_all(&["content", "fetch"])?;
    let unpack_seconds = on_all(&["images", "pull", "--snapshotter", "overlayfs"])?;
    let (sent, bytes) =
        (cluster.registry.counter.total().since(&before).body_bytes, image.blob_bytes() as f64);
    let bound_seconds = bytes * 8.0 / (f64::from(rate) * 1e6);
    Ok(Run {
        route,
        nodes: count,
        fetched_seconds,
        unpack_seconds,
        bound_seconds,
        copies: sent as f64 / bytes,
    })
}
