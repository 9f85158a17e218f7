//! Builds layers and looks at what came of them.

use std::collections::HashMap;
use std::io::{self, Write};
use std::sync::LazyLock;

use d7y_image::{
    BuildOptions, Checkpoint, Chunk, ChunkSink, Codec, EntryKind, Extent, LayerIndex, Limits, MAX_PATH_BYTES,
    Node, NodeId, NodeKind, TarError, TarReader, Tree, build_layer, layer_tree, read_bootstrap,
    rebuild_layer, write_bootstrap,
};
use d7y_types::{ByteRange, Compression};

use crate::fixture::{Item, layer_ref, set_checksum, sha256, tar};

/// With zeros in the place of the trailer, at which `TrustedKeys` has looked before.
pub fn signed(index: &LayerIndex) -> Vec<u8> {
    [index.encode().expect("an index that was built or decoded can be encoded"), vec![0; 96]].concat()
}

/// Small enough that no input costs seconds.
fn options() -> BuildOptions {
    let limits = Limits {
        entries: 4096,
        metadata_bytes: 1 << 20,
        uncompressed_bytes: 8 << 20,
        expansion_ratio: 100,
        ratio_from_bytes: 1 << 20,
        chunks: 4096,
        ..Limits::default()
    };
    BuildOptions { zstd_level: Some(1), limits, ..BuildOptions::default() }
}

/// Reads an archive to its end.
pub fn read(archive: &[u8]) -> Result<(), TarError> {
    let mut reader = TarReader::new(archive);
    let mut buffer = vec![0; 4096];
    while let Some(entry) = reader.next_entry()? {
        assert!(entry.path.len() <= MAX_PATH_BYTES && reader.entry_offset() < archive.len() as u64);
        let mut length = 0_u64;
        while let Some(extent) = reader.next_extent() {
            let (Extent::Data(bytes) | Extent::Hole(bytes)) = extent;
            length = length.checked_add(bytes).expect("extents lie within a file");
            let mut left = if matches!(extent, Extent::Data(_)) { bytes } else { 0 };
            while left > 0 {
                let part = left.min(buffer.len() as u64);
                reader.read_data(&mut buffer[..part as usize])?;
                left -= part;
            }
        }
        if let EntryKind::Regular { size } = entry.kind {
            assert_eq!(length, size, "extents make up the file");
        }
    }
    Ok(())
}

/// What builds is described truthfully and survives every way that it takes from there.
pub fn build(blob: &[u8], compression: Compression) {
    let mut spec = layer_ref(blob, &[], compression);
    if compression == Compression::None {
        spec.diff_id = spec.digest;
    }
    let mut chunks = Chunks::default();
    let Ok(index) = build_layer(&spec, blob, &mut chunks, &options()) else { return };
    assert_eq!((index.layer, index.diff_id), (sha256(blob), spec.diff_id));
    assert_eq!(index.chunks, chunks.0);
    assert_eq!(LayerIndex::decode(&signed(&index)).expect("what was built can be decoded"), index);

    let tree = layer_tree(&index).expect("what was built can be read");
    for id in (0..tree.node_count() as u32).map(NodeId) {
        if let NodeKind::Regular { device_offset, size } = tree.node(id).kind {
            assert!(ByteRange::new(device_offset, size).end() <= index.device_bytes(), "past the device");
        }
    }
    let again = write_bootstrap(&tree).expect("and written again");
    let again = read_bootstrap(&again.bytes).expect("and read again");
    assert_eq!(Names::of(&tree), Names::of(&again));
}

/// A layer whose index is known, and its blob.
pub struct Known {
    pub index: LayerIndex,
    pub blob: Vec<u8>,
    checkpoints: Vec<Checkpoint>,
}

