//! Room for what has to lie somewhere whole before it can be taken apart.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};

use d7y_types::TaskId;

use super::Store;

/// A file without a name. The store's limit counts what is written to it until it is dropped.
#[derive(Debug)]
pub struct Scratch<'a> {
    store: &'a Store,
    task: TaskId,
    file: File,
    bytes: AtomicU64,
}

impl Store {
    pub fn scratch(&self, task: TaskId) -> io::Result<Scratch<'_>> {
        let path = self.contents.staging_path("scratch");
        let file = File::create_new(&path)?;
        fs::remove_file(path)?;
        Ok(Scratch { store: self, task, file, bytes: AtomicU64::new(0) })
    }
}

impl FileExt for Scratch<'_> {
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

impl Drop for Scratch<'_> {
    fn drop(&mut self) {
        self.store.contents.staged_bytes.fetch_sub(*self.bytes.get_mut(), Ordering::Relaxed);
    }
}
