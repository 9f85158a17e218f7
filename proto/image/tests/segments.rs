//! Segments: the chunks of an ordinary layer, from ranges of its own blob.
#![allow(clippy::unwrap_used, reason = "a failure here fails the test")]

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use d7y_image::{BuildOptions, Codec, LayerIndex, MAX_SPAN_BYTES, SEGMENT_BYTES, Spans, build_layer};
use d7y_types::{ByteRange, Compression};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::fixture::{Item, Store, compress, layer_ref, noise, tar};

/// Text that gzip shrinks to about half.
fn words(seed: u64, bytes: usize) -> Vec<u8> {
    let numbers = std::iter::successors(Some(seed), |n| {
        Some(n.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1))
    });
    numbers.flat_map(|n| format!("{:x} ", n >> 48).into_bytes()).take(bytes).collect()
}

/// In many deflate blocks, as the usual tools write it. The fastest level writes one.
fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::new(2));
    gzip.write_all(bytes).unwrap();
    gzip.finish().unwrap()
}

/// Small files that share chunks, directories, zeros, a sparse file, and a file across several segments.
fn archive(seed: u64) -> Vec<u8> {
    let small =
        |n: u64| Item::file(format!("d{}/small-{n}", n / 7), words(n, ((seed + n) * 7919 % 90_000) as usize));
    let sparse = Item::file("sparse", words(5, 200_000))
        .pax("GNU.sparse.size", "900000")
        .pax("GNU.sparse.map", "0,100000,700000,100000");
    let mut items: Vec<Item> = (0..40).map(small).collect();
    items.push(Item::file("zeros", vec![0; 300_000 + seed as usize]));
    items.extend([Item::file("large", words(seed, 4_200_000 + seed as usize)), sparse]);
    items.extend((40..80).map(small));
    tar(&items)
}

/// The sealed index that `d7y image index` publishes, if the blob has segments.
fn published(blob: &[u8], archive: &[u8], compression: Compression, workers: usize) -> Option<Vec<u8>> {
    let options = BuildOptions {
        zstd_level: None,
        checkpoint_every: SEGMENT_BYTES,
        workers,
        ..BuildOptions::default()
    };
    let index =
        build_layer(&layer_ref(blob, archive, compression), blob, &mut Store::new(), &options).unwrap();
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(blob).unwrap();
    let spans = Spans::of_blob(&index, &file, workers).unwrap()?;
    let index = LayerIndex { spans, checkpoints: Default::default(), ..index };
    Some([index.encode().unwrap(), vec![0; 96]].concat())
}

/// Decodes each segment from its range alone. Returns the ranges, and the chunks that match their hashes.
fn decode(signed: &[u8], blob: &[u8]) -> (Vec<ByteRange>, BTreeSet<u32>) {
    let (Some(spans), Ok(chunks)) = (LayerIndex::spans_in(signed), LayerIndex::chunks_of(signed)) else {
        return Default::default();
    };
    let places = (0..).zip(&spans.places).filter(|(_, place)| !place.range.is_empty());
    let units: BTreeMap<_, _> = places.map(|(number, place)| (spans.unit_of(number), place.range)).collect();
    let mut right = BTreeSet::new();
    for (unit, range) in &units {
        let bytes = blob.get(range.offset as usize..range.end() as usize).unwrap_or_default();
        spans.decode_unit(*unit, range.offset, bytes, |number, data| {
            let is_right = chunks.get(number as usize).is_some_and(|it| blake3::hash(data) == it.hash.0);
            right.extend(is_right.then_some(number));
        });
    }
    (units.into_values().collect(), right)
}

fn chunks_with_data(signed: &[u8]) -> BTreeSet<u32> {
    let chunks = (0..).zip(LayerIndex::chunks_of(signed).unwrap());
    chunks.filter(|(_, chunk)| chunk.codec != Codec::Zero).map(|(number, _)| number).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2, failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn each_segment_decodes_by_itself(seed in 0..100_000u64, member_bytes in 300_000..3_000_000usize) {
        let archive = archive(seed);
        let members = archive.chunks(member_bytes).flat_map(gzip).collect();
        for (blob, compression, workers, least_segments) in [
            (archive.clone(), Compression::None, 1, 8),
            (gzip(&archive), Compression::Gzip, 2, 4),
            (members, Compression::Gzip, 4, 4),
            (compress(&archive, Compression::Zstd), Compression::Zstd, 2, 1),
        ] {
            let signed = published(&blob, &archive, compression, workers).unwrap();
            let (ranges, right) = decode(&signed, &blob);
            prop_assert_eq!(right, chunks_with_data(&signed), "{:?}: {:?} of {}", compression, ranges, blob.len());
            prop_assert!(ranges.len() >= least_segments, "{:?}: {:?}", compression, ranges);
            prop_assert!(signed.len() < blob.len() / 50, "{} bytes for {}", signed.len(), blob.len());
        }
    }
}

#[test]
fn a_large_zstd_blob_has_no_segments() {
    let archive = tar(&[Item::file("noise", noise(MAX_SPAN_BYTES as usize + 1))]);
    assert!(published(&compress(&archive, Compression::Zstd), &archive, Compression::Zstd, 2).is_none());
}

#[test]
fn a_wrong_byte_in_the_blob_costs_only_its_segment() {
    let archive = archive(1);
    let mut blob = gzip(&archive);
    let signed = published(&blob, &archive, Compression::Gzip, 2).unwrap();
    let (spans, (ranges, _)) = (LayerIndex::spans_in(&signed).unwrap(), decode(&signed, &blob));
    blob[(ranges[1].offset + ranges[1].length / 2) as usize] ^= 0x10;
    let lost = &chunks_with_data(&signed) - &decode(&signed, &blob).1;
    assert!(!lost.is_empty() && lost.iter().all(|number| spans.places[*number as usize].range == ranges[1]));
}

#[test]
fn a_malformed_table_gives_no_wrong_chunk_and_no_panic() {
    let archive = tar(&[Item::file("a", words(1, 100_000)), Item::file("b", words(2, 100))]);
    let blob = gzip(&archive);
    let signed = published(&blob, &archive, Compression::Gzip, 1).unwrap();
    // The one segment's record, and the head of its frame.
    for at in signed.len() - 96 - 76..signed.len() - 96 {
        for flip in [1, 0x80, 0xff] {
            let mut bad = signed.clone();
            bad[at] ^= flip;
            assert!(decode(&bad, &blob).1.is_subset(&chunks_with_data(&signed)));
        }
    }
}

#[test]
fn header_fields_of_gzip_members_shift_no_segment() {
    let member = |bytes: &[u8]| {
        let fields = flate2::GzBuilder::new().extra([1; 3000]).filename("layer.tar").comment("a comment");
        let mut gzip = fields.write(Vec::new(), flate2::Compression::new(2));
        gzip.write_all(bytes).unwrap();
        gzip.finish().unwrap()
    };
    let archive = archive(1);
    for (member_bytes, workers) in [(archive.len(), 1), (700_000, 4)] {
        let blob = Vec::from_iter(archive.chunks(member_bytes).flat_map(member));
        let signed = published(&blob, &archive, Compression::Gzip, workers).unwrap();
        let (ranges, right) = decode(&signed, &blob);
        assert!(ranges.len() >= 4 && right == chunks_with_data(&signed), "{member_bytes}: {ranges:?}");
    }
}
