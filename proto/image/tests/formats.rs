//! Foreign formats give the files that their tars have.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

use crate::fixture::{Built, Store, build, compress, gunzip, layer_ref, listing, sha256, unpacked};
use d7y_image::{
    BuildError, BuildOptions, Fault, LayerIndex, build_erofs_layer, decode_span, index_of_rafs, index_of_toc,
    index_of_ztoc, layer_tree, read_index,
};
use d7y_types::{ByteRange, Compression, Format, LayerRef};
use proptest::prelude::*;
use serde_json::{Value, json};

const TAR: &[u8] = include_bytes!("foreign/files.tar");
const BOOTSTRAP: &[u8] = include_bytes!("foreign/batch.boot");
const BLOB: &[u8] = include_bytes!("foreign/batch.blob");

fn of_rafs(bootstrap: &[u8]) -> Result<LayerIndex, BuildError> {
    let read = &mut |_, range: ByteRange| Ok(BLOB[range.offset as usize..range.end() as usize].to_vec());
    index_of_rafs(&layer_ref(b"", b"", Compression::None), bootstrap, read, &BuildOptions::default())
}

fn of_erofs(image: &[u8], diff: &[u8]) -> Result<Built, BuildError> {
    let (blob, mut store, scratch) =
        (compress(image, Compression::Zstd), Store::new(), tempfile::tempfile().unwrap());
    let spec = layer_ref(&blob, diff, Compression::Zstd);
    let index = build_erofs_layer(&spec, &*blob, &scratch, &mut store, &BuildOptions::default())?;
    Ok(Built { index, store })
}

fn of_toc(entries: &Value, blob_bytes: u64) -> Result<LayerIndex, BuildError> {
    let format = Format::ZstdChunked { toc: sha256(b""), offset: 0, length: 0 };
    let spec = LayerRef { format, size: blob_bytes, ..layer_ref(b"", b"", Compression::Zstd) };
    let toc = json!({ "version": 1, "entries": entries }).to_string();
    index_of_toc(&spec, toc.as_bytes(), &BuildOptions::default())
}

fn gunzipped(name: &str) -> Vec<u8> {
    gunzip(&std::fs::read(format!("{}/tests/foreign/{name}.gz", env!("CARGO_MANIFEST_DIR"))).unwrap())
}

/// From the layer of a bootstrap. Nothing else is asked for.
fn of_nydus(tar: &[u8], diff: &[u8]) -> Result<LayerIndex, BuildError> {
    let spec = LayerRef { format: Format::NydusBootstrap, ..layer_ref(tar, diff, Compression::None) };
    read_index(&spec, &mut |_, _| Ok(tar.to_vec()), &BuildOptions::default())
}

fn of_ztoc(ztoc: &[u8], blob: &[u8]) -> Result<LayerIndex, BuildError> {
    let spec =
        LayerRef { format: Format::Soci { index: sha256(b"") }, ..layer_ref(blob, b"", Compression::Gzip) };
    index_of_ztoc(&spec, ztoc, &BuildOptions::default())
}

fn last_place(bytes: &[u8], of: &[u8]) -> usize {
    bytes.windows(of.len()).rposition(|window| window == of).unwrap()
}

fn patched(bytes: &[u8], at: usize, new: &[u8]) -> Vec<u8> {
    [&bytes[..at], new, &bytes[at + new.len()..]].concat()
}

fn assert_is_the_tar(built: &Built) {
    let tar = build(TAR).unwrap();
    // The root is not the layer's to describe.
    assert_eq!(listing(built)[1..], listing(&tar)[1..]);
    for path in ["d/1", "d/5", "d/long", "d/zeros"] {
        assert!(built.content(path) == tar.content(path), "{path}");
    }
}

#[test]
fn batches_of_nydus_and_an_erofs_image_have_the_files_of_their_tar() {
    assert_is_the_tar(&unpacked(&of_rafs(BOOTSTRAP).unwrap(), &[BLOB]).unwrap());
    let image = include_bytes!("foreign/files.erofs");
    assert_is_the_tar(&of_erofs(image, image).unwrap());
    assert_eq!(of_erofs(image, TAR).err().unwrap().fault(), Fault::Content);
}

