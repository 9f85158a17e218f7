//! `cargo xtask test`: every check and every test, one closing line.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Output};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use d7y_skip::{Extent, Skipped};

use crate::{console, deny, packages, run, setup, tidy};

/// Tests that need root have this word in their path (a module or a function name).
const PRIVILEGED: &str = "privileged";
/// Enough to see that seeds and mutations near them are borne; `cargo xtask fuzz` looks further.
const FUZZ_SECONDS: u32 = 1;

const CONSOLE: &str = "the console: build, types, formatting";
const CARGO_DENY: &str = "cargo-deny: bans, licenses, sources";

/// How many tests of a binary run at a time; the harness's own variable.
const THREADS: &str = "RUST_TEST_THREADS";

/// How much of the suite runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    All,
    Unprivileged,
}

impl Scope {
    fn of(unprivileged: bool) -> Self {
        if unprivileged { Self::Unprivileged } else { Self::All }
    }
}

/// What to run, and what to say of it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Plan {
    scope: Scope,
    /// Names each test binary with its time at the end.
    timings: bool,
}

impl Plan {
    /// From `[--unprivileged] [--timings]`.
    ///
    /// # Errors
    /// Another argument.
    pub fn parse(args: &[String]) -> Result<Self> {
        // What a run of CI does not say nobody can look up afterwards.
        let (mut unprivileged, mut timings) = (false, std::env::var_os("CI").is_some());
        for arg in args {
            match arg.as_str() {
                "--unprivileged" => unprivileged = true,
                "--timings" => timings = true,
                other => bail!("cargo xtask test takes --unprivileged and --timings, not {other:?}"),
            }
        }
        Ok(Self { scope: Scope::of(unprivileged), timings })
    }
}

/// Runs all steps, also after one has failed, and prints `N passed, N failed, N skipped` as the last line, what was skipped
/// and why, and where the time went above it.
///
/// # Errors
/// When the machine cannot be prepared: then nothing was tested.
pub fn run(plan: Plan) -> Result<ExitCode> {
    let (scope, began) = (plan.scope, Instant::now());
    prepare(scope)?;
    let skips = Skips::new();
    let mut tally = Tally::default();
    tally.times.push(("set-up".to_owned(), began.elapsed()));
    let installing = std::thread::spawn(move || install_tools(scope));
    tally.check("formatting", || run::to_end(run::cargo().args(["fmt", "--all", "--check"])));
    tally.check("tidy", || tidy::run().map(drop));
    tally.check("build everything, with clippy's lints", || run::to_end(&mut build()));
    match console::has_node() {
        true => tally.check(CONSOLE, console::check),
        false => tally.skip(CONSOLE, console::NEEDS),
    }
    joined(installing);
    // Tests wait more than they work: this takes what they leave of the processor.
    let (fuzzing, denying) = (std::thread::spawn(fuzz_aside), std::thread::spawn(deny::install));
    tally.tests("unit and integration tests", &mut tests(scope, Part::Crates, &skips));
    tally.tests(end_to_end_title(scope), &mut tests(scope, Part::EndToEnd, &skips));
    tally.check("fuzz the parsers, begun before the tests", || show(&joined(fuzzing)?));
    match joined(denying) {
        Ok(()) => tally.check(CARGO_DENY, deny::check),
        Err(error) => tally.skip(CARGO_DENY, &format!("a cargo-deny: {error:#}")),
    }
    match skips.told() {
        Ok(told) => tally.skipped_by_tests(told),
        Err(error) => tally.fail("what was skipped", 1, &format!("{error:#}")),
    }
    tally.tell_times(plan.timings);
    Ok(tally.close())
}

/// In a directory of its own: cargo keeps every other build waiting while one writes to the same directory, and tests have theirs.
fn fuzz_aside() -> Result<Output> {
    let directory = run::target_dir().join("aside");
    if !directory.exists() {
        begin_with_what_is_built(&directory)?;
    }
    // This program, although the build has put another one in its place.
    let mut fuzz = Command::new(format!("/proc/{}/exe", std::process::id()));
    fuzz.args(["fuzz", "--seconds", &FUZZ_SECONDS.to_string()]).env("CARGO_TARGET_DIR", directory);
    run::aside(&fuzz).output().context("cannot start nice")
}

