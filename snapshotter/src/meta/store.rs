use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use d7y_types::{LayerRef, Sha256Digest};
use parking_lot::{Mutex, RwLock};
use redb::{Database, TableDefinition, WriteTransaction};

use crate::meta::copies::Copies;
use crate::meta::file::{self, Opened};
use crate::meta::rows::Rows;
use crate::meta::snapshot::{Chained, Kind, Labels, RemoteLayer, Snapshot, SnapshotId, Timestamp, Usage};
use crate::meta::{Filters, MetaError};

pub(super) const SNAPSHOTS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("snapshots.1");
pub(super) const COUNTERS: TableDefinition<'_, &str, u64> = TableDefinition::new("counters");
pub(super) const NEXT_ID: &str = "next snapshot id";

/// The snapshots. Writing operations commit to disk before they return: call them where blocking is allowed.
pub struct Store {
    path: PathBuf,
    copies: Copies,
    rows: RwLock<Rows>,
    /// Held over check, commit and change of `rows`.
    writing: Mutex<Writing>,
}

struct Writing {
    /// None since a write failed: redb takes no further one then, even when the disk is well again.
    database: Option<Database>,
    next_id: u64,
}

/// A snapshot to be made.
#[derive(Debug, Default)]
pub struct NewSnapshot {
    pub name: String,
    /// Empty for none.
    pub parent: String,
    pub labels: Labels,
}

/// An active snapshot to be committed.
#[derive(Debug, Default)]
pub struct Committing {
    pub key: String,
    pub name: String,
    /// They replace the active snapshot's.
    pub labels: Labels,
    /// The parent as containerd 2.2 names it at commit; empty when it was given at Prepare.
    pub parent: String,
    pub usage: Usage,
}

/// Which labels change.
#[derive(Debug)]
pub struct Updating {
    pub name: String,
    pub labels: Labels,
    /// `labels` or `labels.<key>`; empty for all that can change.
    pub paths: Vec<String>,
}

impl Store {
    /// Opens what is there: the database, a file, and `copies`, a directory, each as far as it is sound.
    pub fn open(path: &Path, copies: &Path) -> Result<Self, MetaError> {
        let copies = Copies::open(copies).map_err(MetaError::Copies)?;
        let Opened { database, rows, next_id, damaged } = file::open(path)?;
        let (merged, restored) = copies.merge(rows).map_err(MetaError::Copies)?;
        if let Some((kept, error)) = &damaged {
            let error = error as &dyn std::error::Error;
            tracing::warn!(
                error,
                restored,
                "the snapshot database was damaged and has been rebuilt from the copies of its rows; the \
                 damaged file is kept as {}; check the disk",
                kept.display()
            );
        } else if restored > 0 {
            tracing::warn!(
                restored,
                "the snapshot database is older than the copies of its rows, so the newer rows were \
                 restored from the copies; no action is needed if you restored the database on purpose"
            );
        }
        let next_id = next_id.max(merged.iter().map(|row| row.id.0 + 1).max().unwrap_or(0));
        if restored > 0 {
            commit(&database, |transaction| {
                transaction.delete_table(SNAPSHOTS)?;
                merged.iter().try_for_each(|row| put(transaction, row))?;
                transaction.open_table(COUNTERS)?.insert(NEXT_ID, next_id)?;
                Ok(())
            })?;
        }
        let mut rows = Rows::default();
        merged.into_iter().for_each(|row| drop(rows.insert(row)));
        let writing = Mutex::new(Writing { database: Some(database), next_id });
        Ok(Self { path: path.to_owned(), copies, rows: RwLock::new(rows), writing })
    }

    /// Works on the file, for what earlier versions kept in it.
    pub fn with_database<T>(&self, work: impl FnOnce(&Database) -> T) -> Result<T, MetaError> {
        let mut writing = self.writing.lock();
        let database = self.take_database(&mut writing)?;
        Ok(work(writing.database.insert(database)))
    }

    /// The next snapshot's number. Directories from here on were made by a snapshotter of which this database knows nothing.
    pub fn next_id(&self) -> SnapshotId {
        SnapshotId(self.writing.lock().next_id)
    }

    /// Leaves out all numbers up to this one.
    pub fn skip(&self, last: SnapshotId) -> Result<(), MetaError> {
        let mut writing = self.writing.lock();
        self.write(&mut writing, |transaction| {
            transaction.open_table(COUNTERS)?.insert(NEXT_ID, last.0 + 1)?;
            Ok(())
        })?;
        writing.next_id = last.0 + 1;
        Ok(())
    }

    pub fn get(&self, name: &str) -> Result<Arc<Snapshot>, MetaError> {
        self.rows.read().get(name)
    }

    /// The snapshot and its ancestors; for a snapshot that exists the chain is complete.
    pub fn chain(&self, name: &str) -> Result<Chained, MetaError> {
        let rows = self.rows.read();
        let mut chain = vec![rows.get(name)?];
        while let Some(parent) =
            chain.last().map(|row| row.parent.as_str()).filter(|parent| !parent.is_empty())
        {
            chain.push(rows.get(parent)?);
        }
        Ok(chain)
    }

