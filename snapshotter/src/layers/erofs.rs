//! Mounts a renumbered bootstrap, and finds out which spacing of inode numbers the kernel supports (`docs/adr/0056`).

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use d7y_fuse::mounts::{self, DeviceReads, ErofsSource, MountError};
use d7y_image::{ImageUuid, Node, NodeId, NodeKind, Spacing, SparseImage, Tree};
use rustix::fs::{MemfdFlags, memfd_create};

use crate::layers::numbers::NUMBERS;
use crate::place::{MountId, Place};

const METABOX_FEATURE: &str = "/sys/fs/erofs/features/metabox";

/// The cheapest spacing of wide numbers that works on this kernel. Blocks.
pub fn probe_spacing(place: &Place) -> Spacing {
    if !Path::new(METABOX_FEATURE).exists() {
        tracing::info!(
            "this kernel's EROFS has no metabox, so each file of a mounted layer takes 4 KiB of disk more"
        );
        return Spacing::Sparse;
    }
    let target = place.run().join("metabox-probe");
    let clear = || mounts::unmount_lazy(&target).map(|()| fs::remove_dir(&target));
    // A killed snapshotter may have left the mount.
    let _ = clear();
    let probed = mount_aliases(place, &target);
    let _ = clear();
    match probed {
        // A full disk says nothing about the kernel.
        Err(error) if !matches!(error.downcast_ref(), Some(MountError::Image(cause)) if cause.kind() == io::ErrorKind::StorageFull) =>
        {
            tracing::warn!(
                "failed to use EROFS's metabox, so each file of a mounted layer takes 4 KiB of disk more: {error:#}"
            );
            Spacing::Sparse
        }
        _ => Spacing::Aliased,
    }
}

/// Writes `image` to `source.bootstrap` and mounts it. The file is deleted at once, because its size of up to 128 GiB would alarm
/// backup tools.
pub(super) fn mount(image: &SparseImage, source: ErofsSource<'_>, target: &Path) -> Result<(), MountError> {
    // On disk, the metabox would cost a read for each inode once the mount uses direct I/O.
    let metabox = image.metabox().map(in_memory).transpose().map_err(MountError::Image)?;
    let path = metabox.as_ref().map(path_of_descriptor);
    let devices: Vec<_> = source.devices.iter().copied().chain(path.as_deref()).collect();
    let store = |file: File| image.store(&file).and_then(|()| mounts::pad_to_pages(&file));
    let stored = File::create(source.bootstrap).and_then(store).map_err(MountError::Image);
    let mounted =
        stored.and_then(|()| mounts::mount_erofs(&ErofsSource { devices: &devices, ..source }, target));
    let _ = fs::remove_file(source.bootstrap);
    mounted
}

/// Names an open file for as long as it is open, even when its own name is gone.
pub(crate) fn path_of_descriptor(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

fn in_memory((position, bytes): (u64, &[u8])) -> io::Result<File> {
    let file = File::from(memfd_create("d7y-inodes", MemfdFlags::CLOEXEC | MemfdFlags::NOEXEC_SEAL)?);
    file.write_all_at(bytes, position)?;
    mounts::pad_to_pages(&file)?;
    Ok(file)
}

/// Linux calls the metabox experimental, so this checks the content and the number of an inode in it.
fn mount_aliases(place: &Place, target: &Path) -> anyhow::Result<()> {
    let mut tree = Tree::new();
    tree.add(NodeId::ROOT, b"link", Node::new(NodeKind::Symlink(b"target".to_vec()), 0o777))?;
    let image = SparseImage::write(&tree, ImageUuid::NIL, NUMBERS.start, Spacing::Aliased)?;
    let bootstrap = &*place.renumbered_bootstrap(MountId(0));
    let (device_reads, read_ahead_kb) = (DeviceReads::Direct, mounts::READ_AHEAD_KB);
    fs::create_dir_all(target).map_err(MountError::Image)?;
    mount(&image, ErofsSource { bootstrap, devices: &[bootstrap], device_reads, read_ahead_kb }, target)?;
    let link = target.join("link");
    let (number, content) = (fs::symlink_metadata(&link)?.ino(), fs::read_link(&link)?);
    // overlayfs needs the top bits.
    let is_aliased = (1 << 32..1 << 48).contains(&number) && NUMBERS.contains(&(number as u32));
    anyhow::ensure!(is_aliased && content == Path::new("target"), "got inode {number:#x} with {content:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metabox_ends_with_a_page_of_64_kib() {
        let file = in_memory((512 << 10, &[1; 4096])).unwrap();
        assert_eq!(file.metadata().unwrap().len(), 576 << 10);
    }
}
