//! The CPU time of each thread, and the peak memory, while a gzip layer is indexed with the serial and with the parallel decoder.
//!
//! The blob is read from memory, chunks are not compressed, as for any large layer, and go to a seed's store in the page cache.
//!
//! This crate is hardly optimised, and the generic part of `build_layer` is compiled with it. That part runs once for each buffer or tar
//! entry. All loops over bytes must stay in functions of `d7y-image`, zlib-rs and ring that are not generic, or they distort the result.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use d7y_image::{BuildOptions, Chunk, ChunkSink, build_layer};
use d7y_store::{Staging, Store, StoreOptions};
use d7y_types::LayerRef;
use flate2::bufread::MultiGzDecoder;
use ring::digest::{self, SHA256};
use rustix::time::{ClockId, clock_gettime};

use super::figures::Figures;
use super::rollout::images;
use d7y_rig::places::Places;
use d7y_rig::usage;

/// The rows of the two builds, with their numbers of workers. Below four workers, one thread inflates.
const SERIAL: (&str, usize) = ("2 workers", 2);
const PARALLEL: (&str, usize) = ("8 workers", 8);
const HASH: &str = "SHA-256 of the tar alone";

const ALL: &str = "all threads, CPU s";
const BUSIEST: &str = "busiest thread, CPU s";
const PEAK: &str = "peak MiB";

/// How often the threads' clocks are read. A thread's time after its last reading counts only in the total.
const SAMPLE_EVERY: Duration = Duration::from_millis(10);
/// A smaller layer is indexed within a few samples.
const LEAST_BLOB_BYTES: u64 = 16 << 20;
/// The builder hashes the tar in blocks of this size too.
const HASH_BYTES: usize = 256 << 10;

/// Measure each thread's CPU time while an image's largest layer is indexed with 2 and with 8 workers
///
/// These are not wall times, so the machine needs no 8 cores. The layer's gzip blob must fit in memory.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// cuda (PyTorch, 3.7 GB), jvm (a Spark job), node (Node.js, 14 layers), service (the demo's), or an OCI layout with the tags v1, v2 and v3
    #[arg(long, value_name = "NAME|DIRECTORY", default_value = "cuda")]
    image: String,
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// The cost of one build.
struct Cost {
    /// The CPU seconds of each thread, by the threads' name.
    threads: BTreeMap<String, Vec<f64>>,
    cpu_seconds: f64,
    /// The peak of the whole process, without the blob.
    peak_bytes: u64,
}

/// Stores chunks as a seed does.
struct Sink(Store, std::sync::Arc<Staging>);

impl Sink {
    fn new(directory: &Path, layer: &LayerRef) -> Result<Self> {
        let options = StoreOptions { directory: directory.into(), limit_bytes: u64::MAX, devices: false };
        let store = Store::open(options)?;
        let staging = store.stage(layer)?;
        Ok(Self(store, staging))
    }
}

impl ChunkSink for Sink {
    fn chunk(&mut self, _: u32, chunk: &Chunk, frame: &[u8], data: &[u8]) -> io::Result<()> {
        self.0.push_needed(&self.1, *chunk, frame, data).map(drop).map_err(io::Error::other)
    }
}

/// Runs the benchmark.
///
/// # Errors
/// The layer is small, is not a tar in gzip, or does not match its digests.
pub fn run(options: &Options) -> Result<()> {
    let [image, ..] = images(&options.image)?;
    let layer = image.largest_layer("")?;
    ensure!(
        layer.size >= LEAST_BLOB_BYTES,
        "the largest layer has only {} bytes; choose an image with a layer of at least {} MiB",
        layer.size,
        LEAST_BLOB_BYTES >> 20
    );
    let path = image.blob(&layer.digest.to_string());
    let blob = fs::read(&path).with_context(|| format!("failed to read {}", path.display()))?;
    let mut figures = Figures::new("indexing", &Places::find()?)?;
    let mut builds = [SERIAL, PARALLEL];
    for round in 1..=options.rounds {
        println!("==> round {round} of {}", options.rounds);
        record_build(&mut figures, builds[0], &layer, &blob)?;
        let (tar_bytes, seconds) = hash_tar(&blob).context("the largest layer is not valid gzip")?;
        figures.add("layer", &[("MB of tar", tar_bytes as f64 / 1e6)])?;
        figures.add(HASH, &[(ALL, seconds), (BUSIEST, seconds), (PEAK, f64::NAN)])?;
        record_build(&mut figures, builds[1], &layer, &blob)?;
        builds.reverse();
    }
    figures.print();
    Ok(())
}

