//! Reads of a merged disk: metadata from a local file, visible files from the layers' devices, and zeros everywhere else.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use d7y_fuse::{Errno, ReadReply};
use d7y_image::DiskExtent;
use d7y_types::ByteRange;

use crate::layers::reads::{Part, Reader, Source};

/// The content of one `layer.erofs`. It never changes.
pub struct DiskFile {
    head: File,
    head_bytes: u64,
    extents: Vec<DiskExtent>,
    /// Indexed by [`DiskExtent::layer`].
    sources: Vec<Arc<Source>>,
}

impl DiskFile {
    pub fn new(head: File, extents: Vec<DiskExtent>, sources: Vec<Arc<Source>>) -> io::Result<Self> {
        let head_bytes = head.metadata()?.len();
        let follows = |end: u64, extent: &DiskExtent| {
            (end <= extent.offset && extent.layer < sources.len()).then(|| extent.end())
        };
        extents.iter().try_fold(head_bytes, follows).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self { head, head_bytes, extents, sources })
    }

    pub fn bytes(&self) -> u64 {
        self.extents.last().map_or(self.head_bytes, DiskExtent::end)
    }

    pub fn read(&self, reader: &Arc<Reader>, range: ByteRange, reply: ReadReply) {
        let range = ByteRange::new(range.offset, range.length.min(self.bytes().saturating_sub(range.offset)));
        let mut extents = clip(&self.extents, range).peekable();
        if let Some(whole) = extents.next_if(|extent| extent.length == range.length) {
            let on_device = ByteRange::new(whole.device_offset, whole.length);
            return reader.read(&self.sources[whole.layer], on_device, reply);
        }
        let mut bytes = vec![0; range.length as usize];
        let from_head = self.head_bytes.saturating_sub(range.offset).min(range.length) as usize;
        if let Err(error) = self.head.read_exact_at(&mut bytes[..from_head], range.offset) {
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
