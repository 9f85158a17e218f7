//! Room for what has to lie somewhere whole before it can be taken apart.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use d7y_types::TaskId;
use rustix::fs::{FallocateFlags, fallocate};

use super::Store;
use crate::room::Kept;

/// A file without a name. The store's limit counts what is written to it until it is freed or dropped.
#[derive(Debug)]
pub struct Scratch {
    store: Arc<Store>,
    task: TaskId,
    file: Arc<File>,
    kept: Kept,
}

impl Scratch {
    pub fn new(store: Arc<Store>, task: TaskId) -> io::Result<Self> {
        let path = store.contents.staging_path("scratch");
        let file = Arc::new(File::create_new(&path)?);
        fs::remove_file(path)?;
        Ok(Self { kept: Kept::within(&store.contents.staged_bytes), store, task, file })
    }

    pub fn file(&self) -> &Arc<File> {
        &self.file
    }

    /// Makes a hole of a range that was written once. On a file system without holes it keeps counting.
    pub fn free(&self, offset: u64, bytes: u64) {
        if fallocate(&self.file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, bytes)
            .is_ok()
        {
            self.kept.subtract(bytes);
        }
    }
}

impl FileExt for Scratch {
    fn read_at(&self, out: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(out, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.store.budget.make_room(bytes.len() as u64, self.task).map_err(io::Error::other)?;
        let written = self.file.write_at(bytes, offset)?;
        self.kept.add(written as u64);
        Ok(written)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.kept.leave();
    }
}