/// It has `files.tar`, and the files that `sums` lists.
fn assert_has_its_sums(built: &Built) {
    let sums = String::from_utf8(built.content("sums")).unwrap();
    assert_eq!(sums.lines().count(), 3);
    for (sum, path) in sums.lines().map(|line| line.split_once("  ").unwrap()) {
        assert_eq!(sha256(&built.content(path)).to_hex(), sum, "{path}");
    }
    let mut lines = listing(built);
    lines.retain(|line| !line.starts_with("/text/") && !line.starts_with("/sums"));
    assert_eq!(lines[1..], listing(&build(TAR).unwrap())[1..]);
}

#[test]
fn nydus_3_has_its_files_and_its_recorded_reads_as_the_trace() {
    let [tar, first, second] = ["v3.tar", "v3-0.blob", "v3-1.blob"].map(gunzipped);
    let index = of_nydus(&tar, &tar).unwrap();
    assert_eq!(index.spans.blobs[..2], [sha256(&first), sha256(&second)]);
    assert_has_its_sums(&unpacked(&index, &[&first, &second]).unwrap());
    let tree = layer_tree(&index).unwrap();
    let root = tree.node(d7y_image::NodeId::ROOT);
    assert!(root.is_opaque() && root.xattrs.len() == 1, "{root:?}");
    let mut traced =
        Vec::from_iter(index.trace.chunks.iter().map(|chunk| index.spans.places[*chunk as usize]));
    traced.dedup();
    assert!(
        matches!(traced[..], [one, next] if one.blob == 1 && one.range.offset > 0 && next.blob == 0),
        "{traced:?}"
    );
}

#[test]
fn nydus_3_is_held_to_its_diff_id_and_its_blake3() {
    let [tar, first, second] = ["v3.tar", "v3-0.blob", "v3-1.blob"].map(gunzipped);
    let table = last_place(&tar, b"NDBLMETA");
    let damaged = patched(&tar, table + 100, b"?");
    assert_eq!(of_nydus(&damaged, &tar).err().unwrap().fault(), Fault::Content);
    let index = of_nydus(&tar, &tar).unwrap();
    // The first blob is one stored group, so only its digest shows a change, in whichever file.
    for at in (0..index.spans.places[0].range.end() as usize).step_by(997) {
        assert!(unpacked(&index, &[&patched(&first, at, &[!first[at]]), &second]).is_none(), "{at}");
    }
    for (tar, words) in [(damaged, "is damaged"), (patched(&tar, table, b"?"), "lacks the table of a blob")] {
        let error = of_nydus(&tar, &tar).expect_err(words);
        assert!(error.fault() == Fault::NotTaken && error.to_string().contains(words), "{words}: {error}");
    }
}

#[test]
fn a_ztoc_gives_the_tree_of_its_tar_and_no_chunk_needs_two_spans() {
    let [ztoc, blob] = ["soci.ztoc", "soci.blob"].map(gunzipped);
    let index = of_ztoc(&ztoc, &blob).unwrap();
    let (built, expected) = (unpacked(&index, &[&blob]).unwrap(), build(&gunzip(&blob)).unwrap());
    assert_eq!(listing(&built), listing(&expected));
    assert!(layer_tree(&built.index).unwrap() == layer_tree(&expected.index).unwrap());
    // Neighbours share the byte in which a checkpoint lies.
    let fetched: u64 = index.spans.places.iter().map(|span| span.range.length).sum();
    assert!(index.chunks.len() == 5 && fetched <= blob.len() as u64 + 5, "{fetched}");
    // Stored blocks of gzip decode whatever they hold.
    assert!(unpacked(&index, &[&patched(&blob, blob.len() / 2, b"?")]).is_none());
}

#[test]
fn only_an_index_whose_recipes_older_peers_cannot_follow_has_a_later_version() {
    let [tar, ztoc, blob] = ["v3.tar", "soci.ztoc", "soci.blob"].map(gunzipped);
    let table = [(of_rafs(BOOTSTRAP), 1), (of_nydus(&tar, &tar), 3), (of_ztoc(&ztoc, &blob), 2)];
    for (index, version) in table {
        assert_eq!(index.unwrap().encode().unwrap()[8..12], [version, 0, 0, 0]);
    }
}

