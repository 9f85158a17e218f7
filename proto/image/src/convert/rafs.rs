//! A Nydus image of RAFS version 6: a blob for each layer, which depends on no other layer, and a bootstrap of the whole tree.
//!
//! The bootstrap is our EROFS image with the tables of blobs and chunks behind it, each from a block boundary.

use std::io::Write;
use std::os::unix::fs::FileExt;

use d7y_types::{BLOCK_BYTES, Sha256Digest};
use flate2::Compression;
use flate2::write::GzEncoder;

use super::flatten::{LayerNode, flatten};
use super::rafs_blob::{FileChunks, WrittenBlob, write_blob};
use super::{ConvertError, Hashed, PART_BYTES, write_last_file};
use crate::bootstrap::{RAFS_SLOTS_OFFSET, RAFS_SUPER_OFFSET, write_rafs_inodes};
use crate::fields::record;
use crate::seekable::RAFS_BOOTSTRAP;
use crate::tree::{NodeKind, Tree};

/// BLAKE3, owners as they stand, extended attributes, zstd, digests in the blobs.
const FLAGS: u64 = 0x4 | 0x10 | 0x20 | 0x80 | 0x100;
/// An inode has a byte for the number of a device, and nydusd keeps two numbers for itself.
const MAX_BLOBS: usize = 254;

/// An image that takes its layers one by one, from the lowest.
#[derive(Default)]
pub struct RafsImage {
    layers: Vec<RafsLayer>,
    blobs: Vec<WrittenBlob>,
}

struct RafsLayer {
    tree: Tree,
    /// The number of its blob, and its files there.
    content: Option<(usize, FileChunks)>,
}

impl RafsImage {
    /// Writes the layer's blob, and gives its digest if the image is to list it: not for a layer without content, nor a second time.
    pub fn add_layer(
        &mut self,
        mut tree: Tree,
        device: &impl FileExt,
        out: impl Write,
    ) -> Result<Option<Sha256Digest>, ConvertError> {
        tree.inherit_implied(&self.layers.iter().rev().map(|layer| &layer.tree).collect::<Vec<_>>());
        let listed = self.blobs.len();
        let content = write_blob(&tree, device, out)?.map(|(blob, files)| {
            let known = self.blobs.iter().position(|known| known.digest == blob.digest);
            self.blobs.extend(known.is_none().then_some(blob));
            (known.unwrap_or(listed), files)
        });
        self.layers.push(RafsLayer { tree, content });
        if self.blobs.len() > MAX_BLOBS {
            return Err(ConvertError::TooMany("254 layers with content"));
        }
        Ok(self.blobs.get(listed).map(|blob| blob.digest))
    }

    /// Writes the last layer, a tar in gzip with the bootstrap, and gives its diff id.
    pub fn finish(self, out: impl Write) -> Result<Sha256Digest, ConvertError> {
        let mut tar = Hashed::new(GzEncoder::new(out, Compression::default()));
        write_last_file(&mut tar, RAFS_BOOTSTRAP, &self.bootstrap()?)?;
        let diff_id = tar.digest();
        tar.into_inner().finish()?;
        Ok(diff_id)
    }

    fn bootstrap(&self) -> Result<Vec<u8>, ConvertError> {
        let (tree, sources) = flatten(&self.layers.iter().map(|layer| &layer.tree).collect::<Vec<_>>());
        let indexes = sources.into_iter().filter_map(|(source, id)| Some((id, self.chunk_indexes(source)?)));
        let mut image = write_rafs_inodes(&tree, self.blobs.len() as u8, indexes)?;
        let blobs = || (0..).zip(&self.blobs);
        let mut table = |records: Vec<u8>| {
            let at = image.len() as u64;
            image.extend(&records);
            image.resize(image.len().next_multiple_of(BLOCK_BYTES as usize), 0);
            (at, records.len() as u64)
        };
        let blob_table = table(blobs().flat_map(|(number, blob)| blob.record(number)).collect());
        let chunk_table =
            table(blobs().flat_map(|(number, blob)| blob.chunk_records(number)).flatten().collect());
        let head: [u8; RAFS_SLOTS_OFFSET - RAFS_SUPER_OFFSET] = record(&[
            (0, &FLAGS.to_le_bytes()),
            (8, &blob_table.0.to_le_bytes()),
            (16, &(blob_table.1 as u32).to_le_bytes()),
            (20, &(PART_BYTES as u32).to_le_bytes()),
            (24, &chunk_table.0.to_le_bytes()),
            (32, &chunk_table.1.to_le_bytes()),
        ]);
        let slot = |blob: &WrittenBlob| {
            record::<128>(&[(0, blob.digest.to_hex().as_bytes()), (64, &blob.blocks().to_le_bytes())])
        };
        let head: Vec<_> = head.into_iter().chain(self.blobs.iter().flat_map(slot)).collect();
        image[RAFS_SUPER_OFFSET..][..head.len()].copy_from_slice(&head);
        Ok(image)
    }

    /// Of a file with content. In the bytes that Linux does not look at, Nydus keeps the number of the chunk.
    fn chunk_indexes(&self, file: LayerNode) -> Option<Vec<u8>> {
        let RafsLayer { tree, content } = &self.layers[file.layer];
        let NodeKind::Regular { device_offset, size } = tree.node(file.id).kind else { return None };
        let (blob, files) = content.as_ref()?;
        let index = |number: &u32| {
            let block = self.blobs[*blob].chunks[*number as usize].decoded.offset / BLOCK_BYTES;
            let [low, middle, high, _] = number.to_le_bytes();
            record::<8>(&[(0, &[low, middle, *blob as u8 + 1, high]), (4, &(block as u32).to_le_bytes())])
        };
        Some(files.get(&(device_offset, size))?.iter().flat_map(index).collect())
    }
}
