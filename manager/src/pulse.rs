//! The manager's heartbeat with its database. `Pulse` holds its state, and `Roster` the data that peers are given.
//!
//! One write per second (`beat`) advances the database's clock. While that write fails, the manager is unhealthy, no further member
//! counts as silent, and peers get the data that was read last.

mod beat;

use std::sync::Arc;

use d7y_manager_db::entity::{cluster, member};
use d7y_manager_db::{Kind, Timestamp};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The last that is known of the database.
#[derive(Debug, Default)]
pub(crate) struct Pulse {
    /// The last beat, while the next ones fail.
    stopped_at: Mutex<Option<Timestamp>>,
    roster: Mutex<Option<Arc<Rows>>>,
    /// Held by the one who reads the roster for all.
    reading: tokio::sync::Mutex<()>,
}

/// Clusters and their members at one time.
#[derive(Debug)]
pub(crate) struct Roster {
    rows: Arc<Rows>,
    horizon: Timestamp,
}

#[derive(Debug)]
struct Rows {
    clusters: Vec<cluster::Model>,
    members: Vec<member::Model>,
    horizon: Timestamp,
    read: Instant,
    /// The database's number of changes before that.
    changes: u64,
}

impl Pulse {
    pub fn stopped_at(&self) -> Option<Timestamp> {
        *self.stopped_at.lock()
    }
}

impl Roster {
    pub fn clusters(&self) -> &[cluster::Model] {
        &self.rows.clusters
    }

    /// The default one for no name.
    pub fn cluster(&self, name: &str) -> Option<&cluster::Model> {
        self.clusters().iter().find(|row| if name.is_empty() { row.is_default } else { row.name == name })
    }

    /// Of those who are not silent.
    pub fn addresses(&self, cluster: i64, kind: Kind) -> Vec<String> {
        let here = self.rows.members.iter().filter(|row| (row.cluster_id, row.kind) == (cluster, kind));
        here.filter(|row| row.last_keep_alive_at >= self.horizon.0).map(|row| row.address.clone()).collect()
    }
}
