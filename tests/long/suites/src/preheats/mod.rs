//! `cargo xtask preheats`: checks the exit code of `d7y preheat` against the peers' stores, over random histories with real daemons.
//!
//! `step` generates the [`Step`]s from a seed. `play` runs them on a new `Site`, and checks each result. They use only
//! commands that users have, so `D7Y_BIN_DIR` can name the programs of a release.
//!
//! The suite plays random preheats, pulls, removals and faults on a manager, a scheduler, a seed and three nodes with small
//! caches. A finding prints its steps and its seed. It checks that:
//!
//! - After exit 0, `d7y task ls` on the required peers lists every layer, and their daemons run.
//! - That content stays until it is removed, or containerd's images or other downloads need the space.
//! - A request that fits succeeds, unless a daemon stays dead or the manager loses its database.
//! - Two preheated images finally run without the seed, while the registry refuses all layers.

mod play;
mod site;
mod step;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use d7y_rig::lab::{Lab, random_bytes};
pub use play::play;
pub use step::{App, Fate, Fault, Process, Request, Step, Target};

/// Check that nodes have the content whenever `d7y preheat` exits 0, over random histories of requests and faults
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Seed of the first history; each further history takes the next number [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Time for which new histories are started; with 0, one history is played
    #[arg(long, default_value_t = 0)]
    minutes: u64,
    /// Number of random steps in a history, before its final rollout
    #[arg(long, default_value_t = 12)]
    steps: usize,
    /// Print the history's steps without playing them
    #[arg(long, conflicts_with = "minutes")]
    dry_run: bool,
}

/// Plays histories, and prints each finding after its steps, with the command that repeats it.
///
/// # Errors
/// A history had a finding.
pub fn run(options: &Options) -> Result<()> {
    let first = options.seed.map_or_else(|| random_bytes().map(|it| u32::from_le_bytes(it).into()), Ok)?;
    if options.dry_run {
        print!(
            "{}",
            String::from_iter(step::generate(first, options.steps).iter().map(|it| format!("{it:?}\n")))
        );
        return Ok(());
    }
    let programs = std::env::var("D7Y_BIN_DIR").map(|dir| format!("D7Y_BIN_DIR={dir} ")).unwrap_or_default();
    let (end, mut played, mut failed) = (Instant::now() + Duration::from_secs(60 * options.minutes), 0, 0);
    while played == 0 || Instant::now() < end {
        let seed = first.wrapping_add(played);
        println!("==> seed {seed}");
        let result = Lab::run(|lab| play(lab, &step::generate(seed, options.steps)));
        // A step that fails because Ctrl-C has ended the lab is no finding.
        d7y_rig::interrupt::wait_if_interrupted();
        if let Err(finding) = result {
            println!("FINDING with seed {seed}: {finding:#}");
            println!("Repeat it: {programs}cargo xtask preheats --seed {seed} --steps {}", options.steps);
            failed += 1;
        }
        played += 1;
    }
    ensure!(failed == 0, "{failed} of {played} histories had a finding");
    println!("No finding in {played} histories.");
    Ok(())
}
