//! Room for what has to lie somewhere whole before it can be taken apart.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use d7y_types::TaskId;
use rustix::fs::{FallocateFlags, fallocate};

use super::Store;

/// A file without a name. The store's limit counts what is written to it until it is freed or dropped.
#[derive(Debug)]
pub struct Scratch {
    store: Arc<Store>,
    task: TaskId,
    file: Arc<File>,
    bytes: AtomicU64,
}

impl Scratch {
    pub fn new(store: Arc<Store>, task: TaskId) -> io::Result<Self> {
        let path = store.contents.staging_path("scratch");
        let file = Arc::new(File::create_new(&path)?);
        fs::remove_file(path)?;
        Ok(Self { store, task, file, bytes: AtomicU64::new(0) })
    }

    pub fn file(&self) -> &Arc<File> {
        &self.file
    }

    /// Makes a hole of a range that was written once. On a file system without holes it keeps counting.
    pub fn free(&self, offset: u64, bytes: u64) {
        if fallocate(&self.file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, bytes)
            .is_ok()
        {
            for count in [&self.bytes, &self.store.contents.staged_bytes] {
                count.fetch_sub(bytes, Ordering::Relaxed);
            }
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
        for count in [&self.bytes, &self.store.contents.staged_bytes] {
            count.fetch_add(written as u64, Ordering::Relaxed);
        }
        Ok(written)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.store.contents.staged_bytes.fetch_sub(*self.bytes.get_mut(), Ordering::Relaxed);
    }
}
