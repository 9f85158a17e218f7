//! `cargo xtask inside`: does the same things in a container on a d7y node and on an overlayfs node, and compares them.
//!
//! Each seed is one round, with its own `image` and its own `Site`. On each node `probe.py` runs in a `Container` and performs
//! steps: system calls and real programs. `steps` chooses them, and the `Ledger` compares the replies.
//!
//! The suite runs random system calls as three users, with restarts and memory reclaim, and pjdfstest, archivers,
//! copiers and an incremental backup. It compares results, attributes and file identity, but not directory sizes, block counts or
//! holes. Of a ctime it compares only whether it is today's.
//!
//! A difference prints its seed and steps for `--replay`; a race may need several runs.
//!
//! `ledger.rs` lists the accepted differences, and `docs/reference/limitations.md` must name each one.

mod container;
mod copiers;
mod docker;
mod image;
mod lazy;
mod ledger;
mod site;
mod steps;
pub mod workloads;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use d7y_rig::dice::Dice;
use d7y_rig::lab::{Lab, random_bytes};
use d7y_rig::places::Places;
use lazy::DRIVERS;
use ledger::Ledger;
use site::Site;
use steps::{Event, Step};

/// Compare the file system inside containers on a d7y node with that on an overlayfs node
#[derive(clap::Parser, Debug)]
pub struct Options {
    /// Seed of the first round; each further round takes the next number [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Time for which new rounds are started; with 0, one round is played
    #[arg(long, default_value_t = 0)]
    minutes: u64,
    /// The snapshotter's driver [default: each in turn]
    #[arg(long, value_parser = DRIVERS)]
    driver: Option<String>,
    /// Number of random steps in each of a round's three sequences
    #[arg(long, default_value_t = 2000)]
    steps: usize,
    /// Play these steps on the seed's image instead, and print their results
    #[arg(long, value_name = "STEPS", requires = "seed", conflicts_with_all = ["minutes", "steps"])]
    replay: Option<String>,
}

impl Options {
    /// One round, for tests.
    pub fn round(driver: &str, seed: u64, steps: usize) -> Self {
        Self { seed: Some(seed), minutes: 0, driver: Some(driver.to_owned()), steps, replay: None }
    }
}

/// The programs that the probe runs. Containers see the machine's `/usr`.
const PROGRAMS: [&str; 9] = ["du", "find", "tar", "cpio", "cp", "rsync", "git", "restic", "pjdfstest"];

/// Plays rounds, and prints the first difference of each kind with the commands that repeat it.
///
/// # Errors
/// There was a difference, or a node failed.
pub fn run(places: &Places, options: &Options) -> Result<()> {
    for program in missing(places) {
        println!("{program} is not installed and is left out.");
    }
    let first = options.seed.map_or_else(|| random_bytes().map(|it| u32::from_le_bytes(it).into()), Ok)?;
    let end = Instant::now() + Duration::from_secs(60 * options.minutes);
    let (mut rounds, mut steps, mut kinds) = (0, 0, BTreeSet::new());
    while rounds == 0 || Instant::now() < end {
        let seed = first.wrapping_add(rounds);
        let driver = options.driver.as_deref().unwrap_or(DRIVERS[(seed % 2) as usize]);
        let command = format!("cargo xtask inside --driver {driver} --seed {seed}");
        println!("{command}");
        let lab = Lab::open(places.clone())?;
        let played = Site::start(&lab, driver, seed).and_then(|site| {
            let (ledger, history) = (Ledger::default(), Vec::new());
            let kinds = &mut kinds;
            Round { site, options, driver, command, ledger, history, kinds, played: 0 }.play(seed)
        });
        d7y_rig::interrupt::wait_if_interrupted();
        steps += lab.keep_logs(played)?;
        rounds += 1;
    }
    let kinds: Vec<_> =
        kinds.into_iter().filter(|(is_accepted, _)| !is_accepted).map(|(_, kind)| kind).collect();
    ensure!(kinds.is_empty(), "{rounds} rounds showed these differences:\n{}", kinds.join("\n"));
    println!("No unlisted difference in {rounds} rounds with {steps} steps.");
    Ok(())
}