    /// The chain of a new snapshot's parent. It is empty without a parent.
    pub fn parents(&self, parent: &str) -> Result<Chained, MetaError> {
        if parent.is_empty() { Ok(Chained::new()) } else { self.chain(parent) }
    }

    pub fn list(&self, filters: &Filters) -> Vec<Arc<Snapshot>> {
        self.rows.read().list(filters)
    }

    /// The tasks of all lazy layers.
    pub fn tasks(&self) -> BTreeSet<Sha256Digest> {
        self.rows.read().tasks().collect()
    }

    /// The snapshots of a lazy layer. It has one for each chain that it lies on.
    pub fn of_task(&self, task: Sha256Digest) -> Vec<RemoteLayer> {
        self.rows.read().of_task(task).filter_map(|row| row.remote.clone()).collect()
    }

    pub fn lazy_layer(&self, task: Sha256Digest) -> Option<LayerRef> {
        Some(self.rows.read().of_task(task).last()?.remote.as_ref()?.layer.clone())
    }

    /// Changes whenever [`Self::lazy_layer`] may.
    pub fn version_of(&self, task: Sha256Digest) -> Option<(SnapshotId, u32)> {
        self.rows.read().of_task(task).last().map(|row| (row.id, row.revision))
    }

    /// Changes whenever a snapshot does.
    pub fn version(&self) -> u64 {
        self.rows.read().version()
    }

    /// Makes an active snapshot or a view.
    pub fn create(&self, kind: Kind, new: NewSnapshot) -> Result<Arc<Snapshot>, MetaError> {
        self.insert(kind, new, None)
    }

    /// Makes a committed snapshot of a layer that the peer supplies.
    pub fn create_remote(&self, new: NewSnapshot, remote: RemoteLayer) -> Result<Arc<Snapshot>, MetaError> {
        self.insert(Kind::Committed, new, Some(remote))
    }

    fn insert(
        &self,
        kind: Kind,
        new: NewSnapshot,
        remote: Option<RemoteLayer>,
    ) -> Result<Arc<Snapshot>, MetaError> {
        let NewSnapshot { name, parent, labels } = new;
        let mut writing = self.writing.lock();
        self.rows.read().vacant(&name)?;
        self.rows.read().committed_parent(&parent)?;
        let now = Timestamp::now();
        let row = Snapshot {
            id: SnapshotId(writing.next_id),
            revision: 0,
            name,
            kind,
            parent,
            labels: without_empty(labels),
            created: now,
            updated: now,
            usage: None,
            remote,
        };
        self.write(&mut writing, |transaction| {
            put(transaction, &row)?;
            transaction.open_table(COUNTERS)?.insert(NEXT_ID, row.id.0 + 1)?;
            Ok(())
        })?;
        writing.next_id += 1;
        self.copies.put(&row);
        Ok(self.rows.write().insert(row))
    }

    pub fn commit(&self, committing: Committing) -> Result<Arc<Snapshot>, MetaError> {
        let Committing { key, name, labels, parent, usage } = committing;
        let mut writing = self.writing.lock();
        self.rows.read().vacant(&name)?;
        let active = self.get(&key)?;
        if active.kind != Kind::Active {
            return Err(MetaError::NotActive(key));
        }
        let parent = match (active.parent.as_str(), parent.as_str()) {
            ("", given) => given.to_owned(),
            (has, "") => has.to_owned(),
            (has, given) if has == given => has.to_owned(),
            (has, _) => return Err(MetaError::OtherParent { key, has: has.to_owned(), given: parent }),
        };
        self.rows.read().committed_parent(&parent)?;
        let now = Timestamp::now();
        let row = Snapshot {
            id: active.id,
            revision: active.revision + 1,
            name,
            kind: Kind::Committed,
            parent,
            labels: without_empty(labels),
            created: now,
            updated: now,
            usage: Some(usage),
            remote: None,
        };
        self.write(&mut writing, |transaction| {
            transaction.open_table(SNAPSHOTS)?.remove(key.as_str())?;
            put(transaction, &row)
        })?;
        self.copies.put(&row);
        let mut rows = self.rows.write();
        rows.remove(&key);
        Ok(rows.insert(row))
    }

    /// Removes a snapshot without children. Its directory is garbage from then on.
    pub fn remove(&self, name: &str) -> Result<Arc<Snapshot>, MetaError> {
        let mut writing = self.writing.lock();
        let row = self.get(name)?;
        if self.rows.read().has_children(name) {
            return Err(MetaError::HasChildren(name.into()));
        }
        // First: a copy without a row would be one again at the next start.
        self.copies.remove(&row);
        let removed = self.write(&mut writing, |transaction| {
            transaction.open_table(SNAPSHOTS)?.remove(name)?;
            Ok(())
        });
        match removed {
            // Whoever removes images frees the disk. Should this process end before there is room, the row is one again, and containerd
            // has it removed again.
            Err(error) if error.is_of_full_disk() => {
                tracing::warn!("the disk is full; removing the snapshot without updating the database")
            }
            removed => removed?,
        }
        self.rows.write().remove(name);
        Ok(row)
    }

