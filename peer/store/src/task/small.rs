//! A small file while it is in use: its device is a file in memory that holds nothing else, and what lasts of it is its record.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use d7y_image::LayerIndex;
use d7y_types::Content;
use rustix::fs::{SealFlags, fcntl_add_seals};

use super::StoredTask;
use crate::error::StoreError;
use crate::form::{Form, memory_file};
use crate::segments::Segments;

/// The part of a small file that other tasks have in their directories.
#[derive(Debug)]
pub(crate) struct Small {
    pub signed: Vec<u8>,
    pub segments: Arc<Segments>,
}

impl StoredTask {
    /// A small file without its piece.
    pub(crate) fn in_memory(
        reference: Content,
        index: &LayerIndex,
        small: Small,
    ) -> Result<Self, StoreError> {
        let directory = small.segments.directory.clone();
        let device = Form::in_memory(index).map_err(StoreError::io(&directory))?;
        let signed_bytes = small.signed.len() as u64;
        let bare = Self::new(reference, directory, index.clone(), &small.signed, device);
        let task = Self { small: Some(small), ..bare };
        super::set_zero_chunks(&task, &index.chunks)?;
        task.kept.add(signed_bytes);
        Ok(task)
    }

    /// True of a file that lies in a segment once it is whole. It has no [`Self::paths`].
    pub fn is_small(&self) -> bool {
        self.small.is_some()
    }

    /// Makes the verified piece of a small file readable. Nobody who is given the device can change it afterwards.
    pub(crate) fn fill(&self, data: &[u8]) -> Result<(), StoreError> {
        if !self.readable().is_full() {
            self.writer().keep_data(0, data)?;
        }
        let signed =
            fcntl_add_seals(self.device_file(), SealFlags::WRITE | SealFlags::SHRINK | SealFlags::GROW);
        signed.map_err(|errno| StoreError::io(&self.directory)(errno.into()))
    }

    /// The device for another process: with a position of its own, and no byte of another task.
    pub fn open_device(&self) -> io::Result<File> {
        if !self.is_small() {
            return File::open(self.paths().device);
        }
        let (copy, mut data) = (memory_file()?, vec![0; self.device_bytes as usize]);
        self.read_device(&mut data, 0)?;
        copy.write_all_at(&data, 0)?;
        Ok(copy)
    }
}