/// Only once: what is built there later and what is built here must not be mixed.
fn begin_with_what_is_built(directory: &Path) -> Result<()> {
    let unfinished = directory.with_extension("new");
    let _ = std::fs::remove_dir_all(&unfinished);
    std::fs::create_dir_all(&unfinished).with_context(|| format!("cannot make {}", unfinished.display()))?;
    let mut links = Command::new("cp");
    links.args(["--archive", "--link"]).arg(run::target_dir().join("debug")).arg(&unfinished);
    run::to_end(&mut links)?;
    // One file under two names is one lock.
    let lock = unfinished.join("debug/.cargo-lock");
    std::fs::remove_file(&lock).with_context(|| format!("cannot remove {}", lock.display()))?;
    std::fs::rename(&unfinished, directory).with_context(|| format!("cannot make {}", directory.display()))
}

fn joined<T>(thread: JoinHandle<T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn show(ended: &Output) -> Result<()> {
    eprint!("{}{}", String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
    if !ended.status.success() {
        bail!("fuzzing ended with {}", ended.status);
    }
    Ok(())
}

fn end_to_end_title(scope: Scope) -> &'static str {
    match scope {
        Scope::All => "end-to-end tests",
        Scope::Unprivileged => "end-to-end tests, those that need root left out (skip: privileged)",
    }
}

fn prepare(scope: Scope) -> Result<()> {
    packages::ensure(&[packages::BUILD, packages::WEB].concat())?;
    if scope == Scope::Unprivileged {
        return Ok(());
    }
    if !run::is_root() {
        bail!(
            "the end-to-end tests make namespaces and mounts and need root; without root: cargo xtask test --unprivileged"
        );
    }
    packages::ensure(&[packages::RIG, packages::AS_ROOT].concat())
}

/// Programs that only tests need. Their downloads leave the processor to the build, and the build's last crates leave a core to them.
fn install_tools(scope: Scope) {
    if scope == Scope::All {
        console::browser();
        setup::nerdctl();
        setup::containerd();
        setup::nydus();
    }
    setup::databases();
    setup::judges();
}

/// Builds every program and test once, by clippy's compiler, which is rustc with the lints: a `cargo clippy` beside the build
/// compiles everything a second time, for five minutes on two cores.
fn build() -> Command {
    let mut build = linted();
    build.args(["build", "--locked", "--workspace", "--all-targets"]);
    build
}

/// A cargo whose builds of our crates are linted. What one such command has built the next one uses.
pub fn linted() -> Command {
    let mut cargo = run::cargo();
    // Where cargo itself is, not the proxy of rustup, which looks for the toolchain anew for each crate.
    let beside = std::env::var_os("CARGO").map(|cargo| PathBuf::from(cargo).with_file_name("clippy-driver"));
    let driver = beside.filter(|driver| driver.exists()).unwrap_or_else(|| "clippy-driver".into());
    // As `cargo clippy -- -D warnings` sets them.
    cargo.env("RUSTC_WORKSPACE_WRAPPER", driver).env("CLIPPY_ARGS", "-D__CLIPPY_HACKERY__warnings");
    // Nobody builds the same clone a second time there.
    if std::env::var_os("CI").is_some() {
        cargo.env("CARGO_INCREMENTAL", "0");
        // A fifth of the time for our own crates. A panic says its place without it.
        cargo.env("CARGO_PROFILE_DEV_DEBUG", "0").env("CARGO_PROFILE_DEV_CODEGEN_UNITS", "4");
    }
    cargo
}

enum Part {
    Crates,
    EndToEnd,
}

fn tests(scope: Scope, part: Part, skips: &Skips) -> Command {
    let mut command = linted();
    command.args(["test", "--locked", "--no-fail-fast"]);
    match part {
        // No documentation has tests in it, and rustdoc would look for them in every crate.
        Part::Crates => command.args(["--workspace", "--exclude", "d7y-tests", "--lib", "--bins", "--tests"]),
        // Named one by one: `-p d7y-tests` has other features than the workspace, and compiles all of it again.
        Part::EndToEnd => {
            command.args(["--workspace", "--test", "swarm", "--test", "obstacles", "--test", "e2e"])
        }
    };
    command.env("D7Y_TARGET_DIR", run::target_dir()).env(d7y_skip::FILE, &skips.0);
    if std::env::var_os(THREADS).is_none() {
        command.env(THREADS, threads().to_string());
    }
    if scope == Scope::Unprivileged {
        command.env("D7Y_TEST_UNPRIVILEGED", "1").args(["--", "--skip", PRIVILEGED]);
    }
    command
}

/// Tests wait for processes, links and deadlines more than they work: two for each core keep it busy.
fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from) * 2
}

