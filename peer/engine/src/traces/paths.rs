//! Carries traced chunks over to a rebuilt layer, by the paths of the files in them.

use std::collections::HashMap;

use d7y_image::{LayerIndex, NodeId, NodeKind, layer_tree};
use d7y_types::ByteRange;

use super::runs::MAX_TRACE_CHUNKS;

/// The bytes of all paths that are kept for one layer.
const MAX_PATH_BYTES: usize = 16 << 20;

pub struct FilePart {
    /// The place of its chunk in the trace.
    pub place: usize,
    path: Vec<u8>,
    /// Counted from the beginning of the file.
    range: ByteRange,
}

/// The parts of files in the chunks that `places` has.
pub fn parts_in(index: &LayerIndex, places: &HashMap<u32, usize>) -> Option<Vec<FilePart>> {
    let (tree, mut parts, mut kept_bytes) = (layer_tree(index).ok()?, Vec::new(), 0);
    let (mut path, mut left) = (Vec::new(), vec![(0, &[][..], NodeId::ROOT)]);
    while let Some((parent_bytes, name, id)) = left.pop() {
        path.truncate(parent_bytes);
        path.extend_from_slice(name);
        path.push(b'/');
        left.extend(tree.children(id).into_iter().flatten().map(|(name, id)| (path.len(), &name[..], *id)));
        let NodeKind::Regular { device_offset, size } = tree.node(id).kind else { continue };
        for number in index.chunks_in(ByteRange::new(device_offset, size)) {
            let Some(&place) = places.get(&(number as u32)) else { continue };
            let chunk = index.chunks[number].device_range();
            let (first, end) = (chunk.offset.max(device_offset), chunk.end().min(device_offset + size));
            parts.push(FilePart {
                place,
                path: path.clone(),
                range: ByteRange::new(first - device_offset, end - first),
            });
            kept_bytes += path.len() + size_of::<FilePart>();
            if kept_bytes > MAX_PATH_BYTES {
                return Some(parts);
            }
        }
    }
    Some(parts)
}

/// The chunks that hold these parts in another layer, in the order of the parts and with their places.
pub fn chunks_of(index: &LayerIndex, parts: &[FilePart]) -> Option<Vec<(usize, u32)>> {
    let tree = layer_tree(index).ok()?;
    let chunks = parts.iter().filter_map(|FilePart { place, path, range }| {
        let NodeKind::Regular { device_offset, size } = tree.node(tree.lookup(path)?).kind else {
            return None;
        };
        let length = range.length.min(size.checked_sub(range.offset)?);
        let numbers = index.chunks_in(ByteRange::new(device_offset + range.offset, length));
        Some(numbers.map(|number| (*place, number as u32)))
    });
    // Many small files share a chunk.
    let mut seen = std::collections::HashSet::new();
    Some(chunks.flatten().filter(|(_, number)| seen.insert(*number)).take(MAX_TRACE_CHUNKS).collect())
}
