//! The placements of a job as its driver remembers them. The driver is their only writer, so a step without news reads none.

use std::collections::BTreeMap;

use d7y_manager_core::{PeerKey, Progress};
use d7y_manager_db::{Database, DbError, Placement, PlacementState};

#[derive(Debug, Default)]
pub(super) struct Placed {
    /// By peer and task.
    rows: BTreeMap<PeerKey, BTreeMap<i32, Placement>>,
}

impl Placed {
    pub async fn load(db: &Database, job: i64) -> Result<Self, DbError> {
        let mut placed = Self::default();
        placed.note(db.placements(job).await?);
        Ok(placed)
    }

    /// Writes rows, and then remembers them. Returns the bytes that they have gained.
    pub async fn keep(&mut self, db: &Database, changed: Vec<Placement>) -> Result<i64, DbError> {
        db.keep_placements(changed.clone()).await?;
        Ok(self.note(changed))
    }

    pub fn note(&mut self, rows: Vec<Placement>) -> i64 {
        let mut more = 0_i64;
        for row in rows {
            more = more.saturating_add(row.bytes_done);
            let tasks = self.rows.entry((row.cluster_id, row.peer.clone())).or_default();
            more = more.saturating_sub(tasks.insert(row.layer, row).map_or(0, |before| before.bytes_done));
        }
        more
    }

    pub fn all(&self) -> impl Iterator<Item = &Placement> {
        self.rows.values().flat_map(BTreeMap::values)
    }

    pub fn of(&self, peer: &PeerKey) -> impl Iterator<Item = &Placement> + Clone {
        self.rows.get(peer).into_iter().flat_map(BTreeMap::values)
    }

    pub fn get(&self, peer: &PeerKey, task: usize) -> Option<&Placement> {
        self.rows.get(peer)?.get(&i32::try_from(task).ok()?)
    }

    pub fn progress(&self, peer: &PeerKey) -> Progress {
        let mut open = self
            .of(peer)
            .filter(|row| matches!(row.state, PlacementState::Waiting | PlacementState::Fetching));
        let failed =
            self.of(peer).find(|row| row.state == PlacementState::Failed).map(|row| row.error.clone());
        match (failed, open.clone().next()) {
            (Some(why), Some(_)) => Progress::Failing(why),
            (Some(why), None) => Progress::Failed(why),
            (None, Some(_)) => Progress::Running(
                open.find(|row| !row.error.is_empty()).map(|row| row.error.clone()).unwrap_or_default(),
            ),
            (None, None) => Progress::Done,
        }
    }

    /// The rows of a peer that would change if they all had this state and error.
    pub fn changed_to(&self, peer: &PeerKey, state: PlacementState, error: &str) -> Vec<Placement> {
        let others = self.of(peer).filter(|row| row.state != state || row.error != error);
        others.map(|row| Placement { state, error: error.to_owned(), ..row.clone() }).collect()
    }
}
