//! Reads of a merged disk: metadata from a local file, visible files from the layers' devices, and zeros everywhere else.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use d7y_fuse::{Errno, ReadReply};
use d7y_image::{DiskExtent, SparseImage};
use d7y_types::{BLOCK_BYTES, ByteRange};

use crate::layers::reads::{Part, Reader, Source};

/// The content of one `layer.erofs`. It never changes.
pub struct DiskFile {
    head: File,
    head_bytes: u64,
    /// The device of these is `head`.
    head_extents: Vec<DiskExtent>,
    extents: Vec<DiskExtent>,
    /// Indexed by [`DiskExtent::layer`].
    sources: Vec<Arc<Source>>,
}

impl DiskFile {
    /// `packed` are the offsets and lengths from [`pack`]. Without any, `head` has its holes.
    pub fn new(
        head: File,
        packed: &[(u64, u64)],
        extents: Vec<DiskExtent>,
        sources: Vec<Arc<Source>>,
    ) -> io::Result<Self> {
        let (whole, mut stored) = ([(0, head.metadata()?.len())], 0_u64);
        let extent = |&(offset, length): &(u64, u64)| {
            let device_offset = stored;
            stored = stored.saturating_add(length);
            DiskExtent { offset, length, layer: 0, device_offset }
        };
        let head_extents: Vec<_> =
            if packed.is_empty() { &whole } else { packed }.iter().map(extent).collect();
        let follows = |end: u64, extent: &DiskExtent| {
            (end <= extent.offset && extent.layer < sources.len()).then(|| extent.end())
        };
        let head_end = head_extents.iter().try_fold(0, follows);
        let head_bytes = head_end
            .and_then(|end| end.checked_next_multiple_of(BLOCK_BYTES))
            .ok_or(io::ErrorKind::InvalidData)?;
        extents.iter().try_fold(head_bytes, follows).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self { head, head_bytes, head_extents, extents, sources })
    }

    pub fn bytes(&self) -> u64 {
        self.extents.last().map_or(self.head_bytes, DiskExtent::end)
    }

    pub fn read(&self, reader: &Arc<Reader>, range: ByteRange, reply: ReadReply) {
        let range = ByteRange::new(range.offset, range.length.min(self.bytes().saturating_sub(range.offset)));
        let mut extents = clip(&self.extents, range).peekable();
        if let Some(whole) = extents.next_if(|extent| extent.length == range.length) {
            let on_device = ByteRange::new(whole.device_offset, whole.length);
            return reader.read(&self.sources[whole.layer], 0, on_device, reply);
        }
        let mut bytes = vec![0; range.length as usize];
        let from_head = |extent: DiskExtent| {
            let part = &mut bytes[(extent.offset - range.offset) as usize..][..extent.length as usize];
            self.head.read_exact_at(part, extent.device_offset)
        };
        if let Err(error) = clip(&self.head_extents, range).try_for_each(from_head) {
            tracing::error!(%error, "failed to read the metadata of a virtual machine's image disk");
            return reply.error(Errno::IO);
        }
        let parts = extents.map(|extent| Part {
            source: Arc::clone(&self.sources[extent.layer]),
            range: ByteRange::new(extent.device_offset, extent.length),
            position: (extent.offset - range.offset) as usize,
        });
        reader.read_parts(parts.collect(), bytes, reply);
    }
}

/// A disk's metadata without its holes, and the offset and length of each part. A sparse file would take a block for each inode.
pub fn pack(head: &SparseImage) -> (Vec<u8>, Vec<(u64, u64)>) {
    let mut parts: Vec<_> = head.parts().filter(|(_, bytes)| !bytes.is_empty()).collect();
    parts.sort_by_key(|(offset, _)| *offset);
    let (bytes, extents): (Vec<_>, _) =
        parts.into_iter().map(|(offset, bytes)| (bytes, (offset, bytes.len() as u64))).unzip();
    (bytes.concat(), extents)
}

/// The parts of the extents that lie within a range of the disk.
fn clip(extents: &[DiskExtent], range: ByteRange) -> impl Iterator<Item = DiskExtent> {
    let first = extents.partition_point(|extent| extent.end() <= range.offset);
    extents[first..].iter().map_while(move |extent| {
        let (offset, end) = (extent.offset.max(range.offset), extent.end().min(range.end()));
        let device_offset = extent.device_offset + (offset - extent.offset);
        (offset < end).then(|| DiskExtent { offset, length: end - offset, device_offset, ..*extent })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_are_clipped_to_extents() {
        let extent =
            |(offset, length, layer, device_offset)| DiskExtent { offset, length, layer, device_offset };
        let extents = [(10, 10, 0, 0), (30, 10, 0, 20), (40, 5, 1, 0)].map(extent);
        for ((offset, length), expected) in [
            ((0, 10), &[][..]),
            ((0, 11), &[(10, 1, 0, 0)]),
            ((12, 0), &[]),
            ((12, 3), &[(12, 3, 0, 2)]),
            ((20, 10), &[]),
            ((19, 22), &[(19, 1, 0, 9), (30, 10, 0, 20), (40, 1, 1, 0)]),
            ((45, u64::MAX), &[]),
        ] {
            let found: Vec<_> = clip(&extents, ByteRange::new(offset, length)).collect();
            assert_eq!(found, expected.iter().copied().map(extent).collect::<Vec<_>>(), "{offset} {length}");
        }
    }
}