/// The file in which tests say that they were skipped: the harness has them as passed.
struct Skips(PathBuf);

impl Skips {
    /// Of this run alone.
    fn new() -> Self {
        let skips = Self(d7y_skip::file_in(&run::target_dir()));
        skips.remove();
        skips
    }

    fn told(&self) -> Result<BTreeSet<Skipped>> {
        d7y_skip::read(&self.0).with_context(|| format!("cannot read {}", self.0.display()))
    }

    fn remove(&self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

impl Drop for Skips {
    fn drop(&mut self) {
        self.remove();
    }
}

/// What passed, failed and was skipped so far: a check counts as one, a test run as its tests.
#[derive(Default)]
struct Tally {
    passed: u64,
    failed: u64,
    skipped: u64,
    failures: Vec<String>,
    skips: Vec<String>,
    /// How long each step took, and each test binary.
    times: Vec<(String, Duration)>,
    binaries: Vec<(String, Duration)>,
}

impl Tally {
    fn check(&mut self, title: &str, work: impl FnOnce() -> Result<()>) {
        let began = Instant::now();
        match run::step(title, work) {
            Ok(()) => self.passed += 1,
            Err(error) => self.fail(title, 1, &format!("{error:#}")),
        }
        self.times.push((title.to_owned(), began.elapsed()));
    }

    fn tests(&mut self, title: &str, command: &mut Command) {
        let (mut counts, mut binaries) = (Counts::default(), Binaries::default());
        let began = Instant::now();
        let ended = run::step(title, || {
            run::to_end_with_lines(command, |line| {
                counts.read(line);
                binaries.read(line);
            })
        });
        self.times.push((title.to_owned(), began.elapsed()));
        self.binaries.extend(binaries.times);
        self.passed += counts.passed;
        if counts.filtered > 0 {
            self.skipped += counts.filtered;
            self.skips.push(format!("SKIPPED for want of root: {} of the {title}", counts.filtered));
        }
        match ended {
            Ok(()) if counts.failed == 0 => {}
            Ok(()) => self.fail(title, counts.failed, "see above"),
            // A suite that did not compile or crashed has no line of its own.
            Err(error) => self.fail(title, counts.failed.max(1), &format!("{error:#}")),
        }
    }

    fn fail(&mut self, title: &str, count: u64, why: &str) {
        self.failed += count;
        self.failures.push(format!("{title}: {why}"));
    }

    fn skip(&mut self, test: &str, want: &str) {
        self.skipped += 1;
        self.skips.push(format!("SKIPPED for want of {want}: {test}"));
    }

    /// Those that were skipped whole count as passed to the harness, those that failed after a part was skipped do not.
    fn skipped_by_tests(&mut self, told: BTreeSet<Skipped>) {
        let whole = told.iter().filter(|skipped| skipped.extent == Extent::Whole);
        let whole: BTreeSet<_> = whole.map(|skipped| &skipped.test).collect();
        let count = whole.len() as u64;
        self.passed = self.passed.saturating_sub(count);
        self.skipped += count;
        self.skips.extend(told.iter().map(ToString::to_string));
    }

    fn tell_times(&self, with_binaries: bool) {
        let all: Duration = self.times.iter().map(|(_, took)| *took).sum();
        let binaries = self.binaries.iter().filter(|_| with_binaries);
        eprintln!("where {:.0} s went:", all.as_secs_f64());
        for (title, took) in self.times.iter().chain(binaries) {
            eprintln!("{:>8.1} s  {title}", took.as_secs_f64());
        }
    }

    fn close(self) -> ExitCode {
        self.skips.iter().for_each(|skip| eprintln!("{skip}"));
        for failure in &self.failures {
            eprintln!("FAILED {failure}");
        }
        println!("{}", self.counts());
        if self.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    fn counts(&self) -> String {
        format!("{} passed, {} failed, {} skipped", self.passed, self.failed, self.skipped)
    }
}

#[derive(Default, Debug, PartialEq, Eq)]
struct Counts {
    passed: u64,
    failed: u64,
    /// Left out by name.
    filtered: u64,
}

impl Counts {
    /// Adds what a closing line of the test harness says; other lines say nothing.
    fn read(&mut self, line: &str) {
        let Some(rest) = line.strip_prefix("test result: ") else { return };
        let rest = rest.split_once(". ").map_or(rest, |(_, counts)| counts);
        for part in rest.split("; ") {
            match part.split_once(' ') {
                Some((n, "passed")) => self.passed += n.parse().unwrap_or(0),
                Some((n, "failed")) => self.failed += n.parse().unwrap_or(0),
                Some((n, "filtered out")) => self.filtered += n.parse().unwrap_or(0),
                _ => {}
            }
        }
    }
}

/// The test binaries of a run, each with the time that its harness says.
#[derive(Default)]
struct Binaries {
    running: String,
    times: Vec<(String, Duration)>,
}

impl Binaries {
    /// Takes a line of cargo (`Running unittests src/lib.rs (target/debug/deps/name-hash)`) or of the harness
    /// (`test result: ok. …; finished in 0.01s`); other lines say nothing.
    fn read(&mut self, line: &str) {
        if let Some(running) = line.trim_start().strip_prefix("Running ") {
            let binary = running.rsplit_once('/').map_or(running, |(_, name)| name);
            self.running = binary.rsplit_once('-').map_or(binary, |(name, _)| name).to_owned();
        } else if line.starts_with("test result: ")
            && let Some(seconds) =
                line.rsplit_once("finished in ").and_then(|(_, took)| took.strip_suffix('s'))
            && let Ok(seconds) = seconds.parse()
        {
            self.times.push((self.running.clone(), Duration::from_secs_f64(seconds)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn harness_lines_are_added_up() {
        let cases = [
            (
                "test result: ok. 12 passed; 0 failed; 1 ignored; 0 measured; 3 filtered out; finished in 0.01s",
                12,
                0,
                3,
            ),
            (
                "test result: FAILED. 3 passed; 2 failed; 0 ignored; 0 measured; 0 filtered out; finished in 1s",
                3,
                2,
                0,
            ),
            ("running 12 tests", 0, 0, 0),
            ("test a::test result: ok", 0, 0, 0),
            ("", 0, 0, 0),
        ];
        let mut total = Counts::default();
        for (line, passed, failed, filtered) in cases {
            let mut one = Counts::default();
            one.read(line);
            assert_eq!(one, Counts { passed, failed, filtered }, "{line}");
            total.read(line);
        }
        assert_eq!(total, Counts { passed: 15, failed: 2, filtered: 3 });
    }

    #[test]
    fn what_was_skipped_has_not_passed() {
        let skipped =
            |extent, test: &str, want: &str| Skipped { extent, test: test.into(), want: want.into() };
        let mut tally = Tally { passed: 10, failed: 1, ..Tally::default() };
        tally.skip("cargo-deny", "cargo-deny");
        tally.skipped_by_tests(BTreeSet::from([
            skipped(Extent::Whole, "e2e a", "Go"),
            skipped(Extent::Whole, "e2e a", "root"),
            skipped(Extent::Whole, "cli b", "systemd"),
            skipped(Extent::Part, "cli c", "containerd 2"),
        ]));
        assert_eq!(tally.counts(), "8 passed, 1 failed, 3 skipped");
        assert_eq!(tally.skips.len(), 5, "{:?}", tally.skips);
        assert!(tally.skips.iter().any(|line| line.ends_with("containerd 2: a part of cli c")));
    }

    #[test]
    fn binaries_are_timed_by_what_cargo_and_the_harness_say() {
        let mut binaries = Binaries::default();
        for line in [
            "     Running unittests src/lib.rs (target/debug/deps/d7y_bench-789249710529d308)",
            "running 2 tests",
            "test result: ok. 2 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 1.50s",
        ] {
            binaries.read(line);
        }
        assert_eq!(binaries.times, [("d7y_bench".to_owned(), Duration::from_millis(1500))]);
    }

    #[test]
    fn a_plan_takes_two_flags() {
        let plan = |args: &[&str]| Plan::parse(&args.iter().map(|arg| (*arg).to_owned()).collect::<Vec<_>>());
        assert!(plan(&[]).is_ok_and(|plan| plan.scope == Scope::All));
        assert!(plan(&["--unprivileged"]).is_ok_and(|plan| plan.scope == Scope::Unprivileged));
        assert!(plan(&["--timings"]).is_ok_and(|plan| plan.timings));
        assert!(plan(&["--fast"]).is_err());
    }
}
