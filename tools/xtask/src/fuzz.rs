//! `cargo xtask fuzz`: every parser of foreign bytes against libFuzzer, built by the ordinary compiler.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail};

use crate::{packages, run};

/// As `tests/fuzz` names them.
pub const TARGETS: [&str; 31] = [
    "tar",
    "inflate",
    "bootstrap",
    "index",
    "rebuild",
    "chunk",
    "rafs",
    "nydus-v3",
    "ztoc",
    "toc",
    "erofs",
    "layer-file",
    "recipe",
    "transfer",
    "gossip",
    "local",
    "challenge",
    "docker-config",
    "image-document",
    "image-name",
    "reply-head",
    "hosts-toml",
    "fuse",
    "scheduler",
    "manager",
    "trace",
    "mirror",
    "proxy",
    "s3",
    "filter",
    "config",
];
const SECONDS: u32 = 60;
/// Longer inputs find little more and are slower.
const MAX_INPUT_BYTES: u32 = 32 << 10;
/// One input that takes longer is a finding.
const TIMEOUT_SECONDS: u32 = 20;
/// The compiler of our crates.
const COMPILER: &str = "tests/fuzz/rustc";

/// What to fuzz, and for how long.
#[derive(Debug, PartialEq, Eq)]
pub struct Plan {
    /// Per target.
    seconds: u32,
    targets: Vec<&'static str>,
}

impl Plan {
    /// From `[--seconds N] [TARGET...]`.
    ///
    /// # Errors
    /// Another flag, a target that there is not, or no number.
    pub fn parse(args: &[String]) -> Result<Self> {
        let mut plan = Self { seconds: SECONDS, targets: Vec::new() };
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            if arg == "--seconds" {
                let seconds = args.next().context("--seconds needs a number")?;
                plan.seconds = seconds.parse().with_context(|| format!("--seconds {seconds}"))?;
                continue;
            }
            let known = TARGETS.iter().find(|target| *target == arg);
            let Some(target) = known else { bail!("no target {arg:?}; there are {}", TARGETS.join(", ")) };
            plan.targets.push(target);
        }
        if plan.targets.is_empty() {
            plan.targets = TARGETS.to_vec();
        }
        Ok(plan)
    }
}

/// Runs all targets, one per core, also after one has failed.
///
/// # Errors
/// When the machine cannot be prepared, or a target found something.
pub fn run(plan: &Plan) -> Result<ExitCode> {
    let program = prepare()?;
    let found = failures(&plan.targets, std::thread::available_parallelism()?.get(), |target| {
        run::step(&format!("fuzz {target}, {} s", plan.seconds), || fuzz(&program, target, plan.seconds))
    });
    match found.is_empty() {
        true => Ok(ExitCode::SUCCESS),
        false => bail!("{} failed; the inputs are in {}", found.join(", "), places("found").display()),
    }
}

/// Builds the program that has all targets, and returns its path.
///
/// # Errors
/// An installation or the build fails.
pub fn prepare() -> Result<PathBuf> {
    packages::ensure(packages::BUILD)?;
    run::step("build the fuzz targets", build)
}

/// Calls `work` for each target, `jobs` at a time, and returns the targets for which it failed.
fn failures<'a>(targets: &[&'a str], jobs: usize, work: impl Fn(&str) -> Result<()> + Sync) -> Vec<&'a str> {
    let mut failed = Vec::new();
    // All targets run for the same time, so batches leave no core idle.
    for batch in targets.chunks(jobs) {
        std::thread::scope(|scope| {
            let running = Vec::from_iter(batch.iter().map(|target| scope.spawn(|| work(target))));
            for (target, thread) in batch.iter().zip(running) {
                if !matches!(thread.join(), Ok(Ok(()))) {
                    failed.push(*target);
                }
            }
        });
    }
    failed
}

