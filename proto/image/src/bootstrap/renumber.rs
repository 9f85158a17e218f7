//! EROFS images whose inodes have chosen numbers (`docs/adr/0056`).
//!
//! EROFS derives an inode's number from its position in the image. A [`SparseImage`] therefore holds the usual layout at a later
//! position, behind a hole, and places the inodes by a [`Spacing`]. Only the superblock and the root stay at the beginning, because
//! the root's number has 16 bits.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use super::write::{DevicePlace, Numbers, Plan, WriteError};
use super::*;
use crate::tree::{NodeId, Tree};

/// The distance between neighbouring 64-bit floating-point numbers just below 2^64.
pub const FLOAT_SPACING: u32 = 2048;
const NUMBERS_PER_BLOCK: u32 = (BLOCK / NID_BYTES) as u32;
/// After this many spaced numbers, the low 16 bits would repeat. cpio's default format keeps only those.
const PER_16_BITS: usize = (1 << 16) / FLOAT_SPACING as usize;
/// The lowest first number of a merged disk. It lies behind the largest root.
const FIRST_OF_DISK: u32 = 1 << 14;

/// The metabox is a file that holds inodes. A nid with this bit is a position in it.
const IN_METABOX: u64 = 1 << 63;
const INCOMPAT_METABOX: u32 = 0x100;
const METABOX_DEVICE_ID: u16 = 2;
/// One alias covers this many bits of a nid. In the inode number, the kernel sets bit 31 and puts the alias above it.
const ALIAS_BITS: u32 = 31;
/// An inode takes at least two nids, so those in one alias are about twice [`FLOAT_SPACING`] apart.
const ALIASES: usize = FLOAT_SPACING as usize;

/// How an image keeps its inode numbers apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Spacing {
    /// The numbers are [`FLOAT_SPACING`] apart, which costs a block for each inode.
    Sparse = 1,
    /// Neighbouring numbers differ above bit 32 too. The inodes are packed on a second device, which each chunk of the metabox shows
    /// again. This needs Linux 6.17, and a first number of at least 2^31 + 2^14.
    Aliased,
}

impl Spacing {
    /// An upper bound for the range that the low 32 bits of an image's numbers cover.
    pub fn span(self, tree: &Tree, bootstrap_bytes: usize) -> u64 {
        let dense = ((bootstrap_bytes + BLOCK) / NID_BYTES) as u64;
        match self {
            Self::Aliased => dense,
            // An inode with large extended attributes takes up to twice its size more.
            Self::Sparse => 3 * dense + (tree.node_count() as u64 + 1) * u64::from(FLOAT_SPACING),
        }
    }
}

/// A position in a file, with the range of an image's bytes that belongs there.
type Part = (u64, Range<usize>);

/// An EROFS image that consists mostly of holes.
#[derive(Debug)]
pub struct SparseImage {
    bytes: Vec<u8>,
    parts: Vec<Part>,
    metabox: Option<Part>,
}

impl SparseImage {
    /// Writes a bootstrap. Except for the root, the low 32 bits of its inode numbers lie in the [`Spacing::span`] from `first` on.
    pub fn write(tree: &Tree, uuid: ImageUuid, first: u32, spacing: Spacing) -> Result<Self, WriteError> {
        // overlayfs stores a copied file's old number with the UUID, and must not look for it in an image with other numbers.
        Self::lay_out(DevicePlace::External, tree, uuid.variant(first, spacing as u8), first, spacing)
    }

    /// Writes the beginning of an image whose files' content follows at [`Self::size`]. Any kernel with EROFS can read it.
    pub fn write_head(tree: &Tree, uuid: ImageUuid) -> Result<Self, WriteError> {
        // The hole before the inodes is part of the disk's size, so it is at most as large as their own range, or 16 MiB.
        let last = tree.node_count().clamp(1 << 8, 1 << 20) as u32 * FLOAT_SPACING;
        Self::lay_out(DevicePlace::Behind, tree, uuid, uuid.pick(FIRST_OF_DISK..last, 0), Spacing::Sparse)
    }

    /// Fills an empty file with the image.
    pub fn store(&self, file: &File) -> io::Result<()> {
        file.set_len(self.size())?;
        self.parts().try_for_each(|(position, bytes)| file.write_all_at(bytes, position))
    }

    /// The bytes and their positions. Everything else is zero.
    pub fn parts(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.parts.iter().map(|(position, range)| (*position, &self.bytes[range.clone()]))
    }

    /// The content of an aliased image's second device, and its position there.
    pub fn metabox(&self) -> Option<(u64, &[u8])> {
        self.metabox.as_ref().map(|(position, range)| (*position, &self.bytes[range.clone()]))
    }

    /// The size of the image, holes included.
    pub fn size(&self) -> u64 {
        let ends = self.parts.iter().map(|(position, range)| position + range.len() as u64);
        ends.max().unwrap_or(0).next_multiple_of(BLOCK as u64)
    }

