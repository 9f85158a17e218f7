//! The placements of a job as its driver remembers them. It is their one writer, so a step without news looks at none.

use std::collections::BTreeMap;

use d7y_manager_db::{Database, DbError, Placement, PlacementState};

use super::outcome::{Step, outcome};

#[derive(Debug, Default)]
pub(super) struct Placed {
    /// By cluster, peer and layer.
    rows: BTreeMap<i64, BTreeMap<String, BTreeMap<i32, Placement>>>,
    /// Those that are neither done nor failed.
    open: usize,
}

impl Placed {
    /// Reads those of clusters of which it knows none: another driver may have chosen peers there, or a commit's answer was lost.
    pub async fn recall(&mut self, db: &Database, job: i64, clusters: &[i64]) -> Result<(), DbError> {
        for cluster in clusters {
            if !self.has_begun_in(*cluster) {
                self.note(db.placements_in(job, *cluster).await?);
            }
        }
        Ok(())
    }

    /// Writes rows, and then remembers them; returns the bytes by which they are further.
    pub async fn keep(&mut self, db: &Database, changed: Vec<Placement>) -> Result<i64, DbError> {
        db.keep_placements(changed.clone()).await?;
        Ok(self.note(changed))
    }

    pub fn note(&mut self, rows: Vec<Placement>) -> i64 {
        let is_open =
            |row: &Placement| matches!(row.state, PlacementState::Waiting | PlacementState::Fetching);
        let mut more = 0_i64;
        for row in rows {
            self.open += usize::from(is_open(&row));
            more = more.saturating_add(row.bytes_done);
            let layers = self.rows.entry(row.cluster_id).or_default().entry(row.peer.clone()).or_default();
            if let Some(before) = layers.insert(row.layer, row) {
                self.open -= usize::from(is_open(&before));
                more = more.saturating_sub(before.bytes_done);
            }
        }
        more
    }

    pub fn has_begun(&self) -> bool {
        !self.rows.is_empty()
    }

    pub fn has_begun_in(&self, cluster: i64) -> bool {
        self.rows.contains_key(&cluster)
    }

    /// The chosen ones, sorted.
    pub fn peers(&self, cluster: i64) -> impl Iterator<Item = &String> {
        self.rows.get(&cluster).into_iter().flat_map(BTreeMap::keys)
    }

    pub fn get(&self, cluster: i64, peer: &str, layer: i32) -> Option<&Placement> {
        self.rows.get(&cluster)?.get(peer)?.get(&layer)
    }

    pub fn outcome(&self) -> Step {
        if self.open > 0 {
            return Step::UnderWay;
        }
        let rows = self.rows.values().flat_map(BTreeMap::values).flat_map(BTreeMap::values);
        outcome(&rows.collect::<Vec<_>>())
    }
}
