//! The command line of `cargo xtask test`.

use anyhow::{Context, Result, bail};

/// Tests wait for processes, links and deadlines more than they compute, so several run on each core.
const JOBS_PER_CORE: usize = 2;
/// Tests in a module of this name have no short form. Without `--full` they are neither run nor counted.
const NIGHTLY: &str = "::nightly::";

/// Which tests to run, and how.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    selection: Selection,
    privileges: Privileges,
    jobs: usize,
    full_size: bool,
    strict: bool,
    timings: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selection {
    /// All checks and all tests.
    Everything,
    /// The tests of one package whose name, as `EXECUTABLE PATH`, contains the filter.
    Package { name: String, filter: String },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Privileges {
    Root,
    /// Tests that need root are skipped.
    None,
}

impl Plan {
    /// Parses `[PACKAGE [FILTER]] [--unprivileged] [--full] [--strict] [--timings] [--jobs N]`.
    ///
    /// # Errors
    /// An unknown flag, a third word, or no positive number after `--jobs`.
    pub fn parse(args: &[String]) -> Result<Self> {
        let mut plan = Self {
            selection: Selection::Everything,
            privileges: Privileges::Root,
            jobs: std::thread::available_parallelism().map_or(1, usize::from) * JOBS_PER_CORE,
            full_size: false,
            strict: false,
            timings: false,
        };
        let (mut args, mut words) = (args.iter().map(String::as_str), Vec::new());
        while let Some(arg) = args.next() {
            match arg {
                "--unprivileged" => plan.privileges = Privileges::None,
                "--full" => plan.full_size = true,
                "--strict" => plan.strict = true,
                "--timings" => plan.timings = true,
                "--jobs" => {
                    let jobs = args.next().and_then(|jobs| jobs.parse().ok()).filter(|jobs| *jobs > 0);
                    plan.jobs = jobs.context("--jobs needs a number of at least 1")?;
                }
                flag if flag.starts_with('-') => {
                    bail!("cargo xtask test has no option {flag}; see cargo xtask help")
                }
                word => words.push(word.to_owned()),
            }
        }
        let mut words = words.into_iter();
        if let Some(name) = words.next() {
            plan.selection = Selection::Package { name, filter: words.next().unwrap_or_default() };
        }
        match words.next() {
            Some(extra) => {
                bail!("cargo xtask test takes a package and one filter; {extra:?} is one word too many")
            }
            None => Ok(plan),
        }
    }

    pub fn selection(&self) -> &Selection {
        &self.selection
    }

    pub fn privileges(&self) -> Privileges {
        self.privileges
    }

    /// How many tests run at a time.
    pub fn jobs(&self) -> usize {
        self.jobs
    }

    /// Whether slow tests run with their full inputs.
    pub fn is_full_size(&self) -> bool {
        self.full_size
    }

    /// Whether a skip that is not on the list of allowed skips fails the run.
    pub fn is_strict(&self) -> bool {
        self.strict
    }

    /// Whether to list the slowest tests at the end.
    pub fn shows_timings(&self) -> bool {
        self.timings
    }

    pub fn selects(&self, test: &str) -> bool {
        if test.contains(NIGHTLY) && !self.full_size {
            return false;
        }
        match &self.selection {
            Selection::Everything => true,
            Selection::Package { filter, .. } => test.contains(filter),
        }
    }

    #[cfg(test)]
    pub fn of(line: &str) -> Result<Self> {
        Self::parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_reads_package_filter_and_flags() {
        let plan = Plan::of("d7y-peer --jobs 3 proofs:: --unprivileged --strict").unwrap();
        assert_eq!(plan.selection, Selection::Package { name: "d7y-peer".into(), filter: "proofs::".into() });
        assert_eq!(
            (plan.jobs, plan.privileges, plan.strict, plan.timings),
            (3, Privileges::None, true, false)
        );
        assert!(plan.selects("d7y_peer engine::proofs::a") && !plan.selects("d7y_peer engine::b"));
        assert_eq!(Plan::of("--timings").unwrap().selection, Selection::Everything);
        let nightly = "kubernetes privileged::nightly::a";
        assert!(!Plan::of("").unwrap().selects(nightly) && Plan::of("--full").unwrap().selects(nightly));
        for wrong in ["--fast", "--jobs", "--jobs 0", "--jobs x", "a b c"] {
            assert!(Plan::of(wrong).is_err(), "{wrong}");
        }
    }
}
