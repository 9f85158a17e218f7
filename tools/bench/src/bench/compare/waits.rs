//! The figures of `bench compare` that are calculated from several rows: added waits, times from the push, and ratios to rivals.

use clap::ValueEnum;

use super::releases::Form;
use super::systems::{Seed, System, Work, preparation};
use crate::bench::cloud::SECONDS;
use crate::bench::figures::{RATIO, Samples};

/// A start's time above the warm start of the same round.
const ADDED: &str = "added s";
/// A first start's time, and the median time of the image's conversion or indexing.
const FROM_PUSH: &str = "s from the push";

/// A row of d7y, and the rivals that have as much preparation and know as much about the start.
struct Contest {
    title: &'static str,
    own: (System, Work),
    is_rival: fn(System) -> bool,
    column: &'static str,
}

const CONTESTS: [Contest; 5] = [
    // A new node has the first start's trace, so Nydus may have its prefetch list.
    Contest {
        title: "New node: added wait",
        own: (System::D7y, Work::NewNode),
        is_rival: is_nydus,
        column: ADDED,
    },
    Contest {
        title: "Indexed in CI with a trace: added wait",
        own: (System::D7yTraced, Work::Image),
        is_rival: is_nydus,
        column: ADDED,
    },
    Contest {
        title: "Indexed in CI: added wait",
        own: (System::D7yIndexed, Work::Image),
        is_rival: is_nydus_without_list,
        column: ADDED,
    },
    Contest {
        title: "Never seen: time",
        own: (System::D7y, Work::Image),
        is_rival: |system| system == System::Containerd,
        column: SECONDS,
    },
    Contest {
        title: "Nydus image: time",
        own: (System::D7yConverted, Work::Image),
        is_rival: is_nydus_without_list,
        column: SECONDS,
    },
];

fn is_nydus(system: System) -> bool {
    !system.is_d7y() && matches!(system.form(), Some(Form::Nydus | Form::NydusListed))
}

fn is_nydus_without_list(system: System) -> bool {
    !system.is_d7y() && system.form() == Some(Form::Nydus)
}

/// A system with the row of its start, and that row's median time.
pub struct Timed {
    pub system: System,
    row: String,
    pub seconds: f64,
}

/// The system that does this work soonest with a cold seed.
pub fn fastest(samples: &Samples, work: Work, systems: impl Iterator<Item = System>) -> Option<Timed> {
    let timed = systems.filter_map(|system| {
        // Without a seed, each node's start is a first start.
        let work = if work == Work::NewNode && !system.has_seed() { Work::Image } else { work };
        let row = system.row(work, Seed::Cold);
        Some(Timed { system, seconds: samples.median(&row, SECONDS)?, row })
    });
    timed.min_by(|one, other| one.seconds.total_cmp(&other.seconds))
}

impl Contest {
    /// The fastest rival that was measured.
    fn rival(&self, samples: &Samples) -> Option<Timed> {
        let rivals = System::value_variants().iter().copied().filter(|system| (self.is_rival)(*system));
        fastest(samples, self.own.1, rivals)
    }
}

/// Adds one sample for each round of each start, and of each contest.
pub fn add(samples: &mut Samples) {
    let warm: Vec<_> = samples.values(&System::Warm.row(Work::Image, Seed::Cold), SECONDS).collect();
    for &system in System::value_variants().iter().filter(|system| **system != System::Warm) {
        let prepared = match system.form() {
            None => continue,
            Some(Form::Original) => Some(0.0),
            Some(Form::NydusListed) => samples.median(&preparation(Form::Nydus), SECONDS),
            Some(form) => samples.median(&preparation(form), SECONDS),
        };
        let seeds = if system.has_seed() { Seed::value_variants() } else { &[Seed::Cold] };
        for work in [Work::Image, Work::NextRelease, Work::NewNode] {
            for &seed in seeds {
                // A preheat is not timed.
                let before =
                    prepared.filter(|_| (work, seed) == (Work::Image, Seed::Cold)).unwrap_or(f64::NAN);
                let row = system.row(work, seed);
                for (seconds, warm) in samples.values(&row, SECONDS).zip(&warm).collect::<Vec<_>>() {
                    samples.add(&row, &[(ADDED, seconds - warm), (FROM_PUSH, before + seconds)]);
                }
            }
        }
    }
    for contest @ Contest { title, own: (system, work), column, .. } in &CONTESTS {
        let Some(rival) = contest.rival(samples) else { continue };
        for ratio in samples.ratios(&system.row(*work, Seed::Cold), &rival.row, column) {
            samples.add(*title, &[(RATIO, ratio)]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second round runs on a machine that is half as fast.
    fn samples() -> Samples {
        let mut samples = Samples::new();
        samples.add(preparation(Form::Nydus), &[(SECONDS, 10.0)]);
        for slowness in [1.0, 2.0] {
            for (system, work, seconds) in [
                (System::Warm, Work::Image, 1.0),
                (System::Containerd, Work::Image, 8.0),
                (System::NydusListed, Work::Image, 3.0),
                (System::NydusAlone, Work::Image, 5.0),
                (System::Nydus, Work::Image, 9.0),
                (System::Nydus, Work::NewNode, 4.0),
                (System::D7y, Work::Image, 6.0),
                (System::D7y, Work::NewNode, 1.5),
                (System::D7yIndexed, Work::Image, 4.0),
                (System::D7yTraced, Work::Image, 2.0),
            ] {
                samples.add(system.row(work, Seed::Cold), &[(SECONDS, seconds * slowness)]);
            }
        }
        add(&mut samples);
        samples
    }

    #[test]
    fn a_wait_is_counted_from_the_warm_start_of_its_own_round() {
        let (samples, row) = (samples(), System::NydusListed.row(Work::Image, Seed::Cold));
        assert_eq!(samples.values(&row, ADDED).collect::<Vec<_>>(), [2.0, 4.0]);
        assert_eq!(samples.values(&row, FROM_PUSH).collect::<Vec<_>>(), [13.0, 16.0]);
        assert_eq!(samples.median(&System::D7y.row(Work::Image, Seed::Cold), FROM_PUSH), Some(9.0));
        assert_eq!(samples.median(&System::D7y.row(Work::NewNode, Seed::Cold), FROM_PUSH), None);
    }

    #[test]
    fn a_rival_has_a_recorded_start_only_if_d7y_has_one() {
        let samples = samples();
        let results = CONTESTS.map(|it| Some((it.rival(&samples)?.system, samples.median(it.title, RATIO)?)));
        let (listed, alone) = (System::NydusListed, System::NydusAlone);
        assert_eq!(
            results,
            [
                Some((listed, 0.25)),
                Some((listed, 0.5)),
                Some((alone, 0.75)),
                Some((System::Containerd, 0.75)),
                None
            ]
        );
    }
}
