//! The traces and the images' documents on this node's disk.

use std::collections::VecDeque;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use d7y_chassis::durable::{self, Readers};
use d7y_store::Store;
use d7y_types::BLOCK_BYTES;
use parking_lot::Mutex;

/// Enough for some thousand images; the oldest go. A small store gives them only a part of its limit.
const MAX_KEPT_BYTES: u64 = 64 << 20;
const LIMIT_PART: u64 = 32;

/// Small files that are evicted in the order of their writing. The store's limit counts them.
pub struct Shelf {
    directory: PathBuf,
    store: Arc<Store>,
    /// Names and sizes, oldest first.
    kept: Mutex<VecDeque<(String, u64)>>,
}

impl Shelf {
    pub fn open(directory: PathBuf, store: Arc<Store>) -> io::Result<Self> {
        fs::create_dir_all(&directory)?;
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o700))?;
        let mut found = Vec::new();
        for entry in fs::read_dir(&directory)? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            let name = entry.file_name().to_string_lossy().into_owned();
            found.push((metadata.modified()?, (name, blocks(metadata.len()))));
        }
        found.sort();
        let kept = found.into_iter().map(|(_, kept)| kept).collect();
        let shelf = Self { directory, store, kept: Mutex::new(kept) };
        let bytes = shelf.free(&mut shelf.kept.lock(), 0)?;
        shelf.store.budget().begin_beside(bytes);
        Ok(shelf)
    }

    /// The limit may change while the peer runs.
    fn budget_bytes(&self) -> u64 {
        (self.store.usage().limit_bytes / LIMIT_PART).min(MAX_KEPT_BYTES)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// The rest of each name that begins with `prefix`. It waits for a write in progress.
    pub fn names_after(&self, prefix: &str) -> Vec<String> {
        self.kept.lock().iter().filter_map(|(name, _)| name.strip_prefix(prefix)).map(str::to_owned).collect()
    }

    /// Writes a file if there is free space for it.
    pub fn keep_as(&self, name: String, body: &[u8]) -> io::Result<()> {
        let bytes = blocks(body.len() as u64);
        if bytes > self.budget_bytes() {
            return Ok(());
        }
        let mut kept = self.kept.lock();
        if let Some(known) = kept.iter().position(|(known, _)| *known == name) {
            fs::remove_file(self.path(&name))?;
            kept.remove(known);
        }
        let others = self.free(&mut kept, bytes)?;
        if let Err(full) = self.store.budget().count_beside(others + bytes) {
            tracing::debug!(
                error = crate::failure::chain(&full),
                "the cache has no free space to save an image's read order, manifest or config"
            );
            return Ok(());
        }
        durable::replace(&self.path(&name), body, Readers::All)?;
        kept.push_back((name, bytes));
        Ok(())
    }

    /// Removes the oldest traces until there is room for so many bytes; returns what the others take.
    fn free(&self, kept: &mut VecDeque<(String, u64)>, bytes: u64) -> io::Result<u64> {
        let mut used: u64 = kept.iter().map(|(_, bytes)| bytes).sum();
        while used + bytes > self.budget_bytes()
            && let Some((name, freed)) = kept.front().cloned()
        {
            fs::remove_file(self.path(&name))?;
            kept.pop_front();
            used -= freed;
        }
        Ok(used)
    }
}

fn blocks(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES)
}

#[cfg(test)]
mod tests {
    use d7y_types::Sha256Digest;

    use super::*;
    use crate::testing::TestStore;

    #[test]
    fn traces_stay_within_a_part_of_the_stores_limit_and_are_counted() {
        let (store, directory) = (TestStore::new(), tempfile::tempdir().unwrap());
        let open = || Shelf::open(directory.path().to_owned(), store.store.clone()).unwrap();
        let names = || {
            let names = fs::read_dir(directory.path()).unwrap();
            names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect::<Vec<_>>()
        };
        let shelf = open();
        let room = (shelf.budget_bytes() / BLOCK_BYTES) as u8;
        assert!((2..9).contains(&room));
        for image in 0..9 {
            shelf.keep_as(Sha256Digest([image; 32]).to_hex(), &[image; 100]).unwrap();
        }
        let kept = |shelf: &Shelf| shelf.kept.lock().iter().map(|(name, _)| name.clone()).collect::<Vec<_>>();
        let newest: Vec<_> = (9 - room..9).map(|image| Sha256Digest([image; 32]).to_hex()).collect();
        assert_eq!(kept(&shelf), newest);
        assert_eq!(names().len(), newest.len());
        assert_eq!(store.store.usage().kept_bytes, u64::from(room) * BLOCK_BYTES);

        shelf.keep_as(Sha256Digest([8; 32]).to_hex(), &[7; 50]).unwrap();
        shelf.keep_as(Sha256Digest([1; 32]).to_hex(), &vec![1; shelf.budget_bytes() as usize + 1]).unwrap();
        assert_eq!(kept(&shelf), newest, "one a name, and none that is larger than all may be");
        assert_eq!(fs::read(shelf.path(&newest[newest.len() - 1])).unwrap(), [7; 50]);

        fs::write(directory.path().join("left.new"), "by a kill").unwrap();
        drop(shelf);
        let shelf = open();
        assert_eq!(store.store.usage().kept_bytes, names().len() as u64 * BLOCK_BYTES);
        assert!(store.store.usage().kept_bytes <= shelf.budget_bytes());
    }
}
