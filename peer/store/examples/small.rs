//! The cost of 100,000 files of 4 KiB: `cargo run --release -p d7y-store --example small`.
#![allow(clippy::unwrap_used, reason = "an example may stop where it stands")]

#[path = "../tests/fixture/small.rs"]
mod files;

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use d7y_store::{Store, StoreOptions};
use rustix::fs::{Advice, fadvise};

const TASKS: u32 = 100_000;
const BYTES: usize = 4096;

fn main() {
    if let Some(directory) = std::env::args().nth(1) {
        return restart(Path::new(&directory));
    }
    let directory = tempfile::tempdir().unwrap();
    let (store, began) = (open(directory.path()), Instant::now());
    (0..TASKS).for_each(|number| drop(files::small(number, BYTES).put(&store)));
    println!("{TASKS} tasks of {BYTES} bytes, each made, signed and stored in {:?}", began.elapsed() / TASKS);
    println!("after that: {}", process());
    let segments = fs::read_dir(directory.path().join("segments")).unwrap();
    let segments: Vec<PathBuf> = segments.map(|entry| entry.unwrap().path()).collect();
    for path in &segments {
        let file = File::open(path).unwrap();
        file.sync_all().unwrap();
        fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    }
    let on_disk: u64 = segments.iter().map(|path| path.metadata().unwrap().blocks() * 512).sum();
    let (counted, ratio) = (store.usage().kept_bytes, on_disk as f64 / (f64::from(TASKS) * BYTES as f64));
    println!(
        "{on_disk} bytes on disk ({ratio:.2} of the content) in {} files, {counted} counted",
        segments.len()
    );
    drop(store);
    // In another process: what this one took is not given back to the last page.
    std::process::Command::new(std::env::current_exe().unwrap()).arg(directory.path()).status().unwrap();
}

fn restart(directory: &Path) {
    println!("a new process: {}", process());
    let began = Instant::now();
    let store = open(directory);
    println!("{} tasks opened in {:?}, nothing cached: {}", store.usage().layers, began.elapsed(), process());
    let began = Instant::now();
    for number in 0..TASKS {
        store.load(files::content(number, BYTES).task()).unwrap().unwrap();
    }
    println!("each loaded and verified in {:?}: {}", began.elapsed() / TASKS, process());
    store.rest(Duration::ZERO);
    println!("at rest: {}", process());
}

fn open(directory: &Path) -> Store {
    Store::open(StoreOptions { directory: directory.to_owned(), limit_bytes: u64::MAX, devices: true })
        .unwrap()
}

fn process() -> String {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap().trim();
    format!("{} descriptors, RSS {resident}", fs::read_dir("/proc/self/fd").unwrap().count() - 1)
}
