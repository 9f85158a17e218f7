//! Wall time of a step, and the CPU time that it costs the client, each daemon and the busiest of their threads.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use serde::Serialize;

use crate::bench::figures::Samples;
use crate::bench::median;
use d7y_rig::cluster::Peer;
use d7y_rig::daemon::Daemon;
use d7y_rig::table::Table;
use d7y_rig::usage::{self, Meter};

/// Threads are read this often. A thread that ends loses at most this much of its time.
const SAMPLE_EVERY: Duration = Duration::from_millis(100);
/// The commands of a step, with the processes of a mount.
const CLIENT: &str = "client";

#[derive(Default)]
pub struct Recorder {
    samples: Vec<Sample>,
    /// The conditions of the next steps. Steps are compared only within one group.
    pub group: String,
    /// The errors of steps that have no sample.
    pub failures: Vec<String>,
}

/// One row of the table.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Step {
    pub name: &'static str,
    /// The step that this one is compared with.
    pub baseline: Option<&'static str>,
    /// The size of the content, before compression of a file and after compression of an image.
    pub bytes: u64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Sample {
    group: String,
    step: Step,
    seconds: f64,
    /// By daemon, with its children that have ended, and of the client.
    cpu_seconds: BTreeMap<String, f64>,
    busiest_thread_seconds: f64,
    /// The highest peak of one of the daemons since its start.
    peak_memory_bytes: u64,
}