#[test]
fn a_ztoc_that_cannot_be_followed_is_refused() {
    let [ztoc, blob] = ["soci.ztoc", "soci.blob"].map(gunzipped);
    let (size, record) =
        (last_place(&ztoc, &3_000_001_u64.to_le_bytes()), last_place(&ztoc, b"SCHILY.xattr."));
    let table = [
        (of_ztoc(&ztoc, &blob[1..]), "malformed"),
        (of_ztoc(&ztoc[..ztoc.len() / 2], &blob), "malformed"),
        (of_ztoc(&patched(&ztoc, size, &4_000_000_u64.to_le_bytes()), &blob), "malformed"),
        (of_ztoc(&patched(&ztoc, size, &[0xff; 8]), &blob), "malformed"),
        (of_ztoc(&patched(&ztoc, last_place(&ztoc, b"text/a"), b"../../"), &blob), "out of its root"),
        (of_ztoc(&patched(&ztoc, record, b"GNU.sparse."), &blob), "sparse"),
    ];
    for (index, words) in table {
        let error = index.expect_err(words);
        assert!(error.fault() == Fault::NotTaken && error.to_string().contains(words), "{words}: {error}");
    }
}

#[test]
fn a_manifest_says_which_layers_are_soci_and_which_are_not_for_d7y() {
    const GZIP: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
    let (index, soci) = (sha256(b"").to_string(), "com.amazon.soci.index-digest");
    let table = [
        (GZIP, 10 << 20, soci, "soci"),
        (GZIP, 9 << 20, soci, "tar"),
        (GZIP, 10 << 20, "other", "tar"),
        (GZIP, 10 << 20, "containerd.io/snapshot/stargz/toc.digest", "estargz"),
        ("application/vnd.oci.image.layer.v1.tar+zstd", 10 << 20, soci, "tar"),
        ("application/vnd.oci.image.layer.v1.tar+gzip+encrypted", 1, "other", "a layer is encrypted"),
        (GZIP, 1, "containerd.io/snapshot/overlaybd/blob-digest", "a layer is a block device of overlaybd"),
    ];
    for (media_type, size, annotated, expected) in table {
        let annotation = |name: &str| (name == annotated).then_some(&index);
        let said = match Format::of(media_type, annotation) {
            Ok((format, compression)) => format.in_image(compression, size, annotation).to_string(),
            Err(error) => error.to_string(),
        };
        assert!(said.starts_with(expected), "{said}");
    }
}

#[test]
fn no_bit_of_a_frame_changes_its_chunk_unnoticed() {
    let index = of_rafs(BOOTSTRAP).unwrap();
    let (chunk, mut frame) = (&index.chunks[0], index.spans.frame(0, 0, BLOB).unwrap());
    let right = decode_span(chunk, &frame).unwrap();
    for at in 0..frame.len() {
        frame[at] ^= 1 << (at % 8);
        assert!(decode_span(chunk, &frame).is_none_or(|data| data == right), "{at}");
        frame[at] ^= 1 << (at % 8);
    }
}

#[test]
fn what_is_not_taken_is_said_by_name() {
    let file =
        |size: u64| json!({ "name": "a", "type": "reg", "size": size, "offset": 1, "digest": sha256(b"") });
    let far = |n: u32| json!({ "name": "a", "type": "reg", "size": 1, "offset": 1 + n % 2 * 9999, "innerOffset": 35 << 20, "digest": sha256(b"") });
    let xattrs: Value = (0..2000).map(|n| (format!("user.{n}"), "")).collect();
    let compressed = include_bytes!("foreign/compressed.erofs");
    let table = [
        (of_toc(&(0..2000).map(far).collect(), 20_000).err(), "expands to far more"),
        (of_toc(&json!([{ "name": "a", "type": "dir", "xattrs": xattrs }]), 99).err(), "malformed"),
        (of_rafs(include_bytes!("foreign/encrypted.boot")).err(), "encrypted"),
        (of_rafs(include_bytes!("foreign/files.erofs")).err(), "Nydus 3"),
        (of_rafs(&BOOTSTRAP[..9000]).err(), "malformed"),
        (of_erofs(compressed, compressed).err(), "without -z"),
        (of_toc(&json!([file(18 << 20)]), 99).err(), "larger than 16 MiB"),
        (of_toc(&json!([file(u64::MAX)]), 99).err(), "larger than 16 MiB"),
        (of_toc(&json!([file(1)]), 1).err(), "malformed"),
        (of_toc(&json!([file(9), { "type": "chunk", "chunkOffset": 10 }]), 99).err(), "malformed"),
        (of_toc(&json!([{ "name": "a", "type": "reg", "size": 1 }]), 99).err(), "without a digest"),
        (of_toc(&json!([{ "name": "../a", "type": "dir" }]), 99).err(), "out of its root"),
        (of_toc(&json!(vec![file(16 << 20); 17_000]), 16 << 20).err(), "uncompressed"),
    ];
    for (error, words) in table {
        let error = error.expect(words);
        assert!(error.fault() == Fault::NotTaken && error.to_string().contains(words), "{words}: {error}");
    }
}

