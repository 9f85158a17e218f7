//! Nydus images, RAFS version 6: an EROFS image of the whole tree, with tables of its blobs and chunks behind the superblock.
//!
//! The image becomes one layer with an opaque root. Its files lie on the device in the order of their data in the blobs.

use std::collections::{HashMap, HashSet};

use d7y_types::{BLOCK_BYTES, ByteRange, LayerRef, Sha256Digest};
use nydus_format::blob::{BlobMetadata, BlobMetadataHeader};

use super::layout::{File, Layout, MAX_SLICES, ReadRange, read_metadata};
use super::rafs_blob::{BLOB_BYTES, Blob, CHUNK_INFO_BYTES, MALFORMED};
use crate::bootstrap::{COMPAT_RAFS_V6, FileExtent, Foreign, RAFS_SUPER_OFFSET, read_foreign};
use crate::build::{BuildError, BuildOptions, Limit, assemble, read_files_of};
use crate::fields::Fields;
use crate::index::{LayerIndex, MAX_BOOTSTRAP_BYTES};
use crate::layer::escape_xattrs;
use crate::recipe::{Algorithm, Slice};
use crate::tar::FoundFile;
use crate::tree::{NodeId, OPAQUE_XATTR, Tree};

pub(crate) const RAFS_BOOTSTRAP: &str = "image/image.boot";
pub(super) const V5_MAGIC: &[u8] = b"SFAR";
const TARFS: u64 = 0x200;
const MAX_CHUNK_BYTES: u32 = 16 << 20;

/// The chunks of all blobs, by device and offset there.
pub(super) type Slices = HashMap<(u8, u64), Slice>;

/// The tables of an image of either version.
pub(super) struct Tables<'a> {
    pub blobs: Vec<Sha256Digest>,
    pub slices: Slices,
    /// A chunk of so many zeros is not fetched.
    pub zeros_bytes: u32,
    /// Numbers of inodes.
    pub prefetch: &'a [u8],
}

/// The bootstrap in a layer, and the tables of blobs that stand beside one of Nydus 3; proven by the layer's digest and diff id.
pub(super) fn unwrap(
    spec: &LayerRef,
    read: ReadRange<'_>,
    options: &BuildOptions,
) -> Result<(Vec<u8>, Vec<FoundFile>), BuildError> {
    let blob = read_metadata(read, spec.digest, ByteRange::new(0, spec.size))?;
    let is_wanted =
        |name: &[u8]| name == RAFS_BOOTSTRAP.as_bytes() || name.ends_with(BlobMetadata::SUFFIX.as_bytes());
    let mut files = read_files_of(spec, &*blob, is_wanted, MAX_BOOTSTRAP_BYTES as u64, options)?;
    let at =
        files.iter().position(|(name, _)| name == RAFS_BOOTSTRAP.as_bytes()).ok_or(BuildError::Metadata(
            "it is labelled as a Nydus bootstrap, but image/image.boot is missing or larger than 256 MiB",
        ))?;
    let (_, image) = files.remove(at);
    files.retain(|(_, content)| BlobMetadataHeader::has_magic(content));
    Ok((image, files))
}

/// The index of an image from its bootstrap, which the caller has verified. Blobs with batches, and those that refer to gzip layers,
/// have tables of their own, which are read.
pub fn index_of_rafs(
    spec: &LayerRef,
    image: &[u8],
    read: ReadRange<'_>,
    options: &BuildOptions,
) -> Result<LayerIndex, BuildError> {
    let head = extended_superblock(image)?;
    let table = |at, bytes| Fields::within(image, head.u64(at), bytes).map(|table| table.0).ok_or(MALFORMED);
    let records = table(8, head.u32(16).into())?.as_chunks::<BLOB_BYTES>().0.iter().take(u8::MAX.into());
    let blobs = (0..).zip(records).map(|(number, record)| Blob::parse(number, Fields(record)));
    let blobs = blobs.collect::<Result<Vec<_>, _>>()?;
    let tables = Tables {
        blobs: blobs.iter().map(|blob| blob.digest).collect(),
        slices: slices(&blobs, table(24, head.u64(32))?, read)?,
        zeros_bytes: head.u32(20),
        prefetch: table(40, head.u32(48).into())?,
    };
    index_of_tables(spec, image, &tables, options)
}