impl Recorder {
    /// Runs `work` and records what it costs `daemons` and the client.
    ///
    /// The client is the commands that `work` waits for, and all processes on the host of `node` except its peer.
    pub fn time<T>(
        &mut self,
        step: Step,
        daemons: &[&Daemon],
        node: Option<&Peer>,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        nix::unistd::sync();
        let cpu = || daemons.iter().map(|&daemon| usage::of([daemon]).cpu_seconds).collect::<Vec<_>>();
        let mut meter = Meter::start(node.map(|node| std::slice::from_ref(&node.host)).unwrap_or_default())?;
        let mut client = || {
            meter.sample()?;
            let (ended, peer) =
                (getrusage(UsageWho::RUSAGE_CHILDREN)?, node.map(|node| &node.service.daemon));
            let waited = (ended.user_time() + ended.system_time()).num_microseconds() as f64 / 1e6;
            anyhow::Ok(waited + meter.per_host().cpu_seconds - usage::of(peer).cpu_seconds)
        };
        let client_before = client()?;
        let (before, (stop, stopped)) = (cpu(), mpsc::channel::<()>());
        let (result, seconds, busiest_thread_seconds) = std::thread::scope(|scope| {
            let watching = scope.spawn(move || busiest_thread(daemons, &stopped));
            let began = Instant::now();
            let (result, seconds) = (work(), began.elapsed().as_secs_f64());
            drop(stop);
            (result, seconds, watching.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        });
        let result = result.context(step.name)?;
        let spent = cpu().into_iter().zip(before).map(|(after, before)| after - before);
        let names = daemons.iter().map(|daemon| daemon.name().to_owned());
        let cpu_seconds = names.zip(spent).chain([(CLIENT.to_owned(), client()? - client_before)]).collect();
        let peaks = daemons.iter().map(|&daemon| usage::of([daemon]).peak_memory_bytes);
        let peak_memory_bytes = peaks.max().unwrap_or_default();
        eprintln!("{}: {}: {seconds:.2} s", self.group, step.name);
        let group = self.group.clone();
        self.samples.push(Sample {
            group,
            step,
            seconds,
            cpu_seconds,
            busiest_thread_seconds,
            peak_memory_bytes,
        });
        Ok(result)
    }

    /// Removes the sample of a step whose result was wrong.
    pub fn discard_last(&mut self) {
        self.samples.pop();
    }

    pub fn samples(&self) -> &[Sample] {
        &self.samples
    }

    pub fn table(&self) -> Table {
        let mut table = Table::new(&[
            "case",
            "step",
            "s",
            "MB/s",
            "time / baseline",
            "CPU s",
            "busiest thread s",
            "peak MiB",
        ]);
        self.first_samples().for_each(|sample| table.row(self.row(sample)));
        table
    }

    /// The MB/s and the seconds of each sample.
    pub fn figures(&self) -> Samples {
        let mut figures = Samples::new();
        for Sample { group, step, seconds, .. } in &self.samples {
            let times = [("MB/s", step.bytes as f64 / 1e6 / seconds), ("s", *seconds)];
            figures.add(format!("{group}: {}", step.name), &times);
        }
        figures
    }

    /// The first sample of each step in each group.
    fn first_samples(&self) -> impl Iterator<Item = &Sample> {
        let mut seen = HashSet::new();
        self.samples.iter().filter(move |sample| seen.insert((sample.group.clone(), sample.step.name)))
    }

    /// The median over the samples of `step` in the group of `first`.
    fn median(&self, first: &Sample, step: &str, figure: impl Fn(&Sample) -> f64) -> f64 {
        let samples =
            self.samples.iter().filter(|sample| sample.group == first.group && sample.step.name == step);
        median(samples.map(figure))
    }

    fn row(&self, first: &Sample) -> Vec<String> {
        let Step { name, baseline, bytes } = first.step;
        let median = |step: &str, figure: &dyn Fn(&Sample) -> f64| self.median(first, step, figure);
        let (seconds, gigabytes) = (median(name, &|sample| sample.seconds), bytes as f64 / 1e9);
        let cpu = first.cpu_seconds.keys().filter_map(|daemon| {
            let spent = median(name, &|sample| sample.cpu_seconds.get(daemon).copied().unwrap_or_default());
            (spent > 0.0).then(|| format!("{daemon} {spent:.2}"))
        });
        let ratio =
            |baseline| format!("{:.2} ({baseline})", seconds / median(baseline, &|sample| sample.seconds));
        vec![
            first.group.clone(),
            name.to_owned(),
            format!("{seconds:.2}"),
            format!("{:.0}", gigabytes * 1e3 / seconds),
            baseline.map(ratio).unwrap_or_default(),
            cpu.collect::<Vec<_>>().join(", "),
            format!("{:.2}", median(name, &|sample| sample.busiest_thread_seconds)),
            format!("{:.0}", median(name, &|sample| (sample.peak_memory_bytes >> 20) as f64)),
        ]
    }
}

/// The most CPU seconds that one thread of these daemons uses until the sender of `stopped` is dropped.
fn busiest_thread(daemons: &[&Daemon], stopped: &mpsc::Receiver<()>) -> f64 {
    let before: HashMap<_, _> = thread_times(daemons).collect();
    let mut most = 0;
    loop {
        let is_last = stopped.recv_timeout(SAMPLE_EVERY) != Err(RecvTimeoutError::Timeout);
        let spent = thread_times(daemons)
            .map(|(thread, now)| now.saturating_sub(before.get(&thread).copied().unwrap_or(0)));
        most = spent.fold(most, u64::max);
        if is_last {
            return Duration::from_nanos(most).as_secs_f64();
        }
    }
}

/// The nanoseconds that each thread has run.
fn thread_times(daemons: &[&Daemon]) -> impl Iterator<Item = (PathBuf, u64)> {
    let directories =
        daemons.iter().flat_map(|daemon| std::fs::read_dir(format!("/proc/{}/task", daemon.pid())));
    directories.flatten().flatten().filter_map(|thread| {
        let statistics = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
        Some((thread.path(), statistics.split(' ').next()?.parse().ok()?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_has_medians_and_the_ratio_to_the_baseline() {
        let sample = |name, baseline, seconds| Sample {
            group: "TLS".into(),
            step: Step { name, baseline, bytes: 2_000_000_000 },
            seconds,
            cpu_seconds: [("seed-peer".to_owned(), seconds), ("idle".to_owned(), 0.0)].into(),
            busiest_thread_seconds: 1.0,
            peak_memory_bytes: 3 << 20,
        };
        let get = [9.0, 4.0, 3.0].map(|seconds| sample("get", Some("curl"), seconds));
        let other = Sample { group: "plaintext".into(), ..sample("curl", None, 50.0) };
        let samples = [sample("curl", None, 2.0)].into_iter().chain(get).chain([other]).collect();
        let recorder = Recorder { samples, ..Recorder::default() };
        assert_eq!(
            recorder.row(&recorder.samples[1]),
            ["TLS", "get", "4.00", "500", "2.00 (curl)", "seed-peer 4.00", "1.00", "3"]
        );
        assert_eq!(recorder.table().to_string().lines().count(), 5);
        let medians = ["MB/s", "s"].map(|it| recorder.figures().median("TLS: get", it));
        assert_eq!(medians, [Some(500.0), Some(4.0)]);
    }
}
