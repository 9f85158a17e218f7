//! Runs the tests of all test executables from one queue, each in a process of its own.
//!
//! `cargo test` runs one executable after another, so the machine idles while the last tests of each are waiting.

use std::collections::HashSet;
use std::io::{Read, Seek};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use d7y_skip::{Extent, Skipped};

use super::plan::{Plan, Privileges};
use super::slots::Slots;
use crate::compile::Unit;
use crate::run;

/// The suite that starts Kubernetes clusters. Its one long test must start before the unit tests, or the run ends by waiting for it.
/// It starts after the other slow suites, because its nodes take a large share of the processors.
pub const CLUSTER_SUITE: &str = "kubernetes";
/// A test that runs longer is killed and fails, so that a hang is reported by name.
const TEST_TIMEOUT: &str = "15m";
/// Tests that need root have this word in their path.
const PRIVILEGED: &str = "privileged";
/// By default this allows one Kubernetes cluster per core. More starve their nodes, whose containerd and kubelet have timeouts of seconds.
const JOBS_PER_CLUSTER: usize = 2;
/// At full size this test needs minutes of CPU time, and it reaches its scripts' timeout if other tests share two cores with it.
const RUNS_ALONE: &str = "endpoints::hub_limits::many_nodes_with_one_token_stay_within_the_resolve_limit";

/// Workers that run tests in the order in which they were added.
pub struct Pool {
    plan: Plan,
    queue: Sender<Result<Test, Finished>>,
    added: Mutex<HashSet<PathBuf>>,
    workers: Vec<JoinHandle<Vec<Finished>>>,
}

/// The result of one test.
#[derive(Debug)]
pub struct Finished {
    /// The executable and the test's path, such as `swarm reuse::a_test`.
    pub name: String,
    /// The cause of a failure, with the test's output.
    pub failure: Option<String>,
    pub skips: Vec<Skipped>,
    pub took: Duration,
}

#[derive(Debug, Clone)]
struct Executable {
    name: String,
    path: PathBuf,
    /// The package's directory, in which cargo would run the executable.
    directory: PathBuf,
}

struct Test {
    executable: Executable,
    path: String,
}

/// What the running tests share.
struct Machine {
    clusters: Slots,
    /// A test that runs alone holds the write lock, and every other test a read lock.
    cores: RwLock<()>,
}

impl Machine {
    /// Waits until `test` may start, and returns what it holds while it runs.
    fn reserve(&self, test: &Test, plan: &Plan) -> impl Sized {
        let is_cluster = test.executable.name == CLUSTER_SUITE && test.path.contains(PRIVILEGED);
        let is_alone = plan.is_full_size() && test.path == RUNS_ALONE;
        let slot = is_cluster.then(|| self.clusters.take());
        (slot, is_alone.then(|| self.cores.write()), (!is_alone).then(|| self.cores.read()))
    }
}

impl Pool {
    pub fn start(plan: &Plan) -> Self {
        let (queue, tests) = channel();
        let tests = Arc::new(Mutex::new(tests));
        let clusters = Slots::new(plan.jobs().div_ceil(JOBS_PER_CLUSTER));
        let machine = Arc::new(Machine { clusters, cores: RwLock::default() });
        let worker = |_| {
            let (tests, machine, plan) = (tests.clone(), machine.clone(), plan.clone());
            std::thread::spawn(move || work(&tests, &machine, &plan))
        };
        Self {
            plan: plan.clone(),
            queue,
            added: Mutex::default(),
            workers: (0..plan.jobs()).map(worker).collect(),
        }
    }

    /// Queues the selected tests of `unit`, if it is a test executable that was not added before.
    pub fn add(&self, unit: &Unit) {
        let (Some(path), Some(directory)) = (unit.test_executable(), unit.directory()) else { return };
        if !self.added.lock().unwrap_or_else(PoisonError::into_inner).insert(path.clone()) {
            return;
        }
        let executable =
            Executable { name: unit.target().replace('-', "_"), path, directory: directory.to_owned() };
        // Sending fails only after every worker has panicked, which `finish` reports.
        match executable.list() {
            Ok(tests) => {
                self.plan
                    .select(tests, Test::name)
                    .into_iter()
                    .for_each(|test| drop(self.queue.send(Ok(test))));
            }
            Err(error) => {
                drop(self.queue.send(Err(Finished::new(executable.name, Err(error), Duration::ZERO))))
            }
        }
    }

    /// Waits for all tests.
    pub fn finish(self) -> Vec<Finished> {
        drop(self.queue);
        let joined = self.workers.into_iter().map(JoinHandle::join);
        joined.flat_map(|results| results.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    }
}

fn work(queue: &Mutex<Receiver<Result<Test, Finished>>>, machine: &Machine, plan: &Plan) -> Vec<Finished> {
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).recv().ok();
    let finish = |test: Test| {
        let _reserved = machine.reserve(&test, plan);
        let began = Instant::now();
        let result = test.run(plan);
        Finished::new(test.name(), result, began.elapsed())
    };
    let results = std::iter::from_fn(next).map(|test| test.map_or_else(|unlisted| unlisted, finish));
    results.inspect(Finished::print).collect()
}

impl Finished {
    pub fn new(name: String, result: Result<Vec<Skipped>>, took: Duration) -> Self {
        match result {
            Ok(skips) => Self { name, failure: None, skips, took },
            Err(error) => Self { name, failure: Some(format!("{error:#}")), skips: Vec::new(), took },
        }
    }

    pub fn was_skipped(&self) -> bool {
        self.skips.iter().any(|skip| skip.extent == Extent::Whole)
    }

