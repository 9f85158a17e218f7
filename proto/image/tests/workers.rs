//! The builder's workers: their number changes nothing, and they hold a bounded number of chunks.

use std::io::{self, Read};
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::fixture::{Item, build_with, layer_ref, tar};
use d7y_image::{BuildOptions, CHUNK_BYTES, Chunk, ChunkSink, build_layer};
use d7y_types::Compression;

/// Files that differ in how long they take to encode, so that workers finish them out of order.
fn archive() -> Vec<u8> {
    let file = |number: usize| {
        let bytes = 60_000 + number * 977;
        let content: Vec<u8> = match number % 4 {
            0 => vec![0; 2 * bytes],
            1 => vec![7; bytes],
            _ => (number..).flat_map(|n| format!("{:x} ", n * n % 65_521).into_bytes()).take(bytes).collect(),
        };
        Item::file(format!("file-{number}"), content)
    };
    tar(&(0..80).map(file).collect::<Vec<_>>())
}

#[test]
fn worker_count_does_not_change_index_or_pack() {
    let archive = archive();
    let build = |workers| {
        build_with(&archive, Compression::None, &BuildOptions { workers, ..BuildOptions::default() }).unwrap()
    };
    let one = build(1);
    for workers in [0, 2, 8, 40] {
        let other = build(workers);
        assert!(other.index == one.index && other.store.pack == one.store.pack, "{workers} workers");
    }
}

struct Counted<'a>(&'a [u8], &'a AtomicUsize);

impl Read for Counted<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.0.read(out).inspect(|read| {
            self.1.fetch_add(*read, Ordering::Relaxed);
        })
    }
}

/// Notes how far the source was ahead of it, in chunks.
struct Watching<'a> {
    read: &'a AtomicUsize,
    most_ahead: usize,
    unflushed: usize,
}

impl ChunkSink for Watching<'_> {
    fn chunk(&mut self, number: u32, _: &Chunk, _: &[u8], _: &[u8]) -> io::Result<()> {
        let read = self.read.load(Ordering::Relaxed) / CHUNK_BYTES as usize;
        self.most_ahead = self.most_ahead.max(read.saturating_sub(number as usize));
        self.unflushed += 1;
        Ok(())
    }

    fn flush(&mut self) {
        self.unflushed = 0;
    }
}

#[test]
fn slow_workers_stop_the_reader_and_the_last_chunk_is_flushed() {
    let words = (0usize..).flat_map(|n| format!("{:x} ", n * n % 65_521).into_bytes());
    let archive = tar(&[Item::file("words", words.take(4 << 20).collect::<Vec<u8>>())]);
    let (read, spec) = (AtomicUsize::new(0), layer_ref(&archive, &archive, Compression::None));
    let mut sink = Watching { read: &read, most_ahead: 0, unflushed: 0 };
    let options = BuildOptions { workers: 2, zstd_level: Some(9), ..BuildOptions::default() };
    build_layer(&spec, Counted(&archive, &read), &mut sink, &options).unwrap();
    // 24 at the workers, and six blocks of four chunks between the decoder and the parser.
    assert!(sink.most_ahead <= 48, "{} chunks", sink.most_ahead);
    assert_eq!(sink.unflushed, 0);
}

#[test]
fn panic_of_the_sink_ends_the_build() {
    struct Panicking;
    impl ChunkSink for Panicking {
        fn chunk(&mut self, _: u32, _: &Chunk, _: &[u8], _: &[u8]) -> io::Result<()> {
            panic!("a bug in the sink")
        }
    }
    let archive = archive();
    let spec = layer_ref(&archive, &archive, Compression::None);
    let build = || build_layer(&spec, &*archive, &mut Panicking, &BuildOptions::default()).is_ok();
    assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(build)).is_err());
}