    fn lay_out(
        device: DevicePlace,
        tree: &Tree,
        uuid: ImageUuid,
        first: u32,
        spacing: Spacing,
    ) -> Result<Self, WriteError> {
        let plan = Plan::new(tree, device)?;
        let first = if spacing == Spacing::Aliased { first % (1 << ALIAS_BITS) } else { first };
        let first_block = first.div_ceil(NUMBERS_PER_BLOCK);
        let (start, length) = (u64::from(first_block) * BLOCK as u64, plan.image_bytes()?);
        let (inodes, end) = (0..plan.inode_area_bytes(), start + length as u64);
        let directories = (start + inodes.end as u64, inodes.end..length);
        let mut image = Self { bytes: Vec::new(), parts: vec![directories], metabox: None };
        let (mut nids, mut free) = (vec![0; tree.node_count()], end);
        for (id, inode) in plan.inodes() {
            let dense = (start + inode.start as u64) / NID_BYTES as u64;
            nids[id.index()] = match spacing {
                _ if id == NodeId::ROOT => {
                    image.parts.push((0, 0..inode.end));
                    (inode.start / NID_BYTES) as u64
                }
                Spacing::Aliased => {
                    IN_METABOX | ((inode.start / INODE_BYTES % ALIASES) as u64) << ALIAS_BITS | dense
                }
                Spacing::Sparse => {
                    let position =
                        spaced_position(free, first as usize + image.parts.len() / PER_16_BITS, &inode);
                    free = position + inode.len() as u64;
                    image.parts.push((position, inode));
                    position / NID_BYTES as u64
                }
            };
        }
        let gap_blocks = (image.size() as usize - length) / BLOCK;
        image.bytes = plan.renumbered(Numbers { first_block, gap_blocks, nids }).write(tree, uuid)?;
        // Only `statfs` uses the block counts of the image and its device. `df` omits a file system without blocks, and would
        // otherwise show a full disk.
        image.put(SUPER_OFFSET + 36, &[0; 4]);
        image.put(SLOT_OFFSET + 64, &[0; 4]);
        if spacing == Spacing::Aliased {
            image.add_metabox((start, inodes), end);
        }
        image.put(SUPER_OFFSET + 4, &super_checksum(&image.bytes).to_le_bytes());
        Ok(image)
    }

    /// Adds the metabox's own inode at `position`, and names it and its device in the superblock.
    fn add_metabox(&mut self, inodes: Part, position: u64) {
        let chunks = ALIASES.min(inodes.1.end / INODE_BYTES);
        let chunk_bits = ALIAS_BITS + NID_BYTES.ilog2();
        let (at, length) = (self.bytes.len(), INODE_BYTES + chunks * CHUNK_INDEX_BYTES);
        self.bytes.reserve_exact(length);
        self.bytes.resize(at + length, 0);
        self.put(at, &(INODE_EXTENDED | LAYOUT_CHUNKED << 1).to_le_bytes());
        self.put(at + 4, &TYPE_REGULAR.to_le_bytes());
        self.put(at + 8, &((chunks as u64) << chunk_bits).to_le_bytes());
        self.put(at + 16, &(CHUNK_INDEXES | (chunk_bits - BLOCK_BITS)).to_le_bytes());
        self.put(at + 44, &1_u32.to_le_bytes());
        for index in (at + INODE_BYTES..at + length).step_by(CHUNK_INDEX_BYTES) {
            self.put(index + 2, &METABOX_DEVICE_ID.to_le_bytes());
        }
        self.parts.push((position, at..at + length));
        self.metabox = Some(inodes);

        // The metabox's nid extends the superblock by 16 bytes, so the device table moves back by one slot.
        self.bytes[SLOT_OFFSET..][..2 * SLOT_BYTES].rotate_right(SLOT_BYTES);
        self.put(SUPER_OFFSET + 13, &[1]);
        self.put(SUPER_OFFSET + 80, &(INCOMPAT | INCOMPAT_METABOX).to_le_bytes());
        self.put(SUPER_OFFSET + 86, &METABOX_DEVICE_ID.to_le_bytes());
        self.put(SUPER_OFFSET + 88, &((SLOT_OFFSET / SLOT_BYTES + 1) as u16).to_le_bytes());
        self.put(SUPER_OFFSET + SUPER_BYTES, &(position / NID_BYTES as u64).to_le_bytes());
    }

    fn put(&mut self, at: usize, value: &[u8]) {
        self.bytes[at..][..value.len()].copy_from_slice(value);
    }
}

/// The next position from `free` on whose number rounds down to a floating-point number of its own. `variant` selects its lowest bits.
fn spaced_position(free: u64, variant: usize, inode: &Range<usize>) -> u64 {
    // A usual inode fits into its block at each of these.
    const OFFSETS: usize = 120;
    let blocks = (FLOAT_SPACING / 2 / NUMBERS_PER_BLOCK) as usize;
    let wanted = variant / OFFSETS % blocks * BLOCK + variant % OFFSETS * NID_BYTES;
    // An inline tail must not cross a block, which the inode's usual offset ensures.
    let offset = if wanted % BLOCK + inode.len() <= BLOCK {
        wanted
    } else {
        wanted / BLOCK * BLOCK + inode.start % BLOCK
    };
    free.next_multiple_of(u64::from(FLOAT_SPACING) * NID_BYTES as u64) + offset as u64
}
