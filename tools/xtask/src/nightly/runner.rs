//! Chooses the nightly parts that are due, and runs them one after another.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::build::Build;
use super::parts::{LONGEST, Part};
use super::results::{Outcome, Results};
use crate::run;

/// Follows the commit of a result if the checkout differed from that commit at the part's start or end.
const DIRTY: &str = "-dirty";

pub struct Runner<'a> {
    /// Is started with each part's arguments.
    program: PathBuf,
    checkout: PathBuf,
    build: &'a dyn Fn(&Build) -> Result<()>,
}

impl<'a> Runner<'a> {
    pub fn new(program: PathBuf, checkout: PathBuf, build: &'a dyn Fn(&Build) -> Result<()>) -> Self {
        Self { program, checkout, build }
    }

    /// Returns the parts to run, in order. A part that has passed on this commit is left out, unless `names` has its own name.
    ///
    /// # Errors
    /// git cannot tell the commit.
    pub fn due<'p>(&self, parts: &'p [Part], names: &[&str], results: &Results) -> Result<Vec<&'p Part>> {
        let commit = self.commit()?;
        let is_done = |part: &Part| !commit.ends_with(DIRTY) && results.has_passed_on(part, &commit);
        let mut due =
            Vec::from_iter(parts.iter().filter(|part| names.contains(&part.name()) || !is_done(part)));
        results.oldest_first(&mut due);
        Ok(due)
    }

    /// Runs each part that is expected to end within `limit`, also after one has failed. A build uses up time too, but it
    /// is not known beforehand how much, so the last one can exceed the limit.
    ///
    /// # Errors
    /// No part fits into the limit, or a result cannot be recorded.
    pub fn run(
        &self,
        parts: &[&Part],
        limit: Option<Duration>,
        results: &mut Results,
    ) -> Result<Vec<Outcome>> {
        let (began, mut builds, mut outcomes) = (Instant::now(), BTreeMap::new(), Vec::new());
        for part in parts {
            let spent = if outcomes.is_empty() { Duration::ZERO } else { began.elapsed() };
            if limit.is_some_and(|limit| spent + results.expected(part) > limit) {
                continue;
            }
            let mut commit = self.commit()?;
            let built = *builds.entry(part.build()).or_insert_with(|| self.prepare(part.build()));
            let started = Instant::now();
            let outcome = if built == Outcome::Passed { self.start(part)? } else { built };
            let took = started.elapsed();
            if self.commit()? != commit && !commit.ends_with(DIRTY) {
                commit += DIRTY;
            }
            println!("==> {} {} on {commit} after {} s", part.name(), outcome.name(), took.as_secs());
            if took > LONGEST {
                eprintln!("warning: {} took over {} minutes; split it", part.name(), LONGEST.as_secs() / 60);
            }
            results.add(part, &commit, outcome, took)?;
            outcomes.push(outcome);
        }
        ensure!(
            parts.is_empty() || !outcomes.is_empty(),
            "no part that is due fits into these minutes; see cargo xtask nightly --list"
        );
        Ok(outcomes)
    }

    fn prepare(&self, build: &Build) -> Outcome {
        match run::step(&build.title(), || (self.build)(build)) {
            Ok(()) => Outcome::Passed,
            Err(error) if error.is::<run::Unavailable>() => Outcome::CouldNotRun,
            Err(_) => Outcome::Failed,
        }
    }

    /// The part writes to this process's output, so its findings appear at once.
    fn start(&self, part: &Part) -> Result<Outcome> {
        println!("==> {}: cargo xtask {}", part.name(), part.command());
        let mut command = Command::new(&self.program);
        let status = command.args(part.args()).current_dir(&self.checkout).stdin(Stdio::null()).status();
        Ok(match status.with_context(|| format!("failed to start {}", self.program.display()))?.code() {
            Some(0) => Outcome::Passed,
            Some(code) if code == i32::from(run::COULD_NOT_RUN) => Outcome::CouldNotRun,
            _ => Outcome::Failed,
        })
    }

    fn commit(&self) -> Result<String> {
        let git = |args: &[&str]| -> Result<String> {
            let mut git = Command::new("git");
            // Otherwise `status` refreshes the index, and all programs are linked again.
            let output = git.arg("--no-optional-locks").args(args).current_dir(&self.checkout).output();
            let output = output.context("failed to start git")?;
            ensure!(
                output.status.success(),
                "git {}: {}",
                args[0],
                String::from_utf8_lossy(&output.stderr).trim()
            );
            Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
        };
        let suffix = if git(&["status", "--porcelain"])?.is_empty() { "" } else { DIRTY };
        Ok(git(&["rev-parse", "--short=8", "HEAD"])? + suffix)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use anyhow::{anyhow, bail};

    use super::*;
    use Outcome::{CouldNotRun, Failed, Passed};

    const COMMIT: &str = "git -c user.name=test -c user.email=test@example.com -c commit.gpgsign=false commit -q --allow-empty -m test";

    /// A repository, and a file of results beside it.
    struct Site(tempfile::TempDir);

    impl Site {
        fn new() -> Self {
            let site = Self(tempfile::tempdir().unwrap());
            std::fs::create_dir(site.checkout()).unwrap();
            site.shell(&format!("git init -q && {COMMIT}"));
            site
        }

        fn checkout(&self) -> PathBuf {
            self.0.path().join("checkout")
        }

        fn shell(&self, script: &str) {
            run::to_end(Command::new("sh").args(["-c", script]).current_dir(self.checkout())).unwrap();
        }

        fn results(&self) -> Results {
            Results::open(self.0.path().join("results")).unwrap()
        }

        fn runner<'a>(&self, build: &'a dyn Fn(&Build) -> Result<()>) -> Runner<'a> {
            Runner::new("sh".into(), self.checkout(), build)
        }

        fn run(&self, parts: &[Part], minutes: Option<u64>) -> Result<Vec<Outcome>> {
            let (runner, mut results) = (self.runner(&|_| Ok(())), self.results());
            runner.run(&runner.due(parts, &[], &results)?, minutes.map(Duration::from_mins), &mut results)
        }

        fn due(&self, parts: &[Part], names: &[&str]) -> String {
            let due = self.runner(&|_| Ok(())).due(parts, names, &self.results()).unwrap();
            due.into_iter().map(Part::name).collect()
        }
    }

    fn part(name: &str, minutes: u64, script: &str) -> Part {
        Part::new(name, Build::Fuzz, minutes, "-c").with(script)
    }

    #[test]
    fn run_continues_after_a_failure_and_resumes_on_the_same_commit() {
        let site = Site::new();
        // The last part passes only if the earlier results are already on disk.
        let parts =
            [part("a", 1, "exit 1"), part("b", 1, "exit 75"), part("c", 1, "test $(wc -l <../results) = 2")];
        assert_eq!(site.run(&parts, None).unwrap(), [Failed, CouldNotRun, Passed]);
        assert_eq!(site.due(&parts, &[]), "ab");
        assert_eq!(site.due(&parts, &["c"]), "abc");
        site.run(&parts[..1], None).unwrap();
        site.shell(COMMIT);
        assert_eq!(site.due(&parts, &[]), "bca");
    }

    #[test]
    fn limit_leaves_out_parts_that_do_not_fit() {
        let site = Site::new();
        let parts = [part("a", 20, "true"), part("b", 5, "true"), part("c", 20, "true")];
        assert!(site.run(&parts, Some(4)).is_err());
        assert_eq!(site.run(&parts, Some(10)).unwrap(), [Passed]);
        // The first part uses up some of the 20 minutes.
        assert_eq!(site.run(&parts, Some(20)).unwrap(), [Passed]);
        assert_eq!(site.due(&parts, &[]), "c");
        site.shell(COMMIT);
        assert_eq!(site.run(&parts, Some(4)).unwrap(), [Passed, Passed], "measured times replace estimates");
    }

    #[test]
    fn pass_in_a_changed_checkout_does_not_count_for_the_commit() {
        for (before, during) in [("touch new", "true"), ("true", "touch new"), ("true", COMMIT)] {
            let (site, parts) = (Site::new(), [part("a", 1, during)]);
            site.shell(before);
            assert_eq!(site.run(&parts, None).unwrap(), [Passed]);
            assert!(site.results().table(&parts).contains(DIRTY), "{before}; {during}");
            assert_eq!(site.due(&parts, &[]), "a", "{before}; {during}");
        }
    }

    /// The programs are rebuilt when the index changes, because their version names the commit.
    #[test]
    fn run_does_not_rewrite_the_git_index() {
        let site = Site::new();
        site.shell(&format!("touch file && git add file && {COMMIT} && touch -d 2020-01-01 file"));
        let index = || std::fs::read(site.checkout().join(".git/index")).unwrap();
        let before = index();
        assert_eq!(site.run(&[part("a", 1, "true")], None).unwrap(), [Passed]);
        assert_eq!(index(), before);
    }

    #[test]
    fn build_runs_once_and_its_failure_affects_only_its_parts() {
        let (site, built) = (Site::new(), RefCell::new(Vec::new()));
        let build = |build: &Build| {
            built.borrow_mut().push(build.clone());
            match build {
                Build::Audit => {
                    Err(anyhow!("no route").context(run::Unavailable::new("a tool")).context("setup"))
                }
                Build::Tests => bail!("does not compile"),
                _ => Ok(()),
            }
        };
        let builds = [Build::Audit, Build::Tests, Build::Fuzz, Build::Tests, Build::Fuzz];
        let parts = builds.clone().map(|build| Part::new("a", build, 1, "-c true"));
        let outcomes = site.runner(&build).run(&parts.each_ref(), None, &mut site.results()).unwrap();
        assert_eq!(outcomes, [CouldNotRun, Failed, Passed, Failed, Passed]);
        assert_eq!(built.take(), builds[..3]);
    }
}
