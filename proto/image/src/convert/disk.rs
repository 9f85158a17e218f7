//! One EROFS disk for a whole image: the metadata of the flattened tree, then the layers' devices back to back.
//!
//! Only the metadata is written. [`DiskExtent`]s tell the disk's server which ranges to read from which layer. All other ranges must read
//! as zeros, because a virtual machine can read the raw disk, and the devices also hold the files that upper layers deleted.

use d7y_types::BLOCK_BYTES;
use serde::{Deserialize, Serialize};

use super::flatten::flatten;
use crate::bootstrap::{ImageUuid, SparseImage, WriteError};
use crate::layer::escape_xattrs;
use crate::tree::{NodeKind, Tree};

/// A disk that begins with `head` and ends with its last extent.
pub struct MergedDisk {
    pub head: SparseImage,
    /// Ascending, without overlaps, and in whole blocks.
    pub extents: Vec<DiskExtent>,
}

/// A run of visible files that are adjacent on one layer's device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DiskExtent {
    /// The position on the disk, in bytes.
    pub offset: u64,
    pub length: u64,
    /// An index into the merged layers.
    pub layer: usize,
    /// The position on that layer's device, in bytes.
    pub device_offset: u64,
}

impl DiskExtent {
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(self.length)
    }
}

/// Merges layers, the lowest first, into a disk that is meant to be the only lower directory of an overlay. Their implied directories must
/// have inherited already.
pub fn merge_layers(layers: &[&Tree], uuid: ImageUuid) -> Result<MergedDisk, WriteError> {
    let (mut tree, sources) = flatten(layers);
    // The overlay above the disk must show an image's own `trusted.overlay.*` attributes, not obey them.
    tree.nodes.iter_mut().for_each(escape_xattrs);
    let files = sources.into_iter().filter_map(|(source, id)| match tree.node(id).kind {
        NodeKind::Regular { device_offset, size: size @ 1.. } => {
            Some((source.layer, device_offset, size, id))
        }
        _ => None,
    });
    let mut files: Vec<_> = files.collect();
    files.sort_unstable();
    let mut extents = Vec::<DiskExtent>::new();
    for (layer, device_offset, size, id) in files {
        let layer_start = match extents.last() {
            Some(last) if last.layer == layer => last.offset - last.device_offset,
            last => last.map_or(0, DiskExtent::end),
        };
        let outside = || WriteError::Device { node: id.0 };
        let offset = layer_start.checked_add(device_offset).ok_or_else(outside)?;
        let length = size.checked_next_multiple_of(BLOCK_BYTES).ok_or_else(outside)?;
        let file = DiskExtent { offset, length, layer, device_offset };
        tree.place(&[id], offset);
        match extents.last_mut() {
            Some(last) if last.layer == layer && offset <= last.end() => {
                last.length = last.end().max(file.end()) - last.offset;
            }
            _ => extents.push(file),
        }
    }
    let head = SparseImage::write_head(&tree, uuid)?;
    extents.iter_mut().for_each(|extent| extent.offset += head.size());
    Ok(MergedDisk { head, extents })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::{Foreign, read_foreign};
    use crate::layer::TreeLimits;
    use crate::tree::{Node, NodeId};

    /// Each file is a name, its first block and its bytes. A file without bytes is a whiteout.
    fn layer(files: &[(&str, u64, u64)]) -> Tree {
        let mut tree = Tree::new();
        for &(name, block, size) in files {
            let kind = match size {
                0 => NodeKind::CharDevice(0),
                _ => NodeKind::Regular { device_offset: block * BLOCK_BYTES, size },
            };
            tree.add(NodeId::ROOT, name.as_bytes(), Node::new(kind, 0o644)).unwrap();
        }
        tree
    }

    fn read(disk: &MergedDisk) -> Foreign {
        let mut head = vec![0; disk.head.size() as usize];
        disk.head.parts().for_each(|(at, bytes)| head[at as usize..][..bytes.len()].copy_from_slice(bytes));
        let read_at = |at: u64, out: &mut [u8]| {
            head.get(at as usize..at as usize + out.len()).map(|bytes| out.copy_from_slice(bytes))
        };
        read_foreign(&read_at, TreeLimits { entries: 100, metadata_bytes: 1 << 20 }).unwrap()
    }

    #[test]
    fn extents_cover_only_visible_files() {
        let lower = [("a", 0, 1), ("b", 1, 4097), ("gone", 3, 9), ("c", 4, 9), ("same", 4, 9), ("old", 5, 9)];
        let (lower, empty) = (layer(&lower), layer(&[]));
        let upper = layer(&[("gone", 0, 0), ("old", 2, 4096)]);
        let disk = merge_layers(&[&lower, &empty, &upper], ImageUuid::NIL).unwrap();
        let block = |offset: u64| (offset - disk.head.size()) / BLOCK_BYTES;
        let in_blocks = |extent: &DiskExtent| {
            (block(extent.offset)..block(extent.end()), extent.layer, extent.device_offset / BLOCK_BYTES)
        };
        let extents: Vec<_> = disk.extents.iter().map(in_blocks).collect();
        assert_eq!(extents, [(0..3, 0, 0), (4..5, 0, 4), (7..8, 2, 2)]);

        let Foreign { tree, files } = read(&disk);
        let first_block = |name: &str| {
            let id = tree.lookup(name.as_bytes())?;
            let (content, _) = files.iter().find(|(_, ids)| ids.contains(&id))?;
            Some(block(content[0].place?.1))
        };
        let found = ["a", "b", "gone", "c", "same", "old"].map(first_block);
        assert_eq!(found, [Some(0), Some(1), None, Some(4), Some(4), Some(7)]);
    }

    #[test]
    fn inodes_are_spaced_before_the_content() {
        let mut tree = layer(&[("a", 0, 1), ("b", 1, 1)]);
        for (name, link) in [(b"a", b"c"), (b"b", b"d")] {
            tree.link(NodeId::ROOT, link, tree.lookup(name).unwrap()).unwrap();
        }
        let disk = merge_layers(&[&tree], ImageUuid::NIL).unwrap();
        let positions: Vec<_> = disk.head.parts().skip(2).map(|(position, _)| position / 32).collect();
        assert_eq!((positions[1] - positions[0], disk.extents[0].offset), (2048, disk.head.size()));
        let other = merge_layers(&[&tree], ImageUuid([1; 16])).unwrap();
        assert!(other.head.parts().all(|(position, _)| !positions.contains(&(position / 32))));
        let Foreign { tree, files } = read(&disk);
        let (content, _) = files.iter().find(|(_, ids)| ids.contains(&tree.lookup(b"d").unwrap())).unwrap();
        assert_eq!(content[0].place.unwrap().1, disk.head.size() + BLOCK_BYTES);
    }

    #[test]
    fn overlay_attributes_stay_escaped() {
        let mut tree = layer(&[("file", 0, 1)]);
        let file = tree.lookup(b"file").unwrap();
        tree.node_mut(file).set_xattr(b"trusted.overlay.overlay.metacopy", b"");
        tree.node_mut(file).set_xattr(b"trusted.overlay.origin", b"");
        let merged = read(&merge_layers(&[&tree], ImageUuid::NIL).unwrap()).tree;
        let xattrs = &merged.node(merged.lookup(b"file").unwrap()).xattrs;
        assert_eq!(xattrs, &[(b"trusted.overlay.overlay.metacopy".to_vec(), Vec::new())]);
    }

    #[test]
    fn refuses_layers_that_exceed_16_tib_together() {
        let (lower, upper) = (layer(&[("a", 0, 9 << 40)]), layer(&[("b", 0, 9 << 40)]));
        assert!(merge_layers(&[&lower], ImageUuid::NIL).is_ok());
        assert!(merge_layers(&[&lower, &upper], ImageUuid::NIL).is_err());
    }
}
