//! What is mounted under which number: a file for each mount, in the run directory.
//!
//! A record is of use for as long as its mount stands, which is until the machine is started anew at most, and so is the
//! run directory. There no restore of an older state can come between the kernel and the numbers that it knows.

use std::collections::HashMap;
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use d7y_fuse::mounts::DeviceReads;
use d7y_types::{LayerRef, Sha256Digest};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::place::{numbers_in, write_whole};

/// The file with the next number.
pub(super) const NEXT: &str = "next";
/// More than a node mounts between two starts: where the next number is lost, numbers go on this far behind the last one
/// that is known.
pub(super) const SKIPPED: u32 = 1 << 20;
/// Smaller numbers are the FUSE mount's own directories.
pub const FIRST_ID: u32 = 16;

/// The number of a mounted layer: the name of its device file, its mount point and its bootstrap, and its FUSE node
/// id. Never used twice, so that the kernel cannot take one layer for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MountId(pub u32);

impl fmt::Display for MountId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What stands below a mounted layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Backing {
    /// A file of the FUSE mount, whose missing data is fetched when it is read. (Records without a backing are older
    /// than the other one.)
    #[default]
    Served,
    /// The complete device in the peer's store: no FUSE, and nobody to wait for.
    Direct,
}

/// What makes two mounts the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MountKey {
    pub layer: Sha256Digest,
    /// Of the index that the bootstrap came from.
    pub layout: Sha256Digest,
    /// Where directories take their attributes from the layers below, the chain they stand on; otherwise all images
    /// share the mount.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chain: Option<Sha256Digest>,
    #[serde(default)]
    pub backing: Backing,
    /// How the bootstrap was made of the index: what an older snapshotter mounted stays beside it.
    #[serde(default)]
    pub form: Form,
}

/// The rules by which bootstraps are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Form(pub u32);

impl Form {
    /// Since 1 a bootstrap has a UUID, and its whiteouts and its root are resolved.
    pub const NOW: Self = Self(1);
}

/// A mount as it is remembered across restarts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MountRecord {
    pub key: MountKey,
    pub layer: LayerRef,
    pub device_bytes: u64,
    /// The layer hides all that lies below it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_chain: bool,
}

/// See [`MountRecord::device_reads`].
pub const UNCACHED_FROM_BYTES: u64 = 256 << 20;

impl MountRecord {
    /// A large served device is read past its page cache, which would be a third copy beside the peer's file and the container's.
    /// Smaller layers are mostly small files, which gain from read-ahead on the device.
    pub fn device_reads(&self) -> DeviceReads {
        let is_uncached = self.key.backing == Backing::Served && self.device_bytes >= UNCACHED_FROM_BYTES;
        if is_uncached { DeviceReads::Direct } else { DeviceReads::Buffered }
    }
}

/// The numbers of mounts: they outlive the process, and never come twice while a mount stands.
pub struct Registry {
    directory: PathBuf,
    state: Mutex<State>,
}

struct State {
    next: u32,
    records: HashMap<MountId, MountRecord>,
    ids: HashMap<MountKey, MountId>,
}

#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    #[error("the snapshotter has run out of mount ids; drain the node and restart it")]
    NumbersExhausted,
    #[error("cannot record the mounts in {}", path.display())]
    File { path: PathBuf, source: io::Error },
}

impl Registry {
    /// `mount_points` has a directory for each layer that is mounted.
    pub fn open(directory: &Path, mount_points: &Path) -> Result<Self, RegistryError> {
        let refused = |source| RegistryError::File { path: directory.to_owned(), source };
        let recorded: Vec<u32> = numbers_in(directory).map_err(refused)?;
        let mounted = numbers_in(mount_points).map_err(refused)?;
        let last = recorded.iter().chain(&mounted).max().copied();
        let next = fs::read_to_string(directory.join(NEXT)).ok().and_then(|next| next.trim().parse().ok());
        let next = match (next, last) {
            (Some(next), last) if last.is_none_or(|last| last < next) => next,
            (_, Some(last)) => last.saturating_add(SKIPPED),
            (_, None) => FIRST_ID,
        };
        let mut state = State { next: next.max(FIRST_ID), records: HashMap::new(), ids: HashMap::new() };
        for id in recorded {
            let record = fs::read(directory.join(id.to_string())).ok();
            match record.and_then(|record| serde_json::from_slice(&record).ok()) {
                Some(record) => state.insert(MountId(id), record),
                None => tracing::warn!(id, "a mount's record is damaged: containers on it lose their files"),
            }
        }
        Ok(Self { directory: directory.to_owned(), state: Mutex::new(state) })
    }

