//! The snapshots in memory, with indexes that keep a pull's cost independent of their number.

use std::collections::BTreeMap;
use std::sync::Arc;

use d7y_types::Sha256Digest;

use crate::meta::{Filters, Kind, MetaError, Snapshot};

type ByName = BTreeMap<String, Arc<Snapshot>>;

#[derive(Default)]
pub(super) struct Rows {
    by_name: ByName,
    by_parent: BTreeMap<String, ByName>,
    /// The lazy layers.
    by_task: BTreeMap<Sha256Digest, ByName>,
    /// Counts the changes.
    version: u64,
}

impl Rows {
    pub fn get(&self, name: &str) -> Result<Arc<Snapshot>, MetaError> {
        self.by_name.get(name).cloned().ok_or_else(|| MetaError::NotFound(name.into()))
    }

    /// In the order of their names.
    pub fn list(&self, filters: &Filters) -> Vec<Arc<Snapshot>> {
        let candidates = filters.parent().map_or(Some(&self.by_name), |parent| self.by_parent.get(parent));
        candidates.into_iter().flat_map(ByName::values).filter(|row| filters.matches(row)).cloned().collect()
    }

    pub fn has_children(&self, name: &str) -> bool {
        self.by_parent.contains_key(name)
    }

    pub fn tasks(&self) -> impl Iterator<Item = Sha256Digest> {
        self.by_task.keys().copied()
    }

    pub fn of_task(&self, task: Sha256Digest) -> impl Iterator<Item = &Arc<Snapshot>> {
        self.by_task.get(&task).into_iter().flat_map(ByName::values)
    }

    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn vacant(&self, name: &str) -> Result<(), MetaError> {
        match name {
            "" => Err(MetaError::NoName),
            taken if self.by_name.contains_key(taken) => Err(MetaError::AlreadyExists(taken.into())),
            _ => Ok(()),
        }
    }

    pub fn committed_parent(&self, parent: &str) -> Result<(), MetaError> {
        match parent {
            "" => Ok(()),
            parent if self.get(parent)?.kind == Kind::Committed => Ok(()),
            parent => Err(MetaError::ParentNotCommitted(parent.into())),
        }
    }

    /// Replaces a row of the same name.
    pub fn insert(&mut self, row: Snapshot) -> Arc<Snapshot> {
        self.remove(&row.name);
        let row = Arc::new(row);
        let by_task = row.remote.as_ref().map(|it| self.by_task.entry(it.layer.task()).or_default());
        let by_parent = self.by_parent.entry(row.parent.clone()).or_default();
        for rows in [&mut self.by_name, by_parent].into_iter().chain(by_task) {
            rows.insert(row.name.clone(), Arc::clone(&row));
        }
        row
    }

    pub fn remove(&mut self, name: &str) {
        self.version += 1;
        let Some(row) = self.by_name.remove(name) else { return };
        remove_from(&mut self.by_parent, &row.parent, name);
        row.remote.iter().for_each(|remote| remove_from(&mut self.by_task, &remote.layer.task(), name));
    }
}

fn remove_from<K: Ord>(index: &mut BTreeMap<K, ByName>, key: &K, name: &str) {
    if index.get_mut(key).is_some_and(|rows| rows.remove(name).is_some() && rows.is_empty()) {
        index.remove(key);
    }
}