/// One program with all targets. Others' crates are those that the tests were built with: nothing but ours is compiled anew.
fn build() -> Result<PathBuf> {
    let mut build = run::cargo();
    build.args([
        "test",
        "--locked",
        "--workspace",
        "--test",
        "fuzz",
        "--features",
        "d7y-fuzz/libfuzzer",
        "--no-run",
    ]);
    build.env("RUSTC_WORKSPACE_WRAPPER", run::workspace().join(COMPILER)).env("CARGO_INCREMENTAL", "0");
    let mut program = None;
    run::to_end_with_lines(&mut build, |line| program = executable(line).or(program.take()))?;
    program.context("cargo does not say where the program is")
}

/// From cargo's `Executable main.rs (target/debug/build/d7y-fuzz/0123/out/fuzz-0123)`.
fn executable(line: &str) -> Option<PathBuf> {
    let (_, path) = line.trim_start().strip_prefix("Executable ")?.rsplit_once('(')?;
    Some(run::workspace().join(path.trim_end().strip_suffix(')')?))
}

/// Shows what the fuzzer says when it found something, otherwise how much it tried.
fn fuzz(program: &Path, target: &str, seconds: u32) -> Result<()> {
    let output = command(program, target, seconds)?.output().context("cannot start the fuzz target")?;
    let said = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        eprintln!("{said}");
        bail!("the fuzz target {target} ended with {}", output.status);
    }
    let tried = said.lines().find_map(|line| line.strip_prefix("stat::number_of_executed_units:"));
    eprintln!("{target}: {} inputs", tried.unwrap_or("unknown").trim());
    Ok(())
}

fn command(program: &Path, target: &str, seconds: u32) -> Result<Command> {
    let (corpus, found) = (places("corpus").join(target), places("found"));
    for directory in [&corpus, &found] {
        std::fs::create_dir_all(directory).with_context(|| format!("cannot make {}", directory.display()))?;
    }
    let mut fuzz = Command::new(program);
    fuzz.env("D7Y_FUZZ_TARGET", target).args([
        format!("-max_total_time={seconds}"),
        format!("-max_len={MAX_INPUT_BYTES}"),
        format!("-timeout={TIMEOUT_SECONDS}"),
        format!("-artifact_prefix={}/{target}-", found.display()),
        "-print_final_stats=1".to_owned(),
        "-verbosity=0".to_owned(),
    ]);
    fuzz.arg(corpus);
    Ok(fuzz)
}

fn places(name: &str) -> PathBuf {
    run::target_dir().join("fuzz").join(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_are_read_from_the_command_line() {
        let plan = |args: &[&str]| Plan::parse(&args.iter().map(|arg| (*arg).to_owned()).collect::<Vec<_>>());
        let all = |seconds| Plan { seconds, targets: TARGETS.to_vec() };
        assert_eq!(plan(&[]).unwrap(), all(SECONDS));
        assert_eq!(plan(&["--seconds", "5"]).unwrap(), all(5));
        let two = Plan { seconds: 7, targets: vec!["tar", "local"] };
        assert_eq!(plan(&["tar", "--seconds", "7", "local"]).unwrap(), two);
        for wrong in [&["--seconds"][..], &["--seconds", "x"], &["ta"], &["--fast"]] {
            assert!(plan(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn failures_of_all_batches_are_reported() {
        for jobs in [1, 2, 8] {
            let work = |target: &str| Ok(target.parse::<u8>().map(drop)?);
            assert_eq!(failures(&["a", "1", "2", "b", "c"], jobs, work), ["a", "b", "c"], "{jobs}");
        }
    }

    #[test]
    fn the_targets_are_those_of_the_fuzzed_crate() {
        let table = std::fs::read_to_string(run::workspace().join("tests/fuzz/src/targets.rs")).unwrap();
        let names: Vec<_> =
            table.split("Target { name: \"").skip(1).filter_map(|row| row.split('"').next()).collect();
        assert_eq!(names, TARGETS);
    }

    #[test]
    fn the_program_is_where_cargo_says() {
        let line = "  Executable main.rs (target/debug/build/d7y-fuzz/0123/out/fuzz-0123)";
        assert_eq!(
            executable(line),
            Some(run::workspace().join("target/debug/build/d7y-fuzz/0123/out/fuzz-0123"))
        );
        assert_eq!(executable("   Compiling d7y-fuzz v0.1.0 (/tests/fuzz)"), None);
    }
}
