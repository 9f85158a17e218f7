//! The zeros that fill a file's last block. They belong to its last piece, and are stored until a mount needs the file's exact length.

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use d7y_image::Chunk;

use super::StoredTask;
use crate::error::StoreError;
use crate::form::memory_file;
use crate::reference::FrameLocation;

impl StoredTask {
    /// Shortens a file's device to the file's length, so that the kernel can pass reads through to it. Blocks.
    ///
    /// Only mounted files are shortened, because releases up to f4b37489 discard such a file as damaged.
    pub fn remove_padding(&self) -> Result<(), StoreError> {
        if self.is_small() || self.content_bytes == self.device_bytes {
            return Ok(());
        }
        self.device.end_at(self.content_bytes).map_err(StoreError::io(self.device.path(&self.directory)))
    }

    /// Reads from the device, whether or not its padding is stored. The caller has made sure that the chunks are readable.
    pub fn read_device(&self, out: &mut [u8], offset: u64) -> io::Result<()> {
        let length = out.len() as u64;
        if offset.saturating_add(length) > self.device_bytes {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (content, padding) =
            out.split_at_mut(self.content_bytes.saturating_sub(offset).min(length) as usize);
        self.device.file.read_exact_at(content, offset)?;
        if !padding.is_empty() {
            padding.fill(0);
            self.device.file.read_at(padding, offset + content.len() as u64)?;
        }
        Ok(())
    }

    pub(crate) fn is_padded(&self, chunk: &Chunk) -> bool {
        chunk.device_range().end() > self.content_bytes
    }

    /// Replaces a file's padded frame by a copy in memory, which concurrent uploads share. The device can be shortened while an upload waits.
    pub(super) fn with_padding(&self, frame: FrameLocation) -> Option<FrameLocation> {
        let is_in_device = self.pack.is_none() && !self.is_small() && frame.length > 0 && frame.is_in_file();
        if !is_in_device || frame.offset + u64::from(frame.length) <= self.content_bytes {
            return Some(frame);
        }
        let mut shared = self.last_frame.lock();
        let file = shared.upgrade().or_else(|| {
            let (copy, mut data) = (memory_file().ok()?, vec![0; frame.length as usize]);
            self.read_device(&mut data, frame.offset).and_then(|()| copy.write_all_at(&data, 0)).ok()?;
            Some(Arc::new(copy))
        })?;
        *shared = Arc::downgrade(&file);
        Some(FrameLocation { file, offset: 0, ..frame })
    }
}
