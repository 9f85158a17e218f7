//! What is mounted under which number: a file for each mount, in the run directory.
//!
//! A record is of use for as long as its mount stands, which is until the machine is started anew at most, and so is the
//! run directory. There no restore of an older state can come between the kernel and the numbers that it knows.

use std::collections::hash_map::{Entry, HashMap};
use std::fs;
use std::io::{self, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use d7y_types::{LayerRef, Sha256Digest};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::layers::driver::Driver;
pub use crate::place::MountId;
use crate::place::{numbers_in, unless_missing, write_whole};

/// The file with the next number.
pub(super) const NEXT: &str = "next";
/// More than a node mounts between two starts: where the next number is lost, numbers go on this far behind the last one
/// that is known.
const SKIPPED: u32 = 1 << 20;
/// Smaller numbers are the FUSE mount's own directories.
pub const FIRST_ID: u32 = 16;
/// The file that lists the ids derived during this boot, each with a fingerprint of its content.
const DERIVED: &str = "derived";
/// The ids that are derived from content. With six digits, the paths of 500 layers fit into the options of one overlay.
const DERIVED_IDS: Range<u32> = 100_000..1_000_000;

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
    /// The first inode number of a mount with 32-bit numbers, which 0.5.0 has made for containers that may still run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_number: Option<u32>,
    /// The low 32 bits of the mount's first inode number. They depend on the layers below.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_wide: Option<u32>,
    /// Not stored. The records of all releases show it by their mount point, which only EROFS has.
    #[serde(skip)]
    pub driver: Driver,
}

/// The rules by which bootstraps are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Form(pub u32);

impl Form {
    /// From 1 on, a bootstrap has a UUID, and its whiteouts and its root are resolved. From 3 on, all inode numbers are spaced.
    pub const NOW: Self = Self(3);
    /// From this form on, the FUSE driver spaces its inode numbers.
    pub const RENUMBERED: Self = Self(2);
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
    /// When the layer came to this node, since the epoch. The FUSE driver shows it as each file's ctime, as a plain pull would.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arrived: Option<Duration>,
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
    /// The content of [`DERIVED`]. The kernel may still cache the files of a mount that is gone.
    derived: HashMap<u32, u64>,
}

#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    #[error("the snapshotter has run out of mount ids; drain the node and restart it")]
    NumbersExhausted,
    #[error("cannot record the mounts in {}", path.display())]
    File { path: PathBuf, source: io::Error },
}

