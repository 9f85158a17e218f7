//! Reports how far a long build is, and estimates the remaining time from the speed so far.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::compile::{self, Unit};
use crate::run;

const REPORT_EVERY: Duration = Duration::from_secs(15);
/// An average dependency takes about as long to compile as this much of d7y's own source.
const DEPENDENCY_BYTES: u64 = 12_000;
/// The speed of less work than this says too little for an estimate.
const SAMPLE_BYTES: u64 = 20 * DEPENDENCY_BYTES;

/// The work of a build, in bytes of source per package.
#[derive(Default)]
struct Progress {
    pending: BTreeMap<String, u64>,
    finished: usize,
    compiled_bytes: u64,
}

/// Runs `build`, which builds the packages that `selection` names, and prints a line of progress every 15 seconds.
///
/// # Errors
/// The build fails.
pub fn build(mut build: Command, selection: &[&str]) -> Result<Vec<Unit>> {
    let mut progress = Progress::of(selection)?;
    let (units, finished) = channel();
    build.arg("--quiet").args(selection);
    let building = std::thread::spawn(move || compile::run(build, |unit| drop(units.send(unit.clone()))));
    let began = Instant::now();
    let mut report_at = began + REPORT_EVERY;
    loop {
        match finished.recv_timeout(report_at.saturating_duration_since(Instant::now())) {
            Ok(unit) if unit.is_build_script() => {}
            Ok(unit) => progress.finish(unit.package(), unit.was_fresh()),
            Err(RecvTimeoutError::Timeout) => {
                eprintln!("    {}", progress.line(began.elapsed()));
                report_at += REPORT_EVERY;
            }
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    building.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

impl Progress {
    fn of(selection: &[&str]) -> Result<Self> {
        let tree = ["tree", "--locked", "--edges=normal,build", "--prefix=none", "--format={p}"];
        let listed = run::cargo().args(tree).args(selection).output()?;
        ensure!(listed.status.success(), "cargo tree: {}", String::from_utf8_lossy(&listed.stderr).trim());
        // A line is `NAME VERSION`, and for a package of the workspace also `(DIRECTORY)`.
        let package = |line: &str| {
            let directory = line.split_once(" (/").and_then(|(_, rest)| rest.split(')').next());
            let own = directory.map(|directory| source_bytes(&Path::new("/").join(directory).join("src")));
            Some((line.split_once(' ')?.0.to_owned(), own.unwrap_or(DEPENDENCY_BYTES)))
        };
        let pending = String::from_utf8_lossy(&listed.stdout).lines().filter_map(package).collect();
        Ok(Self { pending, ..Self::default() })
    }

    fn finish(&mut self, package: &str, was_fresh: bool) {
        let Some(bytes) = self.pending.remove(package) else { return };
        self.finished += 1;
        self.compiled_bytes += if was_fresh { 0 } else { bytes };
    }

    fn line(&self, elapsed: Duration) -> String {
        let (all, seconds) = (self.finished + self.pending.len(), elapsed.as_secs());
        let done = format!("{} of {all} crates after {} min {} s", self.finished, seconds / 60, seconds % 60);
        if self.compiled_bytes < SAMPLE_BYTES {
            return done;
        }
        let left = seconds * self.pending.values().sum::<u64>() / self.compiled_bytes;
        format!("{done}; about {} min left", left.div_ceil(60).max(1))
    }
}

fn source_bytes(directory: &Path) -> u64 {
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => source_bytes(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    std::fs::read_dir(directory).into_iter().flatten().flatten().map(size).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_counts_only_compiled_crates() {
        let pending =
            [("cached", 9), ("done", 1), ("large", 3)].map(|(name, size)| (name.into(), size * SAMPLE_BYTES));
        let mut progress = Progress { pending: pending.into(), ..Progress::default() };
        progress.finish("cached", true);
        assert_eq!(progress.line(Duration::from_secs(15)), "1 of 3 crates after 0 min 15 s");
        progress.finish("done", false);
        progress.finish("done", false);
        assert_eq!(
            progress.line(Duration::from_secs(70)),
            "2 of 3 crates after 1 min 10 s; about 4 min left"
        );
    }
}