    pub fn records(&self) -> HashMap<MountId, MountRecord> {
        self.state.lock().records.clone()
    }

    /// The mount's number, made and written down when it has none.
    pub fn id(&self, record: &MountRecord) -> Result<MountId, RegistryError> {
        let mut state = self.state.lock();
        if let Some(id) = state.ids.get(&record.key) {
            return Ok(*id);
        }
        let id = self.take_next(&mut state)?;
        let encoded = serde_json::to_vec(record).expect("a record is plain data");
        self.write(&id.to_string(), &encoded)?;
        state.insert(id, record.clone());
        Ok(id)
    }

    /// A number for a merged disk, which keeps its own record.
    pub fn reserve(&self) -> Result<MountId, RegistryError> {
        self.take_next(&mut self.state.lock())
    }

    /// Forgets mounts that are no more.
    pub fn forget(&self, ids: &[MountId]) {
        let mut state = self.state.lock();
        for id in ids {
            if let Err(error) = fs::remove_file(self.directory.join(id.to_string()))
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(%error, %id, "failed to delete the record of a removed mount");
            }
            if let Some(record) = state.records.remove(id) {
                state.ids.remove(&record.key);
            }
        }
    }

    fn take_next(&self, state: &mut State) -> Result<MountId, RegistryError> {
        let next = state.next.checked_add(1).ok_or(RegistryError::NumbersExhausted)?;
        self.write(NEXT, next.to_string().as_bytes())?;
        Ok(MountId(std::mem::replace(&mut state.next, next)))
    }

    fn write(&self, name: &str, content: &[u8]) -> Result<(), RegistryError> {
        let path = self.directory.join(name);
        write_whole(&path, content).map_err(|source| RegistryError::File { path, source })
    }
}

impl State {
    fn insert(&mut self, id: MountId, record: MountRecord) {
        self.ids.insert(record.key, id);
        self.records.insert(id, record);
    }
}

#[cfg(test)]
mod tests {
    use d7y_types::Compression;

    use super::*;

    fn record(layer: u8, chain: Option<u8>) -> MountRecord {
        let digest = |n| Sha256Digest([n; 32]);
        let key = MountKey {
            layer: digest(layer),
            layout: digest(9),
            chain: chain.map(digest),
            backing: Backing::Served,
            form: Form::NOW,
        };
        let layer = LayerRef {
            registry: "r.example".into(),
            repository: "a".into(),
            digest: digest(layer),
            diff_id: digest(8),
            size: 1,
            compression: Compression::Gzip,
            format: d7y_types::Format::Tar,
        };
        MountRecord { key, layer, device_bytes: 4096, ends_chain: false }
    }

    #[test]
    fn numbers_survive_restarts_and_are_never_used_twice() {
        let directory = tempfile::tempdir().unwrap();
        let mount_points = tempfile::tempdir().unwrap();
        let open = || Registry::open(directory.path(), mount_points.path()).unwrap();
        let registry = open();
        let first = registry.id(&record(1, None)).unwrap();
        let chained = registry.id(&record(1, Some(7))).unwrap();
        let mut direct = record(1, None);
        direct.key.backing = Backing::Direct;
        let direct = registry.id(&direct).unwrap();
        assert_eq!(registry.id(&record(1, None)).unwrap(), first);
        assert!(first != chained && first != direct);
        drop(registry);
        let registry = open();
        assert_eq!(registry.id(&record(1, Some(7))).unwrap(), chained);
        assert_eq!(registry.records().len(), 3);
        registry.forget(&[first, chained, direct]);
        drop(registry);
        let registry = open();
        assert!(registry.records().is_empty());
        let again = registry.id(&record(1, None)).unwrap();
        assert!(again > direct);
        drop(registry);

        // The next number is lost, and so are the records of mounts that stand.
        fs::write(directory.path().join(NEXT), "").unwrap();
        assert!(open().id(&record(2, None)).unwrap().0 > again.0 + 1000);
        fs::create_dir(mount_points.path().join("9000000")).unwrap();
        assert!(open().id(&record(3, None)).unwrap().0 > 9_000_000);
    }

    #[test]
    fn a_record_from_before_direct_mounts_is_of_a_served_one_in_an_old_form() {
        let mut text = serde_json::to_value(record(1, None)).unwrap();
        for since in ["backing", "form"] {
            text["key"].as_object_mut().unwrap().remove(since).unwrap();
        }
        let mut old = record(1, None);
        old.key.form = Form(0);
        assert_eq!(serde_json::from_value::<MountRecord>(text).unwrap(), old);
    }
}
