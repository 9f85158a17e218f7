//! The CPU time of each thread while a gzip layer is indexed, with the serial and the parallel decoder.
//!
//! The blob is read from memory, chunks are not compressed, as for any large layer, and the sink keeps nothing. Needs Linux.

use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::thread;
use std::time::Duration;

use d7y_image::{BuildOptions, build_layer};
use d7y_types::{LayerRef, Sha256Digest};
use flate2::read::MultiGzDecoder;
use ring::digest::{Context, SHA256};
use rustix::time::{ClockId, clock_gettime};

use super::{Pack, layer_ref};

/// How often the threads' clocks are read. A thread's time after its last reading is reported as "unsampled".
const SAMPLE_EVERY: Duration = Duration::from_millis(5);

/// The CPU seconds of one build.
struct Usage {
    /// By the threads' name.
    threads: BTreeMap<String, Vec<f64>>,
    total: f64,
}

/// Prints each round and the medians. `at_once` builds of the layer run at the same time.
pub fn report(path: &Path, workers: usize, rounds: usize, at_once: usize) -> Result<(), Box<dyn Error>> {
    let blob = &*fs::read(path)?;
    let (digest, size, _) = hash(blob)?;
    let (mut busiest, mut total) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        let (diff_id, tar_bytes, sha) = hash(MultiGzDecoder::new(blob))?;
        println!(
            "{} MB of gzip, {} MB of tar; SHA-256 of the tar alone {sha:.3} s",
            size / 1_000_000,
            tar_bytes / 1_000_000
        );
        let layer = layer_ref(digest, diff_id, size);
        let (serial, parallel) =
            (measure(blob, &layer, 2, at_once)?, measure(blob, &layer, workers, at_once)?);
        busiest.push(most(parallel.threads.values().flatten()) / sha);
        total.push(parallel.total / serial.total);
    }
    for (name, ratios) in
        [("busiest thread / SHA-256 of the tar", &mut busiest), ("all threads / 2 workers", &mut total)]
    {
        ratios.sort_by(f64::total_cmp);
        println!("{name}: {:.2} (all rounds: {ratios:.2?})", ratios.get(rounds / 2).ok_or("no rounds")?);
    }
    let status = fs::read_to_string("/proc/self/status")?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    let peak_kib: u64 = peak.ok_or("no VmHWM in /proc/self/status")?.trim().parse()?;
    println!("peak memory without the blob: {} MiB", (peak_kib << 10).saturating_sub(size) >> 20);
    Ok(())
}

/// The digest and length of a stream, and the CPU seconds for hashing it while it is in the processor's cache.
fn hash(mut stream: impl Read) -> Result<(Sha256Digest, u64, f64), Box<dyn Error>> {
    let (mut sha, mut buffer, mut length, mut took) = (Context::new(&SHA256), vec![0; 256 << 10], 0, 0.0);
    while let bytes @ 1.. = stream.read(&mut buffer)? {
        let began = seconds(ClockId::ThreadCPUTime);
        sha.update(&buffer[..bytes]);
        took += seconds(ClockId::ThreadCPUTime) - began;
        length += bytes as u64;
    }
    Ok((Sha256Digest(sha.finish().as_ref().try_into()?), length, took))
}

fn measure(blob: &[u8], layer: &LayerRef, workers: usize, at_once: usize) -> io::Result<Usage> {
    let options = BuildOptions { workers, zstd_level: None, ..BuildOptions::default() };
    let build = || build_layer(layer, blob, &mut Pack(0), &options).map_err(io::Error::other);
    // This thread only samples, so its own time does not count.
    let others = || seconds(ClockId::ProcessCPUTime) - seconds(ClockId::ThreadCPUTime);
    let (began, mut samples) = (others(), HashMap::new());
    thread::scope(|scope| {
        let spawn = |_| thread::Builder::new().name("read".to_owned()).spawn_scoped(scope, build);
        let builds = (0..at_once).map(spawn).collect::<io::Result<Vec<_>>>()?;
        while !builds.iter().all(|build| build.is_finished()) {
            thread::sleep(SAMPLE_EVERY);
            samples
                .extend(fs::read_dir("/proc/self/task")?.flatten().filter_map(|task| sample(&task.path())));
        }
        builds.into_iter().try_for_each(|build| build.join().expect("the builder does not panic").map(drop))
    })?;
    let mut usage = Usage { threads: BTreeMap::new(), total: others() - began };
    samples.remove(&std::process::id());
    samples.into_values().for_each(|(name, took)| usage.threads.entry(name).or_default().push(took));
    let unsampled = usage.total - usage.threads.values().flatten().sum::<f64>();
    println!("  {workers} workers: {:.3} s in all, {unsampled:.3} s unsampled", usage.total);
    for (name, times) in &usage.threads {
        let (count, sum) = (times.len(), times.iter().sum::<f64>());
        println!("    {count:3} x {name:10} {sum:7.3} s, busiest {:7.3} s", most(times.iter()));
    }
    Ok(usage)
}

/// A thread's id, name and CPU seconds, unless it has ended.
fn sample(task: &Path) -> Option<(u32, (String, f64))> {
    let read = |name| fs::read_to_string(task.join(name)).ok();
    let nanoseconds: f64 = read("schedstat")?.split(' ').next()?.parse().ok()?;
    Some((task.file_name()?.to_str()?.parse().ok()?, (read("comm")?.trim().to_owned(), nanoseconds / 1e9)))
}

fn seconds(clock: ClockId) -> f64 {
    let time = clock_gettime(clock);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

fn most<'t>(times: impl Iterator<Item = &'t f64>) -> f64 {
    times.copied().fold(0.0, f64::max)
}