fn record_build(figures: &mut Figures, build: (&str, usize), layer: &LayerRef, blob: &[u8]) -> Result<()> {
    let (row, workers) = build;
    let Cost { threads, cpu_seconds, peak_bytes } = measure(layer, blob, workers, &Places::find()?.results)?;
    let most = |times: &Vec<f64>| times.iter().copied().fold(0.0, f64::max);
    let busiest = threads.values().map(most).fold(0.0, f64::max);
    // The serial build's peak would include memory that the allocator has kept from the parallel one.
    let peak = if build == PARALLEL { (peak_bytes >> 20) as f64 } else { f64::NAN };
    figures.add(row, &[(ALL, cpu_seconds), (BUSIEST, busiest), (PEAK, peak)])?;
    threads.iter().try_for_each(|(name, times)| {
        let (count, sum) = (times.len() as f64, times.iter().sum());
        figures.add(format!("{row}: {name}"), &[("threads", count), (ALL, sum), (BUSIEST, most(times))])
    })
}

fn measure(layer: &LayerRef, blob: &[u8], workers: usize, stores: &Path) -> Result<Cost> {
    let options = BuildOptions { workers, zstd_level: None, ..BuildOptions::default() };
    let directory = tempfile::tempdir_in(stores)?;
    let mut sink = Sink::new(directory.path(), layer)?;
    let build = || build_layer(layer, blob, &mut sink, &options);
    // This thread only takes samples, so its own time does not count.
    let others = || seconds(ClockId::ProcessCPUTime) - seconds(ClockId::ThreadCPUTime);
    usage::reset_own_peak()?;
    let (earlier, began, mut samples) = (thread_times()?, others(), HashMap::new());
    thread::scope(|scope| {
        let reader = thread::Builder::new().name("read".to_owned()).spawn_scoped(scope, build)?;
        while !reader.is_finished() {
            thread::sleep(SAMPLE_EVERY);
            samples.extend(thread_times()?);
        }
        let built = reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        built.context("failed to index the largest layer")
    })?;
    let (cpu_seconds, mut threads) = (others() - began, BTreeMap::<_, Vec<_>>::new());
    for (_, (name, time)) in samples.into_iter().filter(|(id, _)| !earlier.contains_key(id)) {
        threads.entry(name).or_default().push(time);
    }
    Ok(Cost { threads, cpu_seconds, peak_bytes: usage::own_peak_bytes()?.saturating_sub(layer.size) })
}

/// The tar's length, and the CPU seconds for hashing it while it is in the processor's cache. Inflating does not count.
fn hash_tar(blob: &[u8]) -> Result<(u64, f64)> {
    let (mut tar, mut buffer) = (MultiGzDecoder::new(blob), vec![0; HASH_BYTES]);
    let (mut sha, mut length, mut took) = (digest::Context::new(&SHA256), 0, 0.0);
    while let bytes @ 1.. = tar.read(&mut buffer)? {
        let began = seconds(ClockId::ThreadCPUTime);
        sha.update(&buffer[..bytes]);
        took += seconds(ClockId::ThreadCPUTime) - began;
        length += bytes as u64;
    }
    std::hint::black_box(sha.finish());
    Ok((length, took))
}

/// The name and the CPU seconds of each thread of this process, by its id.
fn thread_times() -> Result<HashMap<u32, (String, f64)>> {
    // A thread may end at any time.
    let sample = |task: fs::DirEntry| {
        let read = |name| fs::read_to_string(task.path().join(name)).ok();
        let nanoseconds: f64 = read("schedstat")?.split(' ').next()?.parse().ok()?;
        let name = read("comm")?.trim().to_owned();
        Some((task.file_name().to_str()?.parse().ok()?, (name, nanoseconds / 1e9)))
    };
    let times: HashMap<_, _> = fs::read_dir("/proc/self/task")?.flatten().filter_map(sample).collect();
    ensure!(
        !times.is_empty(),
        "failed to read /proc/self/task/*/schedstat; use a kernel with CONFIG_SCHED_INFO"
    );
    Ok(times)
}

fn seconds(clock: ClockId) -> f64 {
    let time = clock_gettime(clock);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use d7y_types::{Compression, Format, Sha256Digest};
    use flate2::write::GzEncoder;

    use super::*;

    #[test]
    fn whole_layer_is_hashed_and_a_failed_build_has_no_cost() -> Result<()> {
        let sha256 = |bytes: &[u8]| digest::digest(&SHA256, bytes).as_ref().try_into().map(Sha256Digest);
        // An empty archive, in two members.
        let (tar, mut gzip) = (vec![0; 1 << 20], GzEncoder::new(Vec::new(), flate2::Compression::fast()));
        gzip.write_all(&tar[..tar.len() / 2])?;
        let blob = gzip.finish()?.repeat(2);
        let layer = LayerRef {
            registry: String::new(),
            repository: "app".into(),
            digest: sha256(&blob)?,
            diff_id: sha256(&tar)?,
            size: blob.len() as u64,
            compression: Compression::Gzip,
            format: Format::Tar,
        };
        assert_eq!(hash_tar(&blob)?.0, tar.len() as u64);
        let cost = measure(&layer, &blob, PARALLEL.1, &std::env::temp_dir())?;
        assert!(cost.peak_bytes > 0 && cost.cpu_seconds > 0.0);
        let wrong = LayerRef { diff_id: layer.digest, ..layer.clone() };
        assert!(measure(&wrong, &blob, SERIAL.1, &std::env::temp_dir()).is_err());
        Ok(())
    }
}
