//! The cost of a sick seed: nodes start an image from two seeds of which one is sick, and then a second image.
//!
//! Each row has a lab and a cluster of its own, so that nobody remembers an earlier illness or has a byte of the images. Half of
//! each image's layers are the sick seed's by rendezvous.

mod container;
mod illness;
mod report;
mod site;
pub(super) mod stock;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum;

use super::Results;
use d7y_rig::host::Link;
use d7y_rig::lab::Lab;
use d7y_rig::lie::Lie;
use d7y_rig::places::Places;
use d7y_rig::progress::step;
use illness::{Illness, When};
use report::{Row, Start};
use site::{Shape, Site};
use stock::Stock;

/// Between two looks at what the sick seed has sent: short beside the time that its layers take on its link.
const LOOK: Duration = Duration::from_millis(2);

/// Failures of one row that are printed; the results have all.
const SHOWN: usize = 3;

/// Measure what it costs when one of two seeds is sick while nodes start an image, and then another one
#[derive(clap::Args, Debug)]
pub struct Options {
    /// The rows beside the healthy ones; all without it
    #[arg(long, value_enum, value_delimiter = ',')]
    illness: Vec<Illness>,
    /// The time at which the seed falls sick
    #[arg(long, value_enum, default_value = "before")]
    when: When,
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..))]
    nodes: u32,
    /// Of each image, in six layers
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..))]
    mib: u32,
    /// Megabits per second of each peer's link
    #[arg(long, default_value_t = 200)]
    rate: u32,
    /// Seconds for which the registry is sick for that seed, from the start of each image on
    #[arg(long, default_value_t = 10)]
    spell: u64,
    /// Seconds after which a container gives up opening its layers, or one read; the snapshotter waits for 60
    #[arg(long, default_value_t = 20)]
    deadline: u64,
    /// Keep the daemons' logs of every row, and not only of those with a failed read
    #[arg(long)]
    keep_logs: bool,
}

/// Runs the bench.
///
/// # Errors
/// A cluster does not come up, or a node has not read the right bytes. Other bars that are missed stand in the table.
pub fn run(options: &Options) -> Result<()> {
    let workshop = Lab::open(Places::find()?)?;
    let results = Results::new("sick", &workshop.places)?;
    let stock = step("images", || Stock::make(&workshop, options.mib))?;
    let mut rows = Vec::new();
    for illness in with_controls(&options.illness) {
        let lab = Lab::open(workshop.places.clone())?;
        let row = lab.keep_logs(step(&illness.to_string(), || measure(&lab, options, &stock, illness)))?;
        row.failures().take(SHOWN).for_each(|failure| println!("    {failure}"));
        if options.keep_logs || !row.is_right() {
            println!("    logs are kept in {}", lab.save_logs().display());
        }
        rows.push(row);
        results.save(&rows)?;
    }
    println!("\n{}\n{}\nKept in {}", report::table(&rows), report::LEGEND, results.path().display());
    ensure!(rows.iter().all(Row::is_right), "a read has failed, or its bytes were wrong");
    Ok(())
}

/// The illnesses that are asked for and the healthy rows that they are compared with, in the order of the table.
fn with_controls(asked: &[Illness]) -> Vec<Illness> {
    let is_wanted = |row: &Illness| asked.iter().any(|illness| illness == row || illness.control() == *row);
    Illness::value_variants().iter().copied().filter(|row| asked.is_empty() || is_wanted(row)).collect()
}

fn measure(lab: &Lab, options: &Options, stock: &Stock, illness: Illness) -> Result<Row> {
    let deadline = Duration::from_secs(options.deadline);
    let shape = Shape { nodes: options.nodes, link: Link(Some(options.rate)), deadline };
    let site = Site::set(lab, stock, illness.needs(), shape)?;
    let [first, second] = &stock.images;
    if illness.is_seeded() {
        site.seed(first)?;
    }
    let spell = Duration::from_secs(options.spell);
    let sicken_registry = || {
        let rule = illness.rule(&site, options.when, spell, first.layer_bytes() as u64);
        site.cluster.registry.counter.set_rule(rule);
    };
    let (before, has_ended) = (site.moved(first)?, AtomicBool::new(false));
    sicken_registry();
    let (containers, lie) = match options.when {
        When::Before => {
            let lie = illness.strike(&site, stock)?;
            (site.start(first), lie)
        }
        When::Midway => std::thread::scope(|scope| {
            // A quarter of its half.
            let enough = site.sick.host.sent_bytes()? + first.bytes() / 8;
            let (site, has_ended) = (&site, &has_ended);
            let striker = scope.spawn(move || {
                while site.sick.host.sent_bytes()? < enough && !has_ended.load(Ordering::Relaxed) {
                    std::thread::sleep(LOOK);
                }
                illness.strike(site, stock)
            });
            let containers = site.start(first);
            has_ended.store(true, Ordering::Relaxed);
            anyhow::Ok((containers, striker.join().expect("it does not panic")?))
        })?,
    };
    let moved = site.moved(first)?.since(before);
    sicken_registry();
    let later = site.start(second);
    lie.map(Lie::end).transpose()?;
    let wanted = (first.bytes() * u64::from(options.nodes)) as f64;
    Ok(Row {
        illness,
        when: options.when,
        first: Start::of(&containers, site.copies(first)),
        second: Start::of(&later, site.copies(second)),
        hedged: moved.hedged_bytes as f64 / wanted,
        received: moved.received_bytes as f64 / wanted,
        has_died: site.sick.service.daemon.ended().is_some(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_illness_comes_after_its_control() {
        use Illness::{Hangs, Healthy, Lies, Seeded};
        assert_eq!(with_controls(&[Hangs]), [Healthy, Hangs]);
        assert_eq!(with_controls(&[Lies, Hangs]), [Healthy, Hangs, Seeded, Lies]);
        assert_eq!(with_controls(&[]), Illness::value_variants());
    }
}
