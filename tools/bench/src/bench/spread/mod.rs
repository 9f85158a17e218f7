//! Many nodes fetch one image or file at once. Their time is compared with the least that their links allow.
//!
//! [`Content`] is made once and published in a new cluster for each round. [`Site`] runs and measures one rollout. A cluster with
//! zones, several schedulers or gossip takes turns with its baseline, so that both see the same machine.

mod content;
mod report;
mod site;

use std::time::Duration;

use anyhow::{Result, ensure};

use super::Results;
use super::figures::Samples;
use content::{Content, Kind};
use d7y_rig::lab::Lab;
use d7y_rig::places::Places;
use d7y_rig::progress::step;
use d7y_rig::swarm::Shape;
use site::{Midway, Plan, Site};

/// Measure how soon many nodes have an image or a file that all fetch at once
///
/// Images are preheated. In a cluster without a manager, each node opens the layer on its peer's socket instead. Files are fetched with
/// `d7y get`. All nodes share this machine's cores, so choose a rate at which the table does not say that CPU was the limit.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Number of nodes
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=200))]
    nodes: u8,
    /// Size of each image and file, in MiB
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u32).range(1..))]
    mib: u32,
    /// Rate of the seed's and each node's link, in Mbit/s. The registry's link has no limit
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Content to fetch, separated by commas
    #[arg(long, value_enum, value_delimiter = ',', default_value = "new-image,seeded-image,new-file")]
    content: Vec<Kind>,
    /// Change the schedulers after 40% of the least time. Added schedulers have a joinDelay of 2 s
    #[arg(long, value_enum, conflicts_with = "gossip")]
    midway: Option<Midway>,
    /// Number of rounds. The table shows their medians
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds between the last node's connection and the first fetch, in which peers can measure round-trip times
    #[arg(long, default_value_t = 4)]
    settle: u64,
    /// Skip the comparison with one zone and one scheduler
    #[arg(long)]
    no_baseline: bool,
    #[command(flatten)]
    shape: Shape,
}

/// Runs the bench.
///
/// # Errors
/// A node does not get the content.
pub fn run(options: &Options) -> Result<Samples> {
    let has_seed = !options.shape.gossip;
    let kinds = options.content.iter().filter(|kind| has_seed || **kind != Kind::SeededImage);
    // This lab only holds the content.
    let stock = Lab::open(Places::find()?)?;
    let make = |(number, kind): (usize, &Kind)| Content::make(&stock, *kind, options.mib, number);
    let contents = step("content", || kinds.enumerate().map(make).collect::<Result<Vec<_>>>())?;
    ensure!(!contents.is_empty(), "a cluster with --gossip has no seed; choose new-image or new-file");
    let (results, mut runs, plans) = (Results::new("spread", &stock.places)?, Vec::new(), options.plans());
    // A change of the schedulers happens once in a cluster's life.
    let per_cluster = if options.midway.is_some() { 1 } else { contents.len() };
    for contents in (0..options.rounds).flat_map(|_| contents.chunks(per_cluster)) {
        for plan in &plans {
            let lab = Lab::open(Places::find()?)?;
            let mut site = lab.keep_logs(step(&plan.to_string(), || Site::start(&lab, plan)))?;
            for content in contents {
                let run = lab.keep_logs(site.spread(content))?;
                println!("    {run}");
                runs.push(run);
                results.save(&runs)?;
            }
        }
    }
    let Options { nodes, mib, rate, shape, .. } = options;
    println!("\n{}", report::table(&runs));
    println!("{nodes} nodes, {mib} MiB, {rate} Mbit/s, {}. {}", shape.congestion, report::LEGEND);
    println!("Kept in {}", results.path().display());
    Ok(report::samples(&runs))
}

impl Options {
    /// The baseline comes first, unless it is the cluster that was asked for.
    fn plans(&self) -> Vec<Plan> {
        let (nodes, rate, settle) = (self.nodes, self.rate, Duration::from_secs(self.settle));
        let asked = Plan { shape: self.shape.clone(), midway: self.midway, nodes, rate, settle };
        let baseline = Plan { shape: self.shape.baseline(), midway: None, ..asked };
        if self.no_baseline || baseline == asked { vec![asked] } else { vec![baseline, asked] }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        options: Options,
    }

    #[test]
    fn baseline_precedes_each_variation() {
        for (line, plans) in [
            ("spread --congestion bbr", &["1 scheduler"][..]),
            ("spread --zones 3", &["1 scheduler", "1 scheduler, 3 zones"]),
            ("spread --gossip", &["1 scheduler", "gossip"]),
            ("spread --midway replace", &["1 scheduler", "1 scheduler, one replaced"]),
            ("spread --schedulers 2 --no-baseline", &["2 schedulers"]),
        ] {
            let options = Line::parse_from(line.split(' ')).options;
            assert_eq!(options.plans().iter().map(Plan::to_string).collect::<Vec<_>>(), plans, "{line}");
        }
    }
}
