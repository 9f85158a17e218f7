//! Seeded histories of one pod's volume, with models of the kubelet, the mount and the origin. A tick is one second.
//!
//! `D7Y_VOLUME_HISTORY_SECONDS` makes a long run with random seeds, and `D7Y_VOLUME_HISTORY_SEED` repeats one history.

mod rules;
mod world;

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::rules::{Released, Rules};
use self::world::{Fault, Finding, World};
use super::Converger;

const SEEDS: u64 = 300;
const FAULTY_TICKS: u64 = 1500;
/// Enough for the longest backoffs of a container and of a mount, the wait for probes, and the download.
const QUIET_TICKS: u64 = 1500;

fn run<R: Rules>(seed: u64, faults: &[Fault]) -> Result<(), (Finding, String)> {
    let mut random = StdRng::seed_from_u64(seed);
    let (mut world, mean_gap) = (World::<R>::new(&mut random), random.random_range(10..300));
    let outcome = (0..FAULTY_TICKS + QUIET_TICKS).try_for_each(|tick| {
        if tick < FAULTY_TICKS && random.random_range(0..mean_gap) == 0 {
            world.inject(faults[random.random_range(0..faults.len())], random.random_range(1..400));
        }
        world.tick(&mut random)
    });
    outcome.and_then(|()| world.verify()).map_err(|finding| (finding, world.log.join("\n")))
}

fn check(seed: u64) {
    if let Err((finding, log)) = run::<Converger>(seed, &Fault::ALL) {
        panic!("{log}\n{finding:?}; repeat it with D7Y_VOLUME_HISTORY_SEED={seed}");
    }
}

#[test]
fn volumes_converge() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    match (number("D7Y_VOLUME_HISTORY_SEED"), number("D7Y_VOLUME_HISTORY_SECONDS")) {
        (Some(seed), _) => check(seed),
        (None, None) => (0..SEEDS).for_each(check),
        (None, Some(seconds)) => {
            let end = Instant::now() + Duration::from_secs(seconds);
            let seeds = std::iter::repeat_with(rand::random).take_while(|_| Instant::now() < end);
            println!("{} histories without a finding", seeds.inspect(|seed| check(*seed)).count());
        }
    }
}

#[test]
fn histories_find_the_faults_of_the_released_rules() {
    for (faults, expected) in [
        (&[Fault::Reboot, Fault::Outage, Fault::Delete][..], Finding::PodStays),
        (&[Fault::Rotate], Finding::NeverLoads),
        (&[Fault::KillMount], Finding::NeverLoads),
        (&[Fault::Change, Fault::Reboot], Finding::OtherVersion),
    ] {
        let finds = |seed| run::<Released>(seed, faults).is_err_and(|(finding, _)| finding == expected);
        assert!((0..SEEDS).any(finds), "{faults:?}");
    }
    assert!((0..20).all(|seed| run::<Released>(seed, &[Fault::KillDriver]).is_ok()));
}
