//! Expected values: <https://huggingface.co/docs/xet/xorb> and <https://huggingface.co/docs/xet/download-protocol>.

use std::collections::HashSet;

use d7y_types::Sha256Digest;

use super::*;

const KIB: usize = 1 << 10;
const MIB: u64 = 1 << 20;

/// The chunks of a xorb, as a client reads them.
fn chunks_of(mut xorb: &[u8]) -> Vec<&[u8]> {
    let mut chunks = Vec::new();
    while let Some((&[version, a, b, c, compression, x, y, z], rest)) = xorb.split_first_chunk() {
        assert_eq!((version, compression, [a, b, c]), (0, 0, [x, y, z]));
        let chunk;
        (chunk, xorb) = rest.split_at(u32::from_le_bytes([a, b, c, 0]) as usize);
        chunks.push(chunk);
    }
    assert!(xorb.is_empty(), "half a header");
    chunks
}

#[test]
fn a_xorb_is_the_same_in_whatever_parts_its_bytes_come() {
    for (length, expected) in [
        (1, &[1][..]),
        (128 * KIB - 1, &[128 * KIB - 1]),
        (128 * KIB, &[128 * KIB]),
        (128 * KIB + 1, &[128 * KIB, 1]),
        (300 * KIB, &[128 * KIB, 128 * KIB, 44 * KIB]),
    ] {
        let file: Vec<_> = (0..length).map(|at| (at % 251) as u8).collect();
        for part_bytes in [1000, 64 * KIB, 128 * KIB - 1, 128 * KIB + 1, 1024 * KIB] {
            let mut framing = Chunks { at: 0, length: length as u64 };
            let parts = file.chunks(part_bytes).flat_map(|part| [Bytes::new(), Bytes::copy_from_slice(part)]);
            let xorb = parts.flat_map(|part| framing.frame(part)).collect::<Vec<_>>().concat();
            let chunks = chunks_of(&xorb);
            assert_eq!(
                chunks.iter().map(|chunk| chunk.len()).collect::<Vec<_>>(),
                expected,
                "by {part_bytes}"
            );
            assert!(chunks.concat() == file && xorb.len() as u64 == framed_bytes(length as u64));
        }
    }
}

#[test]
fn the_terms_of_a_reconstruction_are_its_range_without_a_gap() {
    // The stretch, its chunks, and the last byte of the xorb.
    for (offset, length, expected) in [
        (0, 1, &[("0-0", 1, 8)][..]),
        (5, 131_073, &[("5-131077", 2, 131_088)]),
        (0, 32 * MIB, &[("0-33554431", 256, 33_556_479)]),
        (7, 32 * MIB + 1, &[("7-33554438", 256, 33_556_479), ("33554439-33554439", 1, 8)]),
        (60 << 30, 2, &[("64424509440-64424509441", 1, 9)]),
    ] {
        let found = reconstruction(Sha256Digest([1; 32]), ByteRange::new(offset, length), "xorbs");
        let terms = found["terms"].as_array().unwrap();
        let unpacked: u64 = terms.iter().map(|term| term["unpacked_length"].as_u64().unwrap()).sum();
        assert_eq!(
            (terms.len(), unpacked, &found["offset_into_first_range"]),
            (expected.len(), length, &json!(0))
        );
        for (term, (stretch, chunks, last)) in terms.iter().zip(expected) {
            let chunks = json!({"start": 0, "end": chunks});
            let place = json!([{"range": chunks, "url": format!("xorbs/{stretch}"), "url_range": {"start": 0, "end": last}}]);
            assert_eq!(
                (&term["range"], &found["fetch_info"][term["hash"].as_str().unwrap()]),
                (&chunks, &place)
            );
        }
    }
}

/// Clients take chunks from their cache by the hash alone.
#[test]
fn a_xorbs_hash_names_its_bytes_and_not_its_url() {
    let hash = |(file, offset, length, xorbs): (u8, u64, u64, &str)| {
        let found = reconstruction(Sha256Digest([file; 32]), ByteRange::new(offset, length), xorbs);
        found["terms"][0]["hash"].as_str().unwrap().to_owned()
    };
    assert_eq!(hash((1, 0, 9, "a")), hash((1, 0, 9, "b")));
    let others = [(1, 0, 9, "a"), (2, 0, 9, "a"), (1, 1, 9, "a"), (1, 0, 8, "a")].map(hash);
    assert!(others.iter().all(|hash| hex::decode(hash).is_ok_and(|bytes| bytes.len() == 32)));
    assert_eq!(HashSet::from(others).len(), 4);
}