/// The tree of a bootstrap with the chunks of its tables.
pub(super) fn index_of_tables(
    spec: &LayerRef,
    image: &[u8],
    tables: &Tables<'_>,
    options: &BuildOptions,
) -> Result<LayerIndex, BuildError> {
    let read_at = |at, out: &mut [u8]| {
        Fields::within(image, at, out.len() as u64).map(|part| out.copy_from_slice(part.0))
    };
    let Foreign { mut tree, files } =
        read_foreign(&read_at, options.limits.of_tree()).map_err(BuildError::Metadata)?;
    let prefetched = prefetched(&tree, tables.prefetch);
    let zeros = vec![0; tables.zeros_bytes as usize];
    let zeros = [Algorithm::Blake3, Algorithm::Sha256].map(|algorithm| algorithm.digest(&zeros));
    let mut layout = Layout::new(tables.blobs.clone(), &options.limits);
    let mut left = MAX_SLICES;
    for (extents, nodes) in files {
        let mut file = file(&extents, tables, &mut left)?;
        file.slices.retain(|(_, slice)| zeros.get(slice.algorithm as usize) != Some(&slice.digest));
        file.is_prefetched = nodes.iter().any(|node| prefetched.contains(node));
        tree.place(&nodes, layout.add(&file)?);
    }
    // These are notes for Nydus's own daemon.
    tree.node_mut(NodeId::ROOT).xattrs.retain(|(name, _)| !name.starts_with(b"trusted.nydus."));
    tree.nodes.iter_mut().for_each(escape_xattrs);
    tree.node_mut(NodeId::ROOT).set_xattr(OPAQUE_XATTR, b"y");
    let (chunks, spans) = layout.finish()?;
    Ok(LayerIndex { spans, ..assemble(spec, &tree, chunks)? })
}

fn extended_superblock(image: &[u8]) -> Result<Fields<'_>, BuildError> {
    let refuse = |why| Err(BuildError::Metadata(why));
    if image.starts_with(V5_MAGIC) {
        return refuse("it is a Nydus image of RAFS version 5; convert it again with --fs-version 6");
    }
    let head = Fields::within(image, RAFS_SUPER_OFFSET as u64, 256).ok_or(MALFORMED)?;
    if Fields(image).u32(1024 + 8) & COMPAT_RAFS_V6 == 0 {
        return refuse(
            "its bootstrap is neither RAFS version 6 nor Nydus 3 with the compressor zstd, lz4 or none; run the image that it was converted from",
        );
    }
    if head.u64(0) & TARFS != 0 {
        return refuse(
            "it is a Nydus tarfs image, whose data has no digests; run the image that it was converted from",
        );
    }
    if head.u32(20) > MAX_CHUNK_BYTES { Err(MALFORMED) } else { Ok(head) }
}

fn slices(blobs: &[Blob<'_>], table: &[u8], read: ReadRange<'_>) -> Result<Slices, BuildError> {
    let (records, _) = table.as_chunks::<CHUNK_INFO_BYTES>();
    let mut infos: Vec<_> = records.iter().map(|record| Fields(record)).take(MAX_SLICES).collect();
    infos.sort_by_key(|info| info.u32(32));
    let (mut slices, mut budget) = (Slices::with_capacity(infos.len()), MAX_BOOTSTRAP_BYTES as u64);
    for infos in infos.chunk_by(|one, next| one.u32(32) == next.u32(32)) {
        let number = infos[0].u32(32);
        let blob = blobs.get(number as usize).ok_or(MALFORMED)?;
        let contexts = blob.contexts(read, &mut budget)?;
        for info in infos {
            slices.insert((number as u8 + 1, info.u64(56)), blob.slice(*info, &contexts).ok_or(MALFORMED)?);
        }
    }
    Ok(slices)
}

/// One extent stands for all chunks of a file where they lie one after another.
fn file<'a>(
    extents: &[FileExtent],
    tables: &'a Tables<'_>,
    left: &mut usize,
) -> Result<File<'a>, BuildError> {
    let mut file = File { size: 0, slices: Vec::new(), is_prefetched: false };
    for extent in extents {
        let mut done = 0;
        while let Some((device, offset)) = extent.place.filter(|_| done < extent.bytes) {
            let slice = tables.slices.get(&(device, offset + done));
            let slice = slice.ok_or(BuildError::Metadata("its bootstrap has a chunk without a digest"))?;
            if !(1..=extent.bytes - done).contains(&slice.bytes.into()) || !done.is_multiple_of(BLOCK_BYTES) {
                return Err(MALFORMED);
            }
            *left = left.checked_sub(1).ok_or(BuildError::Limit(Limit::Chunks(MAX_SLICES as u32)))?;
            file.slices.push((file.size + done, slice));
            done += u64::from(slice.bytes);
        }
        file.size += extent.bytes;
    }
    Ok(file)
}

/// All in and below the inodes of the prefetch table. Converters name the root when nobody has named anything, which says nothing.
fn prefetched(tree: &Tree, table: &[u8]) -> HashSet<NodeId> {
    let named: HashSet<u64> = table
        .as_chunks()
        .0
        .iter()
        .take(tree.node_count())
        .map(|nid| u32::from_le_bytes(*nid).into())
        .collect();
    let all = (1..tree.node_count() as u32).map(NodeId);
    let mut open: Vec<_> = all.filter(|id| named.contains(&tree.node(*id).nid)).collect();
    let mut found = HashSet::new();
    while let Some(id) = open.pop() {
        if found.insert(id) {
            open.extend(tree.children(id).into_iter().flat_map(|children| children.values()));
        }
    }
    found
}