    /// Gives a row that nobody has proven the layer that is: the first proof counts, for good.
    pub fn prove(&self, name: &str, remote: RemoteLayer) -> Result<Arc<Snapshot>, MetaError> {
        let mut writing = self.writing.lock();
        let known = self.get(name)?;
        if known.remote.as_ref().is_none_or(|known| known.proven || known.chain_id != remote.chain_id) {
            return Ok(known);
        }
        let remote = Some(RemoteLayer { proven: true, ..remote });
        self.replace(&mut writing, Snapshot { remote, ..Snapshot::clone(&*known) })
    }

    /// Makes the row of a layer that the peer was to supply an ordinary one: its own directory has the files now.
    pub fn unpacked(&self, name: &str, usage: Usage) -> Result<Arc<Snapshot>, MetaError> {
        let mut writing = self.writing.lock();
        let row = Snapshot { remote: None, usage: Some(usage), ..Snapshot::clone(&*self.get(name)?) };
        self.replace(&mut writing, row)
    }

    pub fn update(&self, updating: Updating) -> Result<Arc<Snapshot>, MetaError> {
        let Updating { name, labels, paths } = updating;
        let mut writing = self.writing.lock();
        let mut row = Snapshot::clone(&*self.get(&name)?);
        if paths.is_empty() {
            row.labels = labels.clone();
        }
        for path in paths {
            match path.strip_prefix("labels.") {
                Some(key) => {
                    row.labels.insert(key.into(), labels.get(key).cloned().unwrap_or_default());
                }
                None if path == "labels" => row.labels = labels.clone(),
                None => return Err(MetaError::Immutable(path)),
            }
        }
        row.labels = without_empty(row.labels);
        row.updated = Timestamp::now();
        self.replace(&mut writing, row)
    }

    /// Stores a row's new state under its name.
    fn replace(&self, writing: &mut Writing, mut row: Snapshot) -> Result<Arc<Snapshot>, MetaError> {
        row.revision += 1;
        self.write(writing, |transaction| put(transaction, &row))?;
        self.copies.put(&row);
        Ok(self.rows.write().insert(row))
    }

    fn write(
        &self,
        writing: &mut Writing,
        change: impl FnOnce(&WriteTransaction) -> Result<(), MetaError>,
    ) -> Result<(), MetaError> {
        let database = self.take_database(writing)?;
        commit(&database, change)?;
        writing.database = Some(database);
        Ok(())
    }

    /// After a failure nobody knows how much of it is on the disk: what this process has told containerd counts. Only what differs is
    /// written: the disk may still be full, and the next thing to be done a removal.
    fn take_database(&self, writing: &mut Writing) -> Result<Database, MetaError> {
        if let Some(database) = writing.database.take() {
            return Ok(database);
        }
        let Opened { database, rows: found, next_id, .. } = file::open(&self.path)?;
        let rows = self.rows.read();
        let gone: Vec<_> = found.iter().filter(|row| rows.get(&row.name).is_err()).collect();
        let found: HashMap<_, _> = found.iter().map(|row| (&row.name, row)).collect();
        let all = rows.list(&Filters::default());
        let lacking = || all.iter().filter(|row| found.get(&row.name) != Some(&&***row));
        if gone.is_empty() && lacking().next().is_none() && next_id >= writing.next_id {
            return Ok(database);
        }
        commit(&database, |transaction| {
            gone.iter().try_for_each(|row| {
                transaction.open_table(SNAPSHOTS)?.remove(row.name.as_str())?;
                Ok::<_, MetaError>(())
            })?;
            lacking().try_for_each(|row| put(transaction, row))?;
            transaction.open_table(COUNTERS)?.insert(NEXT_ID, writing.next_id)?;
            Ok(())
        })?;
        Ok(database)
    }
}

fn commit(
    database: &Database,
    change: impl FnOnce(&WriteTransaction) -> Result<(), MetaError>,
) -> Result<(), MetaError> {
    let transaction = database.begin_write()?;
    change(&transaction)?;
    Ok(transaction.commit()?)
}

fn put(transaction: &WriteTransaction, row: &Snapshot) -> Result<(), MetaError> {
    let encoded = serde_json::to_vec(row)?;
    transaction.open_table(SNAPSHOTS)?.insert(row.name.as_str(), encoded.as_slice())?;
    Ok(())
}

/// A label without a value is no label (containerd, `boltutil.WriteLabels`).
fn without_empty(mut labels: Labels) -> Labels {
    labels.retain(|_, value| !value.is_empty());
    labels
}
