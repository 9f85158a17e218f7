//! Nydus bootstraps, tables of contents, ztocs, EROFS images, recipes: whatever is taken gives an index that every node can open.

use std::cell::RefCell;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use d7y_image::{
    BuildOptions, Chunk, ChunkSink, Codec, LayerIndex, Limits, build_erofs_layer, decode_span, index_of_rafs,
    index_of_toc, index_of_ztoc, layer_tree, read_index,
};
use d7y_types::{ByteRange, ChunkHash, Compression, Format, LayerRef};

use crate::fixture::{gunzip, layer_ref, sha256};
use crate::layer::signed;
use crate::seeds::Seeds;

const BOOTSTRAP: &[u8] = include_bytes!("../../../proto/image/tests/foreign/batch.boot");
const BLOB: &[u8] = include_bytes!("../../../proto/image/tests/foreign/batch.blob");
const EROFS: &[u8] = include_bytes!("../../../proto/image/tests/foreign/files.erofs");
const NYDUS_V3: &[u8] = include_bytes!("../../../proto/image/tests/foreign/v3.tar.gz");
const ZTOC: &[u8] = include_bytes!("../../../proto/image/tests/foreign/files.ztoc.gz");
const ZTOC_BLOB_BYTES: u64 = 684;

/// In an input the first stands for the second: blocks and windows are mostly zeros, and longer than the fuzzer's inputs.
const ZEROS: [&[u8]; 2] = [b"ZERO", &[0; 256]];

fn replaced(mut bytes: &[u8], old: &[u8], new: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    while let Some((first, rest)) = bytes.split_at_checked(1) {
        let (part, rest) = bytes.strip_prefix(old).map_or((first, rest), |rest| (new, rest));
        out.extend(part);
        bytes = rest;
    }
    out
}

/// The seed of a fixture in gzip, which the parser takes.
fn squeezed(gzip: &[u8], parse: fn(&[u8]) -> Option<LayerIndex>) -> Seeds {
    let seed = replaced(&gunzip(gzip), ZEROS[1], ZEROS[0]);
    assert!(parse(&seed).is_some());
    vec![seed]
}

fn options() -> BuildOptions {
    let limits = Limits { metadata_bytes: 1 << 20, uncompressed_bytes: 64 << 20, ..Limits::default() };
    BuildOptions { limits, ..BuildOptions::default() }
}

fn assert_opens(index: LayerIndex) {
    let signed = signed(&index);
    let decoded = LayerIndex::decode(&signed).expect("what was made can be decoded");
    layer_tree(&decoded).expect("and mounted");
    assert!(
        decoded.chunks == index.chunks && LayerIndex::spans_in(&signed).unwrap_or_default() == index.spans
    );
}

fn of_rafs(blob: &[u8], bootstrap: &[u8]) -> Option<LayerIndex> {
    let read = &mut |_, range: ByteRange| {
        Ok(blob.get(range.offset as usize..range.end() as usize).unwrap_or_default().to_vec())
    };
    index_of_rafs(&layer_ref(b"", b"", Compression::None), bootstrap, read, &options()).ok()
}

pub fn rafs_seeds() -> Seeds {
    vec![[BLOB, BOOTSTRAP].concat()]
}

/// A blob, then the bootstrap.
pub fn rafs(data: &[u8]) {
    let Some((blob, bootstrap)) = data.split_at_checked(BLOB.len()) else { return };
    of_rafs(blob, bootstrap).into_iter().for_each(assert_opens);
}

fn of_nydus_v3(data: &[u8]) -> Option<LayerIndex> {
    let tar = replaced(data, ZEROS[0], ZEROS[1]);
    let spec = LayerRef { format: Format::NydusBootstrap, ..layer_ref(&tar, &tar, Compression::None) };
    read_index(&spec, &mut |_, _| Ok(tar.clone()), &options()).ok()
}

pub fn nydus_v3_seeds() -> Seeds {
    squeezed(NYDUS_V3, of_nydus_v3)
}

/// The layer of a bootstrap.
pub fn nydus_v3(data: &[u8]) {
    of_nydus_v3(data).into_iter().for_each(assert_opens);
}

fn of_ztoc(data: &[u8]) -> Option<LayerIndex> {
    let format = Format::Soci { index: sha256(b"") };
    let spec = LayerRef { format, size: ZTOC_BLOB_BYTES, ..layer_ref(b"", b"", Compression::Gzip) };
    index_of_ztoc(&spec, &replaced(data, ZEROS[0], ZEROS[1]), &options()).ok()
}

pub fn ztoc_seeds() -> Seeds {
    squeezed(ZTOC, of_ztoc)
}