/// The programs that a round leaves out because they are not installed.
pub fn missing(places: &Places) -> Vec<&'static str> {
    let is_installed = |program: &str| match program {
        "pjdfstest" => site::pjdfstest(places).is_some(),
        "nerdctl" => places.nerdctl().is_some(),
        "docker" => docker::programs(places).is_some(),
        _ => Path::new("/usr/bin").join(program).exists(),
    };
    PROGRAMS.into_iter().chain(["nerdctl", "docker"]).filter(|program| !is_installed(program)).collect()
}

struct Round<'a> {
    site: Site<'a>,
    options: &'a Options,
    driver: &'a str,
    command: String,
    ledger: Ledger,
    /// The steps that lead from a new site to the current state.
    history: Vec<Step>,
    /// The kinds of difference that have been printed, each after whether it is accepted.
    kinds: &'a mut BTreeSet<(bool, String)>,
    played: usize,
}

impl Round<'_> {
    /// Returns the number of steps.
    fn play(mut self, seed: u64) -> Result<usize> {
        if let Some(text) = &self.options.replay {
            return self.script(text).map(|()| self.played);
        }
        // The image is incomplete in the first sequence, becomes complete during the second, and is complete in the third.
        let mut dice = Dice::new(seed);
        self.sequence(&mut dice, None)?;
        self.programs()?;
        self.sequence(&mut dice, Some(self.options.steps / 2))?;
        self.sequence(&mut dice, None)?;
        self.programs()?;
        self.docker()?;
        Ok(self.played)
    }

    fn sequence(&mut self, dice: &mut Dice, fetch_at: Option<usize>) -> Result<()> {
        // The walk tells the ledger the names, and downloads no content.
        self.script("recreate; 0 walk /data metadata; 0 run incremental; reclaim")?;
        let templates = self.site.templates()?;
        for number in 0..self.options.steps {
            if fetch_at == Some(number) {
                // An export reads all files, so it is the last thing that can meet an incomplete image.
                self.site.ensure_incomplete()?;
                self.docker()?;
                self.script("fetch")?;
            }
            self.step(&steps::choose(dice, &templates, &self.ledger, &self.history))?;
        }
        self.script("0 walk /data; 0 run incremental; 0 run tar; 0 run cp; reclaim; 0 walk /data")
    }

    fn programs(&mut self) -> Result<()> {
        self.script("recreate")?;
        PROGRAMS.iter().try_for_each(|program| self.script_with(program, &format!("0 run {program}")))?;
        self.script_with("nerdctl", "volume; 0 walk /mnt/volume")
    }

    fn docker(&mut self) -> Result<()> {
        self.script_with("docker", "docker; 0 walk /mnt/docker-cp; 0 walk /mnt/docker-export")
    }

    /// Does nothing if the program is missing.
    fn script_with(&mut self, program: &str, text: &str) -> Result<()> {
        if missing(&self.site.lab().places).contains(&program) { Ok(()) } else { self.script(text) }
    }

    fn script(&mut self, text: &str) -> Result<()> {
        text.split(';').try_for_each(|step| self.step(&step.parse()?))
    }

    fn step(&mut self, step: &Step) -> Result<()> {
        self.played += 1;
        self.history.push(step.clone());
        let replies = self.site.perform(step).inspect_err(|_| self.print_history())?;
        if *step == Step::Event(Event::Recreate) {
            self.ledger = Ledger::default();
            self.history.retain(|step| *step == Step::Event(Event::Fetch));
            self.history.truncate(1);
        }
        let (Step::Call(_, words), Some(replies)) = (step, replies) else { return Ok(()) };
        if self.options.replay.is_some() {
            println!("{step}\n  overlayfs: {}\n  d7y:       {}", replies[0].result(), replies[1].result());
        }
        let mut is_new = false;
        for difference in self.ledger.compare(self.driver, words, &replies) {
            if self.kinds.insert((difference.is_accepted, format!("{}: {}", self.driver, difference.kind))) {
                let label = if difference.is_accepted { "Listed limitation" } else { "DIFFERENCE" };
                println!("{label} in {}, at `{step}`: {}", difference.kind, difference.details);
                is_new |= !difference.is_accepted;
            }
        }
        if is_new {
            self.print_history();
        }
        Ok(())
    }

    fn print_history(&self) {
        let steps: Vec<_> = self.history.iter().map(Step::to_string).collect();
        println!("  Repeat: {} --replay '{}'", self.command, steps.join("; "));
    }
}