#[derive(Debug, Clone, Copy)]
enum Stored {
    Alone,
    WithThePartBefore,
    AsZeros,
}

/// The table of contents, the blob, and the content of files that are cut into these parts.
fn chunked(files: &[Vec<(usize, Stored)>]) -> (Value, Vec<u8>, Vec<Vec<u8>>) {
    let (mut entries, mut blob, mut member, mut contents) = (Vec::new(), Vec::new(), vec![0], Vec::new());
    for (name, parts) in files.iter().enumerate() {
        let (size, mut content): (usize, _) = (parts.iter().map(|(bytes, _)| bytes).sum(), Vec::new());
        for (bytes, stored) in parts {
            if !matches!(stored, Stored::WithThePartBefore) {
                blob.extend(zstd::bulk::compress(&std::mem::take(&mut member), 1).unwrap());
            }
            let mut data = vec![0; *bytes];
            let is_zeros = matches!(stored, Stored::AsZeros);
            if !is_zeros {
                blake3::Hasher::new().update(&entries.len().to_le_bytes()).finalize_xof().fill(&mut data);
            }
            entries.push(json!({
                "name": name.to_string(), "type": if content.is_empty() { "reg" } else { "chunk" }, "size": size,
                "offset": blob.len(), "innerOffset": member.len(), "chunkOffset": content.len(),
                "chunkDigest": sha256(&data), "chunkType": if is_zeros { "zeros" } else { "" },
            }));
            member.extend_from_slice(&data);
            content.extend_from_slice(&data);
        }
        contents.push(content);
    }
    blob.extend(zstd::bulk::compress(&member, 1).unwrap());
    (entries.into(), blob, contents)
}

fn part() -> impl Strategy<Value = (usize, Stored)> {
    let bytes = prop_oneof![4 => 1..5000_usize, 3 => (1..20_usize).prop_map(|blocks| blocks * 4096), 1 => 1..1_200_000_usize];
    (bytes, prop::sample::select(&[Stored::Alone, Stored::Alone, Stored::WithThePartBefore, Stored::AsZeros]))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]
    #[test]
    fn files_come_out_whole_however_they_were_cut(files in prop::collection::vec(prop::collection::vec(part(), 1..7), 0..7)) {
        let (entries, blob, contents) = chunked(&files);
        let index = of_toc(&entries, blob.len() as u64).unwrap();
        prop_assert!(index == of_toc(&entries, blob.len() as u64).unwrap());
        let built = unpacked(&index, &[&blob]).unwrap();
        for (name, expected) in contents.iter().enumerate() {
            prop_assert!(built.content(&name.to_string()) == *expected, "file {name}");
        }
    }
}

/// Older builders write 0 for a listed path that the image lacks.
#[test]
fn a_prefetch_table_may_name_hard_links_symlinks_and_nothing() {
    let (long_and_hard, symlink) = (133, 145);
    let with_table = |inodes: &[u32]| {
        let table = Vec::from_iter(inodes.iter().flat_map(|inode| inode.to_le_bytes()));
        let place = [&(BOOTSTRAP.len() as u64).to_le_bytes()[..], &(table.len() as u32).to_le_bytes()];
        of_rafs(&[patched(BOOTSTRAP, 1152 + 40, &place.concat()), table].concat()).unwrap()
    };
    assert!(with_table(&[0, symlink, u32::MAX]).spans.prefetch.is_empty());
    let index = with_table(&[0, long_and_hard, long_and_hard]);
    let tree = layer_tree(&index).unwrap();
    let file = tree.node(tree.lookup(b"hard").unwrap());
    let d7y_image::NodeKind::Regular { device_offset, size } = file.kind else { panic!("{file:?}") };
    let chunks = index.chunks_in(ByteRange::new(device_offset, size));
    assert_eq!(index.spans.prefetch, Vec::from_iter(chunks.map(|number| number as u32)));
    assert_is_the_tar(&unpacked(&index, &[BLOB]).unwrap());
}
