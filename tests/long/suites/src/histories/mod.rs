//! `cargo xtask histories`: applies the same random steps to a d7y node and to an overlayfs node, and compares them.
//!
//! `search` generates a history of `Step`s from a seed. The `Model` says which steps are possible and what d7y has promised
//! for each. `play` runs the history on a new `Site`, with an `Operator` for each node and the images of the `Stock`.
//!
//! Histories are operations on images, and faults. They have one d7y node, gzip images for one platform, and no manager,
//! kubelet or Docker. They check that:
//!
//! - An operation that succeeds gives the same images and files on both.
//! - After a fault, an operation on an incomplete image may fail, but must name the cause, and succeed once the faults have
//!   ended.
//! - A complete image works without the registry and the seed, except for an export from `k8s.io`.
//! - Nothing is left when all containers and images are removed.
//!
//! A difference prints its seed and steps for `--replay`; a race may need several runs.

mod model;
mod operator;
mod play;
mod search;
mod site;
mod step;
mod stock;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use d7y_rig::lab::{Lab, random_bytes};
use d7y_rig::node::Containerd;
use d7y_rig::places::Places;
use play::{Difference, Setting, play};
use step::Step;

/// Compare a d7y node with an overlayfs node over random histories of operations and faults
#[derive(clap::Parser, Debug)]
pub struct Options {
    /// Seed of the first history; each further history takes the next number [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Time for which new histories are started; with 0, one history is played
    #[arg(long, default_value_t = 0)]
    minutes: u64,
    /// Number of random steps in a history, before its final checks
    #[arg(long, default_value_t = 40)]
    steps: usize,
    /// Play these steps instead, as a failure has printed them
    #[arg(long, value_name = "STEPS", conflicts_with_all = ["seed", "minutes", "steps"])]
    replay: Option<String>,
    /// The snapshotter's driver [default: each in turn]
    #[arg(long, value_parser = DRIVERS)]
    driver: Option<String>,
    /// containerd's major version [default: each in turn]
    #[arg(long, value_name = "VERSION", value_parser = CONTAINERDS)]
    containerd: Option<String>,
    /// Whether the images have published indexes [default: each in turn]
    #[arg(long, value_parser = INDEXES)]
    index: Option<String>,
    /// Directory with the programs to test [default: those of this tree]
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Limit for one command, and for the downloads after the faults have ended
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    deadline: u64,
    /// Time for which a history with a difference is shortened
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    shrink: u64,
    /// Print the history's steps without playing them
    #[arg(long, conflicts_with_all = ["minutes", "replay"])]
    dry_run: bool,
}

impl Options {
    /// Reads options that are separated by spaces, for tests.
    ///
    /// # Errors
    /// An option is invalid.
    pub fn of(words: &str) -> Result<Self> {
        Ok(clap::Parser::try_parse_from(["histories"].into_iter().chain(words.split(' ')))?)
    }
}

const DRIVERS: [&str; 2] = ["erofs", "fuse"];
const INDEXES: [&str; 2] = ["published", "none"];
const CONTAINERDS: [&str; 2] = ["1", "2"];

/// Plays histories, and prints each difference with the commands that repeat it.
///
/// # Errors
/// A history showed a difference, or a cluster did not start.
pub fn run(mut places: Places, options: &Options) -> Result<()> {
    if let Some(dir) = &options.programs {
        places.binaries = dir.canonicalize().with_context(|| format!("failed to open {}", dir.display()))?;
    }
    let first = options.seed.map_or_else(|| random_bytes().map(|it| u32::from_le_bytes(it).into()), Ok)?;
    if options.dry_run {
        println!("{}", step::text(&search::generate(first, options.steps)));
        return Ok(());
    }
    let (end, mut played, mut failed) = (Instant::now() + Duration::from_secs(60 * options.minutes), 0, 0);
    while played == 0 || Instant::now() < end {
        failed += u64::from(!check(&places, options, first.wrapping_add(played))?);
        played += 1;
    }
    ensure!(failed == 0, "{failed} of {played} histories showed a difference");
    println!("No difference in {played} histories.");
    Ok(())
}

/// Returns true if the history of this seed shows no difference.
fn check(places: &Places, options: &Options, seed: u64) -> Result<bool> {
    let choose = |all: [&'static str; 2], chosen: &Option<String>, turn: u64| {
        all.into_iter().find(|one| Some(*one) == chosen.as_deref()).unwrap_or(all[(turn % 2) as usize])
    };
    let (driver, version) =
        (choose(DRIVERS, &options.driver, seed), choose(CONTAINERDS, &options.containerd, seed / 2));
    let index = choose(INDEXES, &options.index, seed / 4);
    let containerd = match version {
        "1" => Containerd::Packaged,
        _ => places.containerd_2().context("containerd 2.x is missing; run cargo xtask setup")?,
    };
    let programs = options.programs.as_ref().map(|dir| format!(" --programs {}", dir.display()));
    let command = format!(
        "cargo xtask histories --driver {driver} --containerd {version} --index {index}{}",
        programs.unwrap_or_default()
    );
    let (mut history, repeat) = match &options.replay {
        Some(text) => (step::parse(text)?, format!("{command} --replay '{text}'")),
        None => (
            search::generate(seed, options.steps),
            format!("{command} --seed {seed} --steps {}", options.steps),
        ),
    };
    ensure!(
        search::possible(&history) == history,
        "the history has a step that is impossible where it stands"
    );
    println!("{repeat}");
    let deadline = Duration::from_secs(options.deadline);
    let setting = Setting {
        containerd,
        driver,
        has_indexes: index == INDEXES[0],
        deadline,
        prints_steps: options.minutes == 0,
    };
    let Some(found) = play_in_new_lab(places, &setting, &history)? else { return Ok(true) };
    history.truncate(found.at + 1);
    println!("DIFFERENCE at step {}, {}: {}", found.at + 1, history[found.at], found.details);

    let (quiet, end) =
        (Setting { prints_steps: false, ..setting }, Instant::now() + Duration::from_secs(options.shrink));
    let mut details = None;
    let shortened = search::shrink(history, |fewer| {
        let again = (Instant::now() < end).then(|| play_in_new_lab(places, &quiet, fewer).ok()?).flatten();
        let same = again.filter(|again| again.kind == found.kind && again.at + 1 == fewer.len());
        same.map(|same| details = Some(same.details)).is_some()
    });
    details.inspect(|details| println!("Shortened to {} steps: {details}", shortened.len()));
    println!("Repeat all steps:      {repeat}");
    println!("Repeat the short form: {command} --replay '{}'", step::text(&shortened));
    Ok(false)
}

fn play_in_new_lab(places: &Places, setting: &Setting, history: &[Step]) -> Result<Option<Difference>> {
    let lab = Lab::open(places.clone())?;
    let found = play(&lab, setting, history);
    // A step that fails because Ctrl-C has ended the lab is no difference.
    d7y_rig::interrupt::wait_if_interrupted();
    let mut found = lab.keep_logs(found)?;
    if let Some(found) = &mut found {
        found.details += &format!("\nThe logs are in {}", lab.save_logs().display());
    }
    Ok(found)
}
