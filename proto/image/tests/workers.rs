//! The builder's workers: their number changes nothing, and they hold a bounded number of chunks.

use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::fixture::{Item, Store, build_with, layer_ref, noise, tar};
use d7y_image::{BuildOptions, CHUNK_BYTES, Chunk, ChunkSink, LayerIndex, Limits, build_layer};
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

/// A tar, and its gzip blob, which is large enough to be inflated in parallel.
fn gzip_layer() -> (Vec<u8>, Vec<u8>) {
    let archive = tar(&[Item::file("noise", noise(2 << 20)), Item::file("files", archive())]);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::new(4));
    let blob = gzip.write_all(&archive).and_then(|()| gzip.finish()).expect("memory takes it");
    (archive, blob)
}

#[test]
fn parallel_inflate_builds_the_same_index() {
    let (archive, blob) = gzip_layer();
    let spec = layer_ref(&blob, &archive, Compression::Gzip);
    let build = |workers| {
        let options =
            BuildOptions { workers, zstd_level: None, checkpoint_every: 500_000, ..BuildOptions::default() };
        build_layer(&spec, &*blob, &mut Store::new(), &options).unwrap()
    };
    let (serial, parallel) = (build(2), build(16));
    assert!(build(8) == parallel && parallel.checkpoints.before(u32::MAX).is_some());
    // The serial decoder's checkpoints depend on the sizes of its reads.
    assert!(LayerIndex { checkpoints: serial.checkpoints.clone(), ..parallel } == serial);
}

#[test]
fn parallel_inflate_fails_with_the_same_errors() {
    struct Failing;
    impl Read for Failing {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::ErrorKind::ConnectionReset.into())
        }
    }
    let (archive, blob) = gzip_layer();
    let check = |named: &[u8], sent: &dyn Fn() -> Box<dyn Read>, limits: &Limits, expected: &str| {
        let spec = layer_ref(named, &archive, Compression::Gzip);
        let [serial, parallel] = [2, 16].map(|workers| {
            let options =
                BuildOptions { workers, zstd_level: None, limits: limits.clone(), ..BuildOptions::default() };
            format!("{:?}", build_layer(&spec, sent(), &mut Store::new(), &options).map(drop).unwrap_err())
        });
        assert!(serial == parallel && serial.starts_with(expected), "{serial}, in parallel {parallel}");
    };
    let source = |bytes: &[u8]| Box::new(io::Cursor::new(bytes.to_vec()));
    let (cut, longer, mut wrong_crc) = (&blob[..blob.len() - 5000], [&*blob, b"more"].concat(), blob.clone());
    wrong_crc[blob.len() - 8] ^= 1;
    let limits = Limits::default();
    for (bad, expected) in [(cut, "Truncated"), (&longer, "Size"), (&wrong_crc, "DigestMismatch")] {
        check(&blob, &|| source(bad), &limits, expected);
        check(bad, &|| source(bad), &limits, "Decompress");
    }
    check(&blob, &|| Box::new(source(cut).chain(Failing)), &limits, "Read");
    for (limits, expected) in [
        (Limits { uncompressed_bytes: 3 << 20, ..limits.clone() }, "Limit(Uncompressed"),
        (Limits { expansion_ratio: 2, ratio_from_bytes: 0, ..limits.clone() }, "Limit(Expansion"),
        (Limits { chunks: 3, ..limits.clone() }, "Limit(Chunks"),
    ] {
        check(&blob, &|| source(&blob), &limits, expected);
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
}

impl ChunkSink for Watching<'_> {
    fn chunk(&mut self, number: u32, _: &Chunk, _: &[u8], _: &[u8]) -> io::Result<()> {
        let read = self.read.load(Ordering::Relaxed) / CHUNK_BYTES as usize;
        self.most_ahead = self.most_ahead.max(read.saturating_sub(number as usize));
        Ok(())
    }
}

#[test]
fn slow_workers_stop_the_reader() {
    let words = (0usize..).flat_map(|n| format!("{:x} ", n * n % 65_521).into_bytes());
    let archive = tar(&[Item::file("words", words.take(4 << 20).collect::<Vec<u8>>())]);
    let (read, spec) = (AtomicUsize::new(0), layer_ref(&archive, &archive, Compression::None));
    let mut sink = Watching { read: &read, most_ahead: 0 };
    let options = BuildOptions { workers: 2, zstd_level: Some(9), ..BuildOptions::default() };
    build_layer(&spec, Counted(&archive, &read), &mut sink, &options).unwrap();
    // 24 at the workers, and six blocks of four chunks between the decoder and the parser.
    assert!(sink.most_ahead <= 48, "{} chunks", sink.most_ahead);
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

/// Asks for compressed copies from a chunk on, and counts those that decode to their chunks.
struct Copies {
    from: u32,
    taken: u32,
    copies: u32,
}

impl ChunkSink for Copies {
    fn chunk(&mut self, number: u32, chunk: &Chunk, frame: &[u8], data: &[u8]) -> io::Result<()> {
        assert_eq!(chunk.frame_bytes as usize, data.len());
        if frame != data {
            assert!(
                number >= self.from && zstd::bulk::decompress(frame, data.len())? == data,
                "chunk {number}"
            );
            self.copies += 1;
        }
        self.taken += 1;
        Ok(())
    }

    fn wants_copies(&self) -> bool {
        self.taken >= self.from
    }
}

#[test]
fn compressed_copies_come_on_request_and_leave_the_index_alone() {
    let words = (0usize..).flat_map(|n| format!("{:x} ", n * n % 65_521).into_bytes());
    let archive = tar(&[Item::file("words", words.take(4 << 20).collect::<Vec<u8>>())]);
    let spec = layer_ref(&archive, &archive, Compression::None);
    let options = BuildOptions { workers: 2, zstd_level: None, ..BuildOptions::default() };
    let [(plain, none), (copied, some)] = [u32::MAX, 10].map(|from| {
        let mut sink = Copies { from, taken: 0, copies: 0 };
        (build_layer(&spec, &*archive, &mut sink, &options).unwrap().chunks, sink.copies)
    });
    assert_eq!((plain, none), (copied, 0));
    // Of 64 chunks, up to 24 are at the workers when the sink first asks.
    assert!(some >= 30, "{some} copies");
}
