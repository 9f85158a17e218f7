//! What it costs to find out which chunks of a new layer lie in other layers:
//! `cargo run --release -p d7y-store --example dedup`.
#![allow(clippy::unwrap_used, reason = "an example may stop where it stands")]

mod filled;

use std::fs;
use std::time::{Duration, Instant};

use filled::{CHUNKS, commit, open};

const LAYERS: u32 = 300;
const NEW: [u32; 3] = [100, 6_000, 60_000];
const ROUNDS: usize = 9;

fn main() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    for name in 0..LAYERS {
        let layer = commit(&store, name, name * CHUNKS..(name + 1) * CHUNKS);
        let bits = vec![0xff; 2 * CHUNKS.div_ceil(8) as usize];
        fs::write(layer.paths().device_bits, bits).unwrap();
    }
    drop(store);
    let store = open(directory.path());
    println!("a store of {LAYERS} layers, {} chunks; half of the new layer's are in it", LAYERS * CHUNKS);
    for (name, new) in (LAYERS..).zip(NEW) {
        let first = LAYERS * CHUNKS - new / 2;
        let layer = commit(&store, name, first..first + new);
        let mut times: Vec<Duration> = (0..ROUNDS)
            .map(|_| {
                let began = Instant::now();
                let found = store.find_duplicates(&layer).expect("the index is here");
                assert!(found as u32 >= new / 2, "{found}");
                began.elapsed()
            })
            .collect();
        times.sort_unstable();
        println!("{new:>6} chunks: median {:?}, most {:?}", times[ROUNDS / 2], times[ROUNDS - 1]);
    }
}
