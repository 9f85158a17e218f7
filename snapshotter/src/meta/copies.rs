use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use d7y_types::Sha256Digest;

use crate::meta::snapshot::{Snapshot, SnapshotId};

/// Every row once more, each in a file of its own beside the database: `<snapshot id>.<revision>`, with the digest of the
/// row in the first line and the row, as JSON, in the second.
///
/// The database is one file, and a power cut, a bad sector or a restore takes it as a whole. The copies are written after
/// it and never waited for. Whoever has the later state of a row is right, and a row that only one of them has is a row: of
/// one that was removed, containerd does not know any more and has it removed again.
pub(super) struct Copies {
    directory: PathBuf,
}

impl Copies {
    pub fn open(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        Ok(Self { directory: directory.to_owned() })
    }

    /// Brings the latest state of every row together, and the files up to it. Tells how many rows it had the later state of.
    pub fn merge(&self, rows: Vec<Snapshot>) -> io::Result<(Vec<Snapshot>, usize)> {
        let mut latest: BTreeMap<_, _> = rows.into_iter().map(|row| (row.id, row)).collect();
        let found = match self.list() {
            // A database without rows may have lost them.
            Err(error) if !latest.is_empty() => {
                let directory = self.directory.display();
                tracing::warn!(%directory, %error, "cannot read the backup copies of the snapshot database's rows; using only the database; check the disk");
                Vec::new()
            }
            found => found?,
        };
        let mut restored = Vec::new();
        for (id, revision) in &found {
            if latest.get(id).is_none_or(|row| row.revision < *revision)
                && let Some(copy) = self.read(*id, *revision)
            {
                latest.insert(*id, copy);
                restored.push(*id);
            }
        }
        // Of two with the same name the later one is, and the other was removed before.
        let by_name: BTreeMap<_, _> = latest.values().map(|row| (row.name.clone(), row.id)).collect();
        latest.retain(|id, row| by_name[&row.name] == *id);
        restored.retain(|id| latest.contains_key(id));
        for (id, revision) in &found {
            if latest.get(id).is_none_or(|row| row.revision != *revision) {
                self.delete(*id, *revision);
            }
        }
        let lacks = |row: &&Snapshot| found.binary_search(&(row.id, row.revision)).is_err();
        latest.values().filter(lacks).for_each(|row| self.write(row));
        Ok((latest.into_values().collect(), restored.len()))
    }

    /// Takes over a row as the database has it now.
    pub fn put(&self, row: &Snapshot) {
        self.write(row);
        if let Some(before) = row.revision.checked_sub(1) {
            self.delete(row.id, before);
        }
    }

    pub fn remove(&self, row: &Snapshot) {
        self.delete(row.id, row.revision);
    }

    /// Sorted.
    fn list(&self) -> io::Result<Vec<(SnapshotId, u32)>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let name = entry?.file_name();
            let parts = name.to_str().and_then(|name| name.split_once('.'));
            if let Some((Ok(id), Ok(revision))) = parts.map(|(id, revision)| (id.parse(), revision.parse())) {
                found.push((SnapshotId(id), revision));
            }
        }
        found.sort_unstable();
        Ok(found)
    }

    /// Nothing of a copy that is not as it was written.
    fn read(&self, id: SnapshotId, revision: u32) -> Option<Snapshot> {
        let text = fs::read_to_string(self.path(id, revision)).ok()?;
        let (digest, row) = text.split_once('\n')?;
        if digest != Sha256Digest::of(row.as_bytes()).to_string() {
            return None;
        }
        serde_json::from_str(row).ok().filter(|row: &Snapshot| row.id == id && row.revision == revision)
    }

    /// What cannot be written now is written at the next start.
    fn write(&self, row: &Snapshot) {
        let encoded = serde_json::to_string(row).expect("a row is plain data");
        let text = format!("{}\n{encoded}", Sha256Digest::of(encoded.as_bytes()));
        if let Err(error) = fs::write(self.path(row.id, row.revision), text) {
            tracing::debug!(%error, snapshot = row.name, "failed to write the backup copy of a row of the snapshot database");
        }
    }

    fn delete(&self, id: SnapshotId, revision: u32) {
        let _ = fs::remove_file(self.path(id, revision));
    }

    fn path(&self, id: SnapshotId, revision: u32) -> PathBuf {
        self.directory.join(format!("{id}.{revision}"))
    }
}
