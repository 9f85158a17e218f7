//! The inode numbers of a container's files (`docs/adr/0056`).
//!
//! [`Width`] is decided for each image. A wide overlay puts a file's layer into the top bits of its number, and shows one device number.
//! A narrow overlay shows the layers' numbers as they are, so each layer gets its own range below 2^32.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::Path;

use d7y_image::{FLOAT_SPACING, ImageUuid, NUMBERS_PER_BLOCK, NodeId, SparseImage, Tree, WriteError};

use crate::layers::registry::{Form, MountId, MountKey};

/// The first number of a narrow image. The files that a container writes have smaller ones, except on very large disks.
pub(super) const FIRST_NARROW: u32 = 1 << 31;
/// The loaders of glibc's 32-bit programs on x86 and Arm. Programs that use musl always have large-file support.
const LOADERS: [&str; 3] = ["ld-linux.so.2", "ld-linux-armhf.so.3", "ld-linux.so.3"];
const LOADER_DIRECTORIES: [&str; 2] = ["lib", "usr/lib"];
/// The most hard-linked files of a layer that containerd could unpack instead. Each takes 4 KiB of disk while it is mounted.
const MAX_SPACED_FILES: usize = 1 << 18;
/// So many are spaced on any disk, because unpacking the layer would take more of it.
const FEW_FILES: usize = 4096;

/// The size of an image's inode numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Width {
    /// 64 bits.
    Wide,
    /// 32 bits.
    Narrow,
}

/// What a layer does to the loaders of 32-bit programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loader {
    Adds,
    Removes,
}

impl Loader {
    pub(super) fn in_tree(tree: &Tree) -> Option<Self> {
        let found = LOADER_DIRECTORIES.iter().flat_map(|directory| {
            LOADERS.iter().filter_map(move |name| tree.lookup(format!("{directory}/{name}").as_bytes()))
        });
        Self::of(found.map(|id| tree.node(id).is_whiteout()))
    }

    /// For a layer that containerd has unpacked. Follows no links, because they would lead into the host's files.
    pub(super) fn in_directory(root: &Path) -> Option<Self> {
        let is_real = |path: &Path| fs::symlink_metadata(root.join(path)).is_ok_and(|found| found.is_dir());
        let directories =
            LOADER_DIRECTORIES.into_iter().filter(|path| Path::new(path).ancestors().all(is_real));
        let found = directories.flat_map(|directory| {
            LOADERS.iter().filter_map(move |name| fs::symlink_metadata(root.join(directory).join(name)).ok())
        });
        Self::of(found.map(|found| found.file_type().is_char_device()))
    }

    fn of(are_whiteouts: impl Iterator<Item = bool>) -> Option<Self> {
        are_whiteouts.min().map(|all| if all { Self::Removes } else { Self::Adds })
    }
}

/// The image that EROFS must mount in place of a layer's bootstrap, if the bootstrap's own numbers do not suit.
///
/// Programs match hard links by their numbers, and some keep only part of a wide number. Node.js rounds it to a floating-point number,
/// and cpio drops the top 32 bits. So linked files are spaced apart, and each layer that has any starts at a number of its own.
pub(super) fn renumber(
    tree: &Tree,
    uuid: ImageUuid,
    first_number: Option<u32>,
    linked: &[NodeId],
) -> Result<Option<SparseImage>, WriteError> {
    if let Some(first) = first_number {
        return SparseImage::write(tree, uuid, first / NUMBERS_PER_BLOCK, &[]).map(Some);
    }
    if linked.is_empty() {
        return Ok(None);
    }
    // Two numbers that are each halfway between floating-point numbers could be rounded to the same one.
    let random = u32::from_le_bytes([uuid.0[0], uuid.0[1], uuid.0[2], uuid.0[3]]) & !(FLOAT_SPACING / 2);
    let first = random % FIRST_NARROW + FLOAT_SPACING * FLOAT_SPACING;
    SparseImage::write(tree, uuid, first / NUMBERS_PER_BLOCK, linked).map(Some)
}

/// Whether so many linked files are within the limit, and their blocks take at most a quarter of the free space in `directory`.
pub(super) fn can_space(files: usize, directory: &Path) -> bool {
    let free =
        || rustix::fs::statvfs(directory).map_or(0, |found| found.f_bavail.saturating_mul(found.f_frsize));
    files <= FEW_FILES || (files <= MAX_SPACED_FILES && files as u64 * d7y_types::BLOCK_BYTES <= free() / 4)
}

pub(super) fn write_sparse(path: &Path, image: &SparseImage) -> io::Result<()> {
    let file = File::create(path)?;
    file.set_len(image.size())?;
    image.parts().try_for_each(|(position, bytes)| file.write_all_at(bytes, position))
}

/// The inode numbers of a layer that the FUSE driver serves. All layers are one file system there.
#[derive(Debug, Clone, Copy)]
pub struct FuseNumbers {
    first: u64,
    step: u64,
}

impl FuseNumbers {
    pub(super) fn new(id: MountId, key: &MountKey) -> Self {
        let id = u64::from(id.0);
        match key.first_number {
            Some(first) => Self { first: first.into(), step: 1 },
            None if key.form < Form::RENUMBERED => Self { first: id << 32, step: 1 },
            // overlayfs takes the top three bits. The id also goes into the low 32 bits, for the reasons given at `renumber`.
            None => {
                let step = u64::from(FLOAT_SPACING);
                Self { first: (id << 39) + (id * 0x9e37_79b9 % (1 << 21)) * step + id % (step / 2), step }
            }
        }
    }

    pub(super) fn of(self, node: NodeId) -> u64 {
        self.first + u64::from(node.0) * self.step
    }
}
