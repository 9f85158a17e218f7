//! Counts the results of checks and tests, and prints the summary.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::plan::Plan;
use super::pool::Finished;
use super::skips;
use crate::run;

/// How many tests `--timings` lists.
const SLOWEST: usize = 40;

/// The results so far. A check counts as one test.
#[derive(Default)]
pub struct Tally {
    strict: bool,
    timings: bool,
    passed: usize,
    skipped: usize,
    failures: Vec<String>,
    skips: Vec<String>,
    steps: Vec<(Duration, String)>,
    tests: Vec<(Duration, String)>,
}

impl Tally {
    pub fn new(plan: &Plan) -> Self {
        Self { strict: plan.is_strict(), timings: plan.shows_timings(), ..Self::default() }
    }

    /// Runs a step that is not counted.
    pub fn timed<T>(&mut self, title: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let began = Instant::now();
        let result = run::step(title, work);
        self.steps.push((began.elapsed(), title.to_owned()));
        result
    }

    /// Runs a check and counts it.
    pub fn check<T>(&mut self, title: &str, work: impl FnOnce() -> Result<T>) -> Option<T> {
        let result = self.timed(title, work);
        match &result {
            Ok(_) => self.passed += 1,
            Err(error) => self.failures.push(format!("{title}: {error:#}")),
        }
        result.ok()
    }

    /// Counts a check that cannot run without `missing`.
    pub fn skip(&mut self, title: &str, missing: &str) {
        if self.accept_skip(title, missing) {
            self.skipped += 1;
        }
    }

    pub fn tests(&mut self, results: Vec<Finished>) {
        for test in results {
            let accepted = test.skips.iter().all(|skip| self.accept_skip(&test.name, &skip.want));
            match test.failure {
                Some(_) => self.failures.push(test.name.clone()),
                None if !accepted => {}
                None if test.was_skipped() => self.skipped += 1,
                None => self.passed += 1,
            }
            self.tests.push((test.took, test.name));
        }
    }

    /// Prints the summary. Its last line has the counts.
    pub fn close(mut self, took: Duration) -> ExitCode {
        eprintln!("{:.0} s in all. Tests ran beside the later steps.", took.as_secs_f64());
        self.tests.sort_unstable_by(|one, other| other.cmp(one));
        let slowest = self.tests.iter().take(if self.timings { SLOWEST } else { 0 });
        for (took, title) in self.steps.iter().chain(slowest) {
            eprintln!("{:>8.1} s  {title}", took.as_secs_f64());
        }
        self.skips.iter().for_each(|skip| eprintln!("SKIPPED {skip}"));
        self.failures.iter().for_each(|failure| eprintln!("FAILED {failure}"));
        println!("{}", self.counts());
        if self.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    /// Records a skip, or a failure if the run is strict and the skip is not allowed.
    fn accept_skip(&mut self, name: &str, missing: &str) -> bool {
        let skip = format!("{name}, which needs {missing}");
        match skips::allowed(missing) {
            Some(reason) => self.skips.push(format!("{skip} (allowed: {reason})")),
            None if self.strict => {
                self.failures.push(format!("{skip}: a skip is a failure under --strict"));
                return false;
            }
            None => self.skips.push(skip),
        }
        true
    }

    fn counts(&self) -> String {
        format!("{} passed, {} failed, {} skipped", self.passed, self.failures.len(), self.skipped)
    }
}

#[cfg(test)]
mod tests {
    use d7y_skip::{Extent, Skipped};

    use super::*;

    #[test]
    fn strict_run_fails_on_skips_that_are_not_allowed() {
        for (flags, extent, missing, expected) in [
            ("", Extent::Whole, "nydusd", "0 passed, 0 failed, 1 skipped"),
            ("", Extent::Part, "nydusd", "1 passed, 0 failed, 0 skipped"),
            ("--strict", Extent::Whole, "nydusd", "0 passed, 1 failed, 0 skipped"),
            ("--strict", Extent::Part, "nydusd", "0 passed, 1 failed, 0 skipped"),
            ("--strict", Extent::Whole, "IPv6", "0 passed, 0 failed, 1 skipped"),
        ] {
            let skip = Skipped { extent, test: "e2e a".into(), want: missing.into() };
            let mut tally = Tally::new(&Plan::of(flags).unwrap());
            tally.tests(vec![Finished::new("e2e a".into(), Ok(vec![skip]), Duration::ZERO)]);
            assert_eq!(tally.counts(), expected, "{flags} {extent:?} {missing}");
        }
    }

    #[test]
    fn strict_run_fails_on_a_skipped_check() {
        let mut tally = Tally::new(&Plan::of("--strict").unwrap());
        tally.skip("ruff", "ruff");
        assert_eq!(tally.counts(), "0 passed, 1 failed, 0 skipped");
    }
}
