//! Bootstraps whose inodes have chosen numbers.
//!
//! EROFS derives an inode's number from its position in the image. A [`SparseImage`] therefore holds the usual layout at a later
//! position, behind a hole. Only the superblock and the root stay at the beginning, because the root's number has 16 bits.

use std::collections::{HashMap, HashSet};
use std::ops::Range;

use super::write::{self, Numbers, WriteError};
use super::{BLOCK, ImageUuid, NID_BYTES};
use crate::tree::{NodeId, NodeKind, Tree};

/// The inode numbers that one block of an image covers.
pub const NUMBERS_PER_BLOCK: u32 = (BLOCK / NID_BYTES) as u32;
/// The distance between neighbouring 64-bit floating-point numbers just below 2^64.
pub const FLOAT_SPACING: u32 = 2048;

/// An EROFS image that consists mostly of holes.
#[derive(Debug)]
pub struct SparseImage {
    bytes: Vec<u8>,
    /// Each position in the image, with the range of `bytes` that belongs there.
    parts: Vec<(u64, Range<usize>)>,
}

impl SparseImage {
    /// Writes a bootstrap whose inode numbers start at `first_block` times [`NUMBERS_PER_BLOCK`]. The regular files in `spaced` get
    /// numbers behind all others that are [`FLOAT_SPACING`] apart, which costs a block each.
    pub fn write(
        tree: &Tree,
        uuid: ImageUuid,
        first_block: u32,
        spaced: &[NodeId],
    ) -> Result<Self, WriteError> {
        // overlayfs stores a copied file's old number with the UUID, and must not look for it in an image with other numbers.
        Self::of_plan(
            write::Plan::external(tree)?,
            tree,
            uuid.variant(first_block, spaced.len()),
            first_block,
            spaced,
        )
    }

    /// Writes the beginning of an image whose files' content follows at [`Self::size`]. Its hard-linked files are spaced.
    pub fn write_head(tree: &Tree, uuid: ImageUuid) -> Result<Self, WriteError> {
        Self::of_plan(write::Plan::behind(tree)?, tree, uuid, 0, &linked_files(tree))
    }

    fn of_plan(
        plan: write::Plan,
        tree: &Tree,
        uuid: ImageUuid,
        first_block: u32,
        spaced: &[NodeId],
    ) -> Result<Self, WriteError> {
        let (start, stride) = (u64::from(first_block) * BLOCK as u64, FLOAT_SPACING as usize * NID_BYTES);
        let length = plan.image_bytes()?;
        let root = plan.inode_bytes(NodeId::ROOT);
        let mut parts = vec![(0, 0..root.end), (start, 0..length)];
        let mut moved = HashMap::from([(NodeId::ROOT, (root.start / NID_BYTES) as u64)]);
        let mut position = start + (length.next_multiple_of(stride) + stride) as u64;
        for id in spaced {
            let inode = plan.inode_bytes(*id);
            moved.insert(*id, position / NID_BYTES as u64);
            parts.push((position, inode.clone()));
            position += inode.len().next_multiple_of(stride) as u64;
        }
        let mut image = Self { bytes: Vec::new(), parts };
        let gap_blocks = (image.size() - start) as usize / BLOCK - length / BLOCK;
        image.bytes = plan.renumbered(Numbers { first_block, gap_blocks, moved }).write(tree, uuid)?;
        Ok(image)
    }

    /// The bytes and their positions. Everything else is zero.
    pub fn parts(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.parts.iter().map(|(position, range)| (*position, &self.bytes[range.clone()]))
    }

    /// The size of the image, holes included.
    pub fn size(&self) -> u64 {
        let ends = self.parts.iter().map(|(position, range)| position + range.len() as u64);
        ends.max().unwrap_or(0).next_multiple_of(BLOCK as u64)
    }
}

/// The regular files that have several names, in an order that depends only on their paths.
pub fn linked_files(tree: &Tree) -> Vec<NodeId> {
    let (mut linked, mut open, mut seen) = (Vec::new(), vec![NodeId::ROOT], HashSet::new());
    while let Some(directory) = open.pop() {
        for id in tree.children(directory).into_iter().flat_map(|children| children.values()) {
            let node = tree.node(*id);
            match node.kind {
                NodeKind::Directory { .. } => open.push(*id),
                NodeKind::Regular { .. } if node.nlink > 1 && seen.insert(*id) => linked.push(*id),
                _ => {}
            }
        }
    }
    linked
}
