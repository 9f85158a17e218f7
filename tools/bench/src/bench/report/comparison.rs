//! The tables and the chart of `bench compare`.

use super::chart::{Group, Timed, seconds};
use super::markdown::{cells, table};
use super::sources::{FETCHED_SIZE, IMAGE_SIZE};
use crate::bench::cloud::{CPU_BUSY, MEGABYTES, SECONDS};
use crate::bench::compare::{
    CONVERSION, CPU, DISK, IMAGE, MEMORY, MODEL, ORIGIN, REQUESTS, SEED_CPU, Seed, System, Work, row,
};
use crate::bench::figures::Samples;

/// Each work with its name in the template and its heading.
pub const WORKS: [(Work, &str, &str); 3] = [
    (Work::Image, "compare-image", "An image of which the program reads a tenth"),
    (Work::NextRelease, "compare-release", "The next release of that image"),
    (Work::Model, "compare-model", "A model that is read completely"),
];
pub const SYSTEMS: [(System, &str); 12] = [
    (System::Containerd, "containerd with ranges"),
    (System::Dragonfly, "containerd through Dragonfly"),
    (System::Nydus, "Nydus through Dragonfly"),
    (System::NydusOnDemand, "Nydus through Dragonfly, no prefetch"),
    (System::NydusAloneWithPrefetch, "Nydus from the registry"),
    (System::NydusAlone, "Nydus from the registry, no prefetch"),
    (System::D7y, "d7y"),
    (System::D7yConverted, "d7y on the Nydus image"),
    (System::Aria2, "aria2"),
    (System::Dfget, "dfget"),
    (System::D7yGet, "d7y get"),
    (System::D7yMount, "d7y mount, read into memory"),
];
pub const SEEDS: [(Seed, &str); 2] = [(Seed::Cold, "Cold"), (Seed::Preheated, "Preheated")];

pub fn results(samples: &Samples, work: Work) -> String {
    let rows = systems(work).flat_map(|(system, name)| {
        let seeds = if system.has_seed() { &SEEDS[..] } else { &[(Seed::Cold, "None")] };
        seeds.iter().filter_map(move |(seed, state)| {
            let row = row(work, system, *seed);
            let time = cells(samples.spread(&row, SECONDS)?, 1);
            let costs =
                [(ORIGIN, 0), (REQUESTS, 0), (SEED_CPU, 1), (CPU, 1), (MEMORY, 0), (DISK, 0), (CPU_BUSY, 2)]
                    .map(|(column, decimals)| Some(format!("{:.decimals$}", samples.median(&row, column)?)));
            Some(format!(
                "{name} | {state} | {time} | {}",
                costs.into_iter().collect::<Option<Vec<_>>>()?.join(" | ")
            ))
        })
    });
    let titles = "System | Seed | s | Lowest | Highest | Origin, MB | Requests | Seed CPU, s | Node CPU, s | Node memory, MB | Node disk, MB | CPU busy";
    size(samples, work).unwrap_or_default() + &table(titles, rows)
}

/// `None` without results.
pub fn chart(samples: &Samples) -> Option<String> {
    let groups = WORKS.map(|(work, _, title)| {
        let rows = systems(work).filter_map(|(system, label)| {
            let [cold, preheated] = SEEDS.map(|(seed, _)| samples.median(&row(work, system, seed), SECONDS));
            let preheated = preheated.filter(|_| system.has_seed());
            Some(Timed { label, is_own: label.starts_with("d7y"), cold: cold?, preheated })
        });
        Group { title, rows: rows.collect() }
    });
    groups.iter().any(|group| !group.rows.is_empty()).then(|| seconds(&groups))
}

fn systems(work: Work) -> impl Iterator<Item = (System, &'static str)> {
    SYSTEMS.into_iter().filter(move |(system, _)| system.works().contains(&work))
}

fn size(samples: &Samples, work: Work) -> Option<String> {
    match work {
        Work::Image => Some(format!(
            "{IMAGE_SIZE} {:.0} MB of gzip. Its conversion for Nydus took {:.1} s on a host without limits, which no row includes.\n\n",
            samples.median(IMAGE, MEGABYTES)?,
            samples.median(CONVERSION, SECONDS)?
        )),
        Work::NextRelease => None,
        Work::Model => Some(format!("{FETCHED_SIZE} {:.0} MB.\n\n", samples.median(MODEL, MEGABYTES)?)),
    }
}