pub fn ztoc(data: &[u8]) {
    of_ztoc(data).into_iter().for_each(assert_opens);
}

pub fn toc_seeds() -> Seeds {
    let digest = sha256(b"");
    let entries = serde_json::json!([
        { "name": "d/", "type": "dir", "mode": 493, "modtime": "2026-01-02T03:04:05.6+01:00", "xattrs": { "user.a": "Yg==" } },
        { "name": "d/f", "type": "reg", "size": 3_000_000, "offset": 100, "chunkDigest": digest },
        { "type": "chunk", "offset": 9000, "chunkOffset": 1_500_001, "chunkType": "zeros" },
        { "type": "chunk", "offset": 9100, "chunkOffset": 1_600_000, "innerOffset": 7, "chunkDigest": digest },
        { "name": ".prefetch.landmark", "type": "reg", "size": 1, "offset": 20_000, "digest": digest },
        { "name": "l", "type": "symlink", "linkName": "d" },
        { "name": "l/h", "type": "hardlink", "linkName": "d/f", "uid": 1 },
        { "name": ".wh.c", "type": "char", "devMajor": 1, "devMinor": 3 },
    ]);
    vec![format!(r#"{{"version":1,"entries":{entries}}}"#).into()]
}

pub fn toc(data: &[u8]) {
    let format = Format::Estargz { toc: sha256(b"") };
    let spec = LayerRef { format, size: u64::MAX, ..layer_ref(b"", b"", Compression::Gzip) };
    index_of_toc(&spec, data, &options()).into_iter().for_each(assert_opens);
}

pub fn erofs_seeds() -> Seeds {
    vec![EROFS.into()]
}

pub fn erofs(data: &[u8]) {
    let (spec, scratch) = (layer_ref(data, data, Compression::None), Memory::default());
    build_erofs_layer(&spec, data, &scratch, &mut Memory::default(), &options())
        .into_iter()
        .for_each(assert_opens);
}

pub fn layer_file_seeds() -> Seeds {
    // RFC 8878: a frame that is 512 zeros, and one to skip, with a footer of zstd:chunked that names the first.
    let zeros = [0x28, 0xb5, 0x2f, 0xfd, 0, 0, 0x03, 0x10, 0, 0];
    let footer = [0, zeros.len() as u64, 512, 1].map(u64::to_le_bytes).concat();
    let chunked = [&zeros[..], &[0x50, 0x2a, 0x4d, 0x18, 40, 0, 0, 0], &footer, b"GnUlInUx"].concat();
    vec![EROFS.into(), BOOTSTRAP.into(), chunked]
}

pub fn layer_file(data: &[u8]) {
    let wrapped = d7y_image::wrap_bootstrap(data).expect("memory can be read");
    let blob = wrapped.as_deref().unwrap_or(data);
    if let Ok(layer) = d7y_image::describe_layer(std::io::Cursor::new(blob), &options()) {
        assert_eq!((layer.digest, layer.size), (sha256(blob), blob.len() as u64));
    }
}

pub fn recipe_seeds() -> Seeds {
    let index = of_rafs(BLOB, BOOTSTRAP).expect("a test has read it");
    (0..index.chunks.len() as u32).filter_map(|chunk| index.spans.frame(chunk, 0, BLOB)).collect()
}

/// A frame from a peer that has made the chunk's record too.
pub fn recipe(data: &[u8]) {
    let Some((length, rest)) = data.split_first_chunk() else { return };
    let recipe = rest.get(..u32::from_le_bytes(*length) as usize).unwrap_or_default();
    let (hash, frame_bytes) = (ChunkHash(blake3::derive_key("d7y recipe 1", recipe)), data.len() as u32);
    let chunk = Chunk { device_block: 0, blocks: 9, pack_offset: 0, frame_bytes, codec: Codec::Span, hash };
    assert!(decode_span(&chunk, data).is_none_or(|data| data.len() as u64 == chunk.bytes()));
}

/// A file that is written front to back; as a sink it keeps nothing.
#[derive(Default)]
struct Memory(RefCell<Vec<u8>>);

impl FileExt for Memory {
    fn read_at(&self, out: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.borrow().get(offset as usize..).unwrap_or_default().read(out)
    }

    fn write_at(&self, bytes: &[u8], _: u64) -> io::Result<usize> {
        self.0.borrow_mut().extend(bytes);
        Ok(bytes.len())
    }
}

impl ChunkSink for Memory {
    fn chunk(&mut self, _: u32, _: &Chunk, _: &[u8], _: &[u8]) -> io::Result<()> {
        Ok(())
    }
}
