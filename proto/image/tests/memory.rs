//! A build reserves the memory that grows with its layer.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::fixture::{Item, Store, compress, layer_ref, noise, tar};
use d7y_image::{BuildError, BuildMemory, BuildOptions, Fault, build_erofs_layer, build_layer};
use d7y_types::Compression;

#[derive(Debug)]
struct Bounded {
    bytes: AtomicU64,
    most_bytes: u64,
}

impl BuildMemory for Bounded {
    fn reserve(&self, bytes: u64) -> io::Result<()> {
        let fits = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes <= self.most_bytes;
        fits.then_some(()).ok_or(io::ErrorKind::OutOfMemory.into())
    }
}

fn within(most_bytes: u64) -> BuildOptions {
    let mut options = BuildOptions::default();
    options.limits.memory = Some(Arc::new(Bounded { bytes: 0.into(), most_bytes }));
    options
}

fn zstd_frame(data: &[u8], window_log: u32) -> Vec<u8> {
    let mut encoder = zstd::Encoder::new(Vec::new(), 1).expect("it writes to memory");
    encoder.window_log(window_log).expect("it writes to memory");
    encoder.write_all(data).expect("it writes to memory");
    encoder.finish().expect("it writes to memory")
}

#[test]
fn each_growing_part_is_reserved() {
    let plain = |items: Vec<Item>| (tar(&items), tar(&items));
    let zeros = tar(&[Item::file("zeros", vec![0; 9 << 20])]);
    let zstd = |blob| (blob, zeros.clone());
    // The blob and its tar, then the KiB that are too few, and those that are enough.
    for (what, (blob, archive), too_few, enough) in [
        ("files", plain((0..1000).map(|n| Item::file(format!("f{n}"), "")).collect()), 200, 300),
        ("implied directories", plain(vec![Item::file("d/".repeat(40) + "f", "")]), 20, 30),
        ("attributes", plain(vec![Item::file("f", "").xattr("user.a", vec![b'x'; 60_000])]), 100, 150),
        ("chunks", plain(vec![Item::file("f", noise(2 << 20))]), 5, 10),
        ("a window", zstd(zstd_frame(&zeros, 23)), 8191, 8200),
        ("the written part of a window", zstd(zstd_frame(&zeros, 27)), 9216, 9300),
    ] {
        let spec = layer_ref(&blob, &archive, Compression::None);
        let build = |kib: u64| build_layer(&spec, &*blob, &mut Store::new(), &within(kib << 10)).err();
        let error = build(too_few).expect(what);
        assert!(matches!(error, BuildError::Memory(_)), "{what}: {error}");
        assert_eq!(error.fault(), Fault::NotTaken, "{what}");
        assert!(build(enough).is_none(), "{what}");
    }
}

#[test]
fn later_frame_cannot_exceed_the_reserved_window() {
    let archive = tar(&[Item::file("f", "content")]);
    for (first, later, is_taken) in [(10, 25, true), (17, 23, true), (25, 25, true), (23, 24, false)] {
        let blob = [zstd_frame(&archive[..512], first), zstd_frame(&archive[512..], later)].concat();
        let spec = layer_ref(&blob, &archive, Compression::Zstd);
        let error = build_layer(&spec, &*blob, &mut Store::new(), &BuildOptions::default()).err();
        assert_eq!(
            error.map(|error| error.fault()),
            (!is_taken).then_some(Fault::NotTaken),
            "{first} {later}"
        );
    }
}

#[test]
fn erofs_metadata_is_reserved() {
    let (image, scratch) = (include_bytes!("foreign/files.erofs"), tempfile::tempfile().unwrap());
    let blob = compress(image, Compression::Gzip);
    let (spec, mut store) = (layer_ref(&blob, image, Compression::Gzip), Store::new());
    let error = build_erofs_layer(&spec, &*blob, &scratch, &mut store, &within(1000)).err();
    assert!(matches!(error, Some(BuildError::Memory(_))), "{error:?}");
    assert!(store.chunks.is_empty());
}
