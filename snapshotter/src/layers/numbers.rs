//! The inode numbers of a container's files (`docs/adr/0056`).
//!
//! overlayfs puts a file's layer into the top bits of its number, and shows one device number. Each layer has a [`NumberRange`] of its own
//! in the low 32 bits. 32-bit programs cannot use such numbers, so their images are found by their [`Loader`], and are not mounted lazily.

use std::fs;
use std::ops::Range;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use d7y_image::{FLOAT_SPACING, ImageUuid, NodeId, Tree};

use crate::layers::registry::{Form, MountId, MountKey};

/// The low 32 bits of an image's numbers. The files that a container writes have smaller ones, except on very large disks.
pub(super) const NUMBERS: Range<u32> = (1 << 31) + (1 << 14)..u32::MAX;
/// The distance between the FUSE driver's numbers. It is odd, so their low 16 bits, which cpio keeps, repeat only after 65,536 files.
const FUSE_STEP: u32 = FLOAT_SPACING + 1;
/// The loaders of glibc's 32-bit programs on x86 and Arm. Programs that use musl always have large-file support.
const LOADERS: [&str; 3] = ["ld-linux.so.2", "ld-linux-armhf.so.3", "ld-linux.so.3"];
const LOADER_DIRECTORIES: [&str; 2] = ["lib", "usr/lib"];
/// The most sparse inodes of a layer that containerd could unpack instead. Each takes 4 KiB of disk while it is mounted.
const MAX_SPACED_FILES: usize = 1 << 18;
/// So many are spaced on any disk, because unpacking the layer would take more of it.
const FEW_FILES: usize = 4096;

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

/// The low 32 bits of a layer's inode numbers, which are all that git and cpio keep.
#[derive(Debug, Clone, Copy)]
pub(super) struct NumberRange {
    owner: ImageUuid,
    first: u32,
    end: u32,
    /// With the FUSE driver: the low 16 bits with which the layer above continues.
    next_low: Option<u16>,
}

impl NumberRange {
    /// Derives the range from the layer's content. So it survives a reboot, and a changed file gets another number in the next release.
    /// If the layers `below` leave no gap, which only sparse numbers can cause, the FUSE driver's numbers go between theirs.
    ///
    /// `fuse_nodes` is the number of nodes of a layer that the FUSE driver serves.
    pub(super) fn choose(owner: ImageUuid, span: u64, fuse_nodes: Option<usize>, below: &[Self]) -> Self {
        let span = u32::try_from(span).unwrap_or(u32::MAX);
        let low = below.last().and_then(|range| range.next_low);
        let candidate = |attempt| {
            let picked =
                owner.pick(NUMBERS.start..(NUMBERS.end - span).saturating_sub(u16::MAX.into()), attempt);
            let first = picked + low.map_or(0, |low| u32::from(low.wrapping_sub(picked as u16)));
            let next_low =
                fuse_nodes.map(|nodes| first.wrapping_add((nodes as u32).wrapping_mul(FUSE_STEP)) as u16);
            Self { owner, first, end: first.saturating_add(span), next_low }
        };
        let is_same = |old: &Self, new: &Self| (old.owner, old.first) == (owner, new.first);
        let is_apart =
            |old: &Self, new: &Self| is_same(old, new) || old.end <= new.first || new.end <= old.first;
        let offset = |range: &Self| range.first % FUSE_STEP;
        let find = |fits: &dyn Fn(&Self, &Self) -> bool| {
            (0..=u8::MAX).map(candidate).find(|new| below.iter().all(|old| fits(old, new)))
        };
        let between = || find(&|old, new| is_apart(old, new) || offset(old) != offset(new));
        find(&is_apart).or_else(between).unwrap_or_else(|| candidate(0))
    }

    pub(super) fn first(self) -> u32 {
        self.first
    }
}

/// Whether a layer's sparse inodes are within the limit, and take at most a quarter of the free space in `directory`, or not much more
/// than unpacking its `content_bytes` would.
pub(super) fn can_space(files: usize, content_bytes: u64, directory: &Path) -> bool {
    let free =
        || rustix::fs::statvfs(directory).map_or(0, |found| found.f_bavail.saturating_mul(found.f_frsize));
    files <= FEW_FILES
        || (files <= MAX_SPACED_FILES
            && files as u64 * d7y_types::BLOCK_BYTES <= (free() / 4).max(2 * content_bytes))
}

/// The inode numbers of a layer that the FUSE driver serves. All layers are one file system there.
#[derive(Debug, Clone, Copy)]
pub struct FuseNumbers {
    first: u64,
    step: u64,
}

impl FuseNumbers {
    pub(super) fn new(id: MountId, key: &MountKey) -> Self {
        let (id, step) = (u64::from(id.0), u64::from(FLOAT_SPACING));
        match (key.first_wide, key.first_number) {
            // overlayfs takes the top three bits.
            (Some(first), _) => Self { first: id << 39 | u64::from(first), step: FUSE_STEP.into() },
            // The mounts of earlier releases keep their numbers.
            (_, Some(first)) => Self { first: first.into(), step: 1 },
            _ if key.form < Form::RENUMBERED => Self { first: id << 32, step: 1 },
            _ => Self { first: (id << 39) + (id * 0x9e37_79b9 % (1 << 21)) * step + id % (step / 2), step },
        }
    }

    pub(super) fn of(self, node: NodeId) -> u64 {
        self.first + u64::from(node.0) * self.step
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_of_an_image_do_not_overlap() {
        // Half a million sparse inodes in all.
        let (span, mut ranges) = (5000 * u64::from(FLOAT_SPACING), Vec::new());
        for layer in 0..100 {
            ranges.push(NumberRange::choose(ImageUuid([layer; 16]), span, None, &ranges));
        }
        assert_eq!(NumberRange::choose(ImageUuid([7; 16]), span, None, &ranges).first, ranges[7].first);
        ranges.sort_by_key(|range| range.first);
        assert!(ranges.windows(2).all(|pair| pair[0].end <= pair[1].first));
        for layer in 100..200 {
            let large = NumberRange::choose(ImageUuid([layer; 16]), 1 << 30, None, &ranges);
            let mut overlapped = ranges.iter().filter(|old| old.first < large.end && large.first < old.end);
            assert!(overlapped.all(|old| old.first % FUSE_STEP != large.first % FUSE_STEP));
        }
        assert_eq!(NumberRange::choose(ImageUuid([200; 16]), u64::MAX, None, &ranges).first, NUMBERS.start);
    }

    #[test]
    fn low_16_bits_are_distinct_in_a_whole_image() {
        use rand::{RngExt, SeedableRng};
        for seed in 0..20 {
            let (mut random, mut ranges) = (rand::rngs::StdRng::seed_from_u64(seed), Vec::new());
            let mut seen = std::collections::HashSet::new();
            while seen.len() < 1 << 16 {
                let nodes = random.random_range(1..20_000).min((1 << 16) - seen.len());
                let span = nodes as u64 * u64::from(FUSE_STEP);
                let range = NumberRange::choose(ImageUuid(random.random()), span, Some(nodes), &ranges);
                let mut low = (0..nodes as u32).map(|node| (range.first + node * FUSE_STEP) as u16);
                assert!(low.all(|low| seen.insert(low)), "seed {seed}");
                ranges.push(range);
            }
        }
    }
}
