//! How fast a gzip layer becomes an index and frames: `cargo run --release -p d7y-image --example build -- LAYER.tar`. Medians of some
//! rounds over what, for instance, `tar --create --directory /usr .` writes.
//!
//! With `-- --threads BLOB [WORKERS [ROUNDS [AT_ONCE]]]` it prints the CPU time of each thread for a layer's gzip blob. The defaults
//! are 16 workers, 5 rounds and one build at a time.

mod threads;

use std::error::Error;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use d7y_image::{BuildOptions, Chunk, ChunkSink, LayerIndex, build_layer, read_bootstrap, write_bootstrap};
use d7y_types::{Compression, LayerRef, Sha256Digest};
use flate2::write::GzEncoder;
use ring::digest::{SHA256, digest};

const ROUNDS: usize = 5;

/// Counts the frames and keeps nothing.
struct Pack(u64);

impl ChunkSink for Pack {
    fn chunk(&mut self, _number: u32, _chunk: &Chunk, frame: &[u8], _data: &[u8]) -> io::Result<()> {
        self.0 += frame.len() as u64;
        Ok(())
    }
}

fn sha256(bytes: &[u8]) -> Result<Sha256Digest, Box<dyn Error>> {
    Ok(Sha256Digest(digest(&SHA256, bytes).as_ref().try_into()?))
}

fn layer_ref(digest: Sha256Digest, diff_id: Sha256Digest, size: u64) -> LayerRef {
    LayerRef {
        registry: "registry.example".into(),
        repository: "layer".into(),
        digest,
        diff_id,
        size,
        compression: Compression::Gzip,
        format: d7y_types::Format::Tar,
    }
}

/// What the work gives, and how long it takes in the median.
fn timed<T>(mut work: impl FnMut() -> Result<T, Box<dyn Error>>) -> Result<(T, Duration), Box<dyn Error>> {
    let mut rounds = Vec::new();
    let mut done = None;
    for _ in 0..ROUNDS {
        let began = Instant::now();
        done = Some(work()?);
        rounds.push(began.elapsed());
    }
    rounds.sort_unstable();
    Ok((done.ok_or("no rounds")?, rounds[ROUNDS / 2]))
}

fn main() -> Result<(), Box<dyn Error>> {
    let path = std::env::args().nth(1).ok_or("which tar? cargo run … --example build -- LAYER.tar")?;
    if path == "--threads" {
        let blob = std::env::args().nth(2).ok_or("--threads needs the path of a gzip layer")?;
        let number = |at, default| std::env::args().nth(at).map_or(Ok(default), |text| text.parse());
        return threads::report(blob.as_ref(), number(3, 16)?, number(4, ROUNDS)?, number(5, 1)?);
    }
    let tar = std::fs::read(path)?;
    let mut gzip = GzEncoder::new(Vec::new(), flate2::Compression::default());
    gzip.write_all(&tar)?;
    let blob = gzip.finish()?;
    let layer = layer_ref(sha256(&blob)?, sha256(&tar)?, blob.len() as u64);
    let build = || -> Result<(LayerIndex, u64), Box<dyn Error>> {
        let mut pack = Pack(0);
        let index = build_layer(&layer, &blob[..], &mut pack, &BuildOptions::default())?;
        Ok((index, pack.0))
    };
    let ((index, pack_bytes), took) = timed(build)?;
    let (tree, read) = timed(|| Ok(read_bootstrap(&index.bootstrap)?))?;
    let (_, written) = timed(|| Ok(write_bootstrap(&tree)?))?;
    println!("{:.0} MB/s of tar, {} MB", tar.len() as f64 / 1e6 / took.as_secs_f64(), tar.len() / 1_000_000);
    println!("pack / gzip layer {:.2}", pack_bytes as f64 / blob.len() as f64);
    println!(
        "bootstrap of {} KB: read in {read:.1?}, written in {written:.1?}",
        index.bootstrap.len() / 1000
    );
    Ok(())
}