/// The same every time: the plain one, then the compressed one.
pub fn known() -> &'static [Known; 2] {
    static KNOWN: LazyLock<[Known; 2]> = LazyLock::new(|| {
        let words: Vec<u8> =
            (0..30_000_u64).flat_map(|n| format!("{:x} ", n * n % 65_521).into_bytes()).collect();
        let items = [("a", &words[..9000]), ("b", &words), ("c", &[0; 70_000]), ("d", &words[5..])];
        let tar = tar(&items.map(|(name, content)| Item::file(name, content)));
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        gzip.write_all(&tar).expect("memory takes it");
        let blobs = [(tar.clone(), Compression::None), (gzip.finish().expect("the same"), Compression::Gzip)];
        blobs.map(|(blob, compression)| {
            let options = BuildOptions { checkpoint_every: 20_000, ..options() };
            let spec = layer_ref(&blob, &tar, compression);
            let index = build_layer(&spec, &*blob, &mut Chunks::default(), &options).expect("a good layer");
            let mut checkpoints: Vec<_> =
                (0..index.chunks.len() as u32).filter_map(|n| index.checkpoints.before(n).cloned()).collect();
            checkpoints.dedup();
            assert!(!checkpoints.is_empty(), "{compression:?}");
            Known { index, blob, checkpoints }
        })
    });
    &KNOWN
}

/// One of all checkpoints.
pub fn checkpoint(choice: usize) -> (&'static Known, &'static Checkpoint) {
    let all: Vec<_> =
        known().iter().flat_map(|layer| layer.checkpoints.iter().map(move |from| (layer, from))).collect();
    all[choice % all.len()]
}

/// What is made of any bytes is what the index says, or nothing.
pub fn rebuild(layer: &Known, from: &Checkpoint, blob: &[u8]) {
    let mut again = Again { known: &layer.index.chunks, next: from.chunk() };
    let rebuilt = rebuild_layer(from, &layer.index.chunks, blob, &mut again, &options());
    let is_all = again.next as usize == layer.index.chunks.len();
    assert!(is_all || rebuilt.is_err() || blob != &layer.blob[from.blob_offset() as usize..]);
}

struct Again<'k> {
    known: &'k [Chunk],
    next: u32,
}

impl ChunkSink for Again<'_> {
    fn chunk(&mut self, number: u32, chunk: &Chunk, _: &[u8], _: &[u8]) -> io::Result<()> {
        assert_eq!(number, self.next);
        if self.known.get(number as usize).is_none_or(|known| known.hash != chunk.hash) {
            return Err(io::Error::other("another chunk"));
        }
        self.next += 1;
        Ok(())
    }
}

/// The archive with the checksums that its headers should have.
pub fn repaired(archive: &[u8]) -> Vec<u8> {
    let mut archive = archive.to_vec();
    for block in archive.as_chunks_mut::<512>().0 {
        if block[257..262] == *b"ustar" {
            set_checksum(block);
        }
    }
    archive
}

#[derive(Default)]
struct Chunks(Vec<Chunk>);

impl ChunkSink for Chunks {
    fn chunk(&mut self, number: u32, chunk: &Chunk, frame: &[u8], data: &[u8]) -> io::Result<()> {
        assert_eq!(number as usize, self.0.len());
        let decoded = Chunk::decode(&chunk.encode(), self.0.last()).expect("what was made can be announced");
        assert_eq!(decoded, *chunk);
        if chunk.codec != Codec::Zero {
            assert!(d7y_store::decode_chunk(chunk, frame).expect("and decoded") == data);
        }
        self.0.push(*chunk);
        Ok(())
    }
}

/// A tree by its names: what two trees have in common whatever their numbers are.
#[derive(Debug, PartialEq, Eq)]
pub struct Names(Vec<(Vec<u8>, Named)>);

#[derive(Debug, PartialEq, Eq)]
enum Named {
    New(Node),
    /// Of the node that has this name too.
    Again(Vec<u8>),
}

impl Names {
    pub fn of(tree: &Tree) -> Self {
        let (mut names, mut seen) = (Vec::new(), HashMap::new());
        let mut open = vec![(NodeId::ROOT, Vec::new())];
        while let Some((id, path)) = open.pop() {
            if let Some(first) = seen.get(&id) {
                names.push((path, Named::Again(Vec::clone(first))));
                continue;
            }
            seen.insert(id, path.clone());
            let mut node = Node { nid: 0, ..tree.node(id).clone() };
            node.xattrs.sort();
            if let NodeKind::Directory { children, implied } = &mut node.kind {
                *implied = false;
                let children = std::mem::take(children).into_iter().rev();
                open.extend(children.map(|(name, child)| (child, [&path[..], b"/", &name].concat())));
            }
            names.push((path, Named::New(node)));
        }
        Self(names)
    }
}