    fn print(&self) {
        let (name, seconds) = (&self.name, self.took.as_secs_f64());
        match &self.failure {
            Some(failure) => println!("FAIL {seconds:6.1} s  {name}\n{failure}"),
            None if self.was_skipped() => println!("skip {seconds:6.1} s  {name}"),
            None => println!("ok   {seconds:6.1} s  {name}"),
        }
    }
}

impl Executable {
    fn list(&self) -> Result<Vec<Test>> {
        let mut list = Command::new(&self.path);
        let listed = list.args(["--list", "--format=terse"]).output().context("failed to list its tests")?;
        ensure!(listed.status.success(), "failed to list its tests: {}", listed.status);
        let paths = String::from_utf8_lossy(&listed.stdout);
        let paths = paths.lines().filter_map(|line| line.strip_suffix(": test"));
        Ok(paths.map(|path| Test { executable: self.clone(), path: path.to_owned() }).collect())
    }
}

impl Test {
    fn name(&self) -> String {
        format!("{} {}", self.executable.name, self.path)
    }

    /// Returns the parts that were skipped.
    fn run(&self, plan: &Plan) -> Result<Vec<Skipped>> {
        if plan.privileges() == Privileges::None && self.name().contains(PRIVILEGED) {
            return Ok(vec![Skipped { extent: Extent::Whole, test: self.name(), want: "root".to_owned() }]);
        }
        let skips = tempfile::NamedTempFile::new()?;
        // A file and not a pipe, which a process that outlives the test would keep open.
        let mut output = tempfile::tempfile()?;
        let mut command = self.command(plan);
        command.env(d7y_skip::FILE, skips.path()).stdout(output.try_clone()?).stderr(output.try_clone()?);
        let status = command.status().context("failed to start the test")?;
        let mut bytes = Vec::new();
        output.rewind().and_then(|()| output.read_to_end(&mut bytes))?;
        let text = String::from_utf8_lossy(&bytes);
        ensure!(status.code() != Some(124), "{text}\nthe test was killed after {TEST_TIMEOUT}");
        // An ignored test, and a process that exits in the middle of a test, can also end with code 0.
        ensure!(
            status.success() && text.contains("test result: ok. 1 passed"),
            "{text}\nthe test did not pass ({status})"
        );
        Ok(d7y_skip::read(skips.path())?.into_iter().collect())
    }

    fn command(&self, plan: &Plan) -> Command {
        let mut command = Command::new("timeout");
        command.args(["--foreground", "--kill-after=30s", TEST_TIMEOUT]).arg(&self.executable.path);
        command.args(["--exact", &self.path]).current_dir(&self.executable.directory).stdin(Stdio::null());
        command.env("D7Y_TARGET_DIR", run::target_dir()).env("D7Y_PROGRAMS_ARE_BUILT", "1");
        // With one thread, the harness would run the test on the main thread, which does not have the test's name.
        command.env("RUST_TEST_THREADS", "2");
        if plan.privileges() == Privileges::None {
            command.env("D7Y_TEST_UNPRIVILEGED", "1");
        }
        if plan.is_full_size() {
            command.env(d7y_skip::FULL_SIZE, "1");
        }
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = r#"
        #[test] fn passes() {}
        #[test] fn fails() { panic!("the reason") }
        #[test] #[ignore] fn is_ignored() {}
        #[test] fn exits_early() { std::process::exit(0) }
        #[test] fn crashes() { std::process::abort() }
        #[test] fn privileged_fails() { panic!() }
        #[test] fn skips() { std::fs::write(std::env::var("D7Y_SKIPPED").unwrap(), "whole\tsample skips\tGo\n").unwrap() }
    "#;

    #[test]
    fn only_the_largest_test_at_full_size_keeps_others_from_starting() {
        let machine = Machine { clusters: Slots::new(1), cores: RwLock::default() };
        let executable = Executable { name: "swarm".into(), path: PathBuf::new(), directory: PathBuf::new() };
        for (path, options, is_alone) in
            [(RUNS_ALONE, "--full", true), (RUNS_ALONE, "--unprivileged", false), ("other", "--full", false)]
        {
            let test = Test { executable: executable.clone(), path: path.into() };
            let plan = Plan::of(options).unwrap();
            let _reserved = machine.reserve(&test, &plan);
            assert_eq!(machine.cores.try_read().is_err(), is_alone, "{path} {options}");
            assert!(machine.cores.try_write().is_err(), "{path} {options}");
        }
    }

    #[test]
    fn pool_passes_only_tests_that_ran_to_their_end() {
        let package = tempfile::tempdir().unwrap();
        let manifest =
            "[package]\nname = \"sample\"\nedition = \"2024\"\n[lib]\npath = \"lib.rs\"\n[workspace]\n";
        std::fs::write(package.path().join("Cargo.toml"), manifest).unwrap();
        std::fs::write(package.path().join("lib.rs"), SAMPLE).unwrap();
        let mut cargo = run::cargo();
        cargo.args(["build", "--tests", "--quiet", "--offline", "--target-dir=target"]).current_dir(&package);
        let units = crate::compile::run(cargo, |_| ()).unwrap();
        let pool = Pool::start(&Plan::of("--unprivileged").unwrap());
        units.iter().chain(&units).for_each(|unit| pool.add(unit));
        let results = pool.finish();
        let named = |wanted: fn(&Finished) -> bool| {
            let mut names =
                Vec::from_iter(results.iter().filter(|test| wanted(test)).map(|test| &test.name[7..]));
            names.sort_unstable();
            names
        };
        assert_eq!(results.len(), 7);
        assert_eq!(named(|test| test.failure.is_some()), ["crashes", "exits_early", "fails", "is_ignored"]);
        assert_eq!(named(Finished::was_skipped), ["privileged_fails", "skips"]);
        assert!(results.iter().flat_map(|test| &test.failure).any(|output| output.contains("the reason")));
    }
}