impl Registry {
    /// `mount_points` has a directory for each layer that is mounted with EROFS.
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
        let derived = fs::read_to_string(directory.join(DERIVED)).unwrap_or_default();
        let derived = derived.lines().filter_map(|line| {
            let (id, fingerprint) = line.split_once(' ')?;
            id.parse().ok().zip(fingerprint.parse().ok())
        });
        let (records, ids) = Default::default();
        let mut state = State { next: next.max(FIRST_ID), records, ids, derived: derived.collect() };
        for id in recorded {
            let record = fs::read(directory.join(id.to_string())).ok();
            match record.and_then(|record| serde_json::from_slice::<MountRecord>(&record).ok()) {
                Some(mut record) => {
                    record.key.driver = if mounted.contains(&id) { Driver::Erofs } else { Driver::Fuse };
                    state.insert(MountId(id), record);
                }
                None => tracing::warn!(id, "a mount's record is damaged: containers on it lose their files"),
            }
        }
        Ok(Self { directory: directory.to_owned(), state: Mutex::new(state) })
    }

    pub fn records(&self) -> HashMap<MountId, MountRecord> {
        self.state.lock().records.clone()
    }

    /// The mount's number, made and written down when it has none. With a `fingerprint` of the mount's content, it is the same after a
    /// reboot, unless another layer takes it first. The FUSE driver needs that, because overlayfs stores node ids on disk.
    pub fn id(&self, record: &MountRecord, fingerprint: Option<u64>) -> Result<MountId, RegistryError> {
        let mut state = self.state.lock();
        if let Some(id) = state.ids.get(&record.key) {
            return Ok(*id);
        }
        let derived = fingerprint.map(|fingerprint| self.derive(&mut state, fingerprint)).transpose()?;
        let id = derived.flatten().map_or_else(|| self.take_next(&mut state), Ok)?;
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
            if let Err(error) = fs::remove_file(self.directory.join(id.to_string())).or_else(unless_missing) {
                tracing::warn!(%error, %id, "failed to delete the record of a removed mount");
            }
            if let Some(record) = state.records.remove(id) {
                state.ids.remove(&record.key);
            }
        }
    }

    /// Returns nothing if all derived ids are taken, or if the sequence has already reached them.
    fn derive(&self, state: &mut State, fingerprint: u64) -> Result<Option<MountId>, RegistryError> {
        if state.derived.is_empty() && state.next > DERIVED_IDS.start {
            return Ok(None);
        }
        let preferred = DERIVED_IDS.start + (fingerprint % DERIVED_IDS.len() as u64) as u32;
        let is_free = |id: &u32| {
            !state.records.contains_key(&MountId(*id))
                && state.derived.get(id).is_none_or(|known| *known == fingerprint)
        };
        let Some(id) = (preferred..DERIVED_IDS.end).chain(DERIVED_IDS.start..preferred).find(is_free) else {
            return Ok(None);
        };
        if let Entry::Vacant(vacant) = state.derived.entry(id) {
            let path = self.directory.join(DERIVED);
            let file = fs::File::options().create(true).append(true).open(&path);
            // The line break comes first, to end what a failed write has left.
            let written =
                file.and_then(|mut file| file.write_all(format!("\n{id} {fingerprint}").as_bytes()));
            written.map_err(|source| RegistryError::File { path, source })?;
            vacant.insert(fingerprint);
        }
        if state.next < DERIVED_IDS.end {
            self.write(NEXT, DERIVED_IDS.end.to_string().as_bytes())?;
            state.next = DERIVED_IDS.end;
        }
        Ok(Some(MountId(id)))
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
            first_number: None,
            first_wide: None,
            driver: Driver::Fuse,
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
        MountRecord { key, layer, device_bytes: 4096, ends_chain: false, arrived: None }
    }

    #[test]
    fn numbers_survive_restarts_and_are_never_used_twice() {
        let directory = tempfile::tempdir().unwrap();
        let mount_points = tempfile::tempdir().unwrap();
        let open = || Registry::open(directory.path(), mount_points.path()).unwrap();
        let registry = open();
        let first = registry.id(&record(1, None), None).unwrap();
        let chained = registry.id(&record(1, Some(7)), None).unwrap();
        let mut direct = record(1, None);
        direct.key.backing = Backing::Direct;
        let direct = registry.id(&direct, None).unwrap();
        assert_eq!(registry.id(&record(1, None), None).unwrap(), first);
        assert!(first != chained && first != direct);
        drop(registry);
        let registry = open();
        assert_eq!(registry.id(&record(1, Some(7)), None).unwrap(), chained);
        assert_eq!(registry.records().len(), 3);
        registry.forget(&[first, chained, direct]);
        drop(registry);
        let registry = open();
        assert!(registry.records().is_empty());
        let again = registry.id(&record(1, None), None).unwrap();
        assert!(again > direct);
        drop(registry);

        // The next number is lost, and so are the records of mounts that stand.
        fs::write(directory.path().join(NEXT), "").unwrap();
        assert!(open().id(&record(2, None), None).unwrap().0 > again.0 + 1000);
        fs::create_dir(mount_points.path().join("9000000")).unwrap();
        assert!(open().id(&record(3, None), None).unwrap().0 > 9_000_000);
    }

    #[test]
    fn derived_ids_survive_reboots_and_never_name_two_layers() {
        let boot = || [(); 2].map(|()| tempfile::tempdir().unwrap());
        let open = |[records, mounts]: &[tempfile::TempDir; 2]| {
            Registry::open(records.path(), mounts.path()).unwrap()
        };
        let (run, colliding) = (boot(), 7 + DERIVED_IDS.len() as u64);
        let registry = open(&run);
        let first = registry.id(&record(1, None), Some(7)).unwrap();
        registry.forget(&[first]);
        let registry = open(&run);
        assert_ne!(registry.id(&record(2, None), Some(colliding)).unwrap(), first);
        assert_eq!(registry.id(&record(1, None), Some(7)).unwrap(), first);
        assert!(!DERIVED_IDS.contains(&registry.reserve().unwrap().0));

        let run = boot();
        let registry = open(&run);
        registry.id(&record(3, None), Some(9)).unwrap();
        assert_eq!(registry.id(&record(1, None), Some(7)).unwrap(), first);

        // An earlier release has counted past that id.
        let run = boot();
        fs::write(run[0].path().join(NEXT), "200000").unwrap();
        assert_eq!(open(&run).id(&record(1, None), Some(7)).unwrap(), MountId(200_000));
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
