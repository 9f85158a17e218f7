//! Notices of what has changed, for the console's streams of events.
//!
//! They are read off the database, so that a change at another replica is seen like one at this one. A notice says only what to ask for
//! again: whoever has missed some asks for everything.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use d7y_manager_db::entity::{cluster, job};
use d7y_manager_db::{Database, DbError};
use tokio::sync::broadcast;

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Jobs, and audit records, at one look.
const ROWS: u64 = 128;
/// Looks and surveys that a listener may be behind.
const BACKLOG: usize = 8;

/// The kind of what is to be asked for again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum_macros::Display)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum Topic {
    Survey,
    Jobs,
    /// An audit record of a request that has changed nothing, or nothing yet.
    Audits,
    Everything,
}

/// The tenants who may learn of something; users of all clusters learn of all.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Audience {
    All,
    Cluster(i64),
    /// The user of this name.
    Actor(String),
    /// Only callers who may read the audit log. Their reloads are not refused, and so add no record.
    Auditors,
}

pub(crate) type Notices = BTreeSet<(Topic, Audience)>;

#[derive(Debug)]
pub(crate) struct Changes(broadcast::Sender<Arc<Notices>>);

/// The database at one look.
#[derive(Debug)]
pub(crate) struct Glance {
    clusters: Vec<cluster::Model>,
    last_jobs: Vec<job::Model>,
    jobs_under_way: Vec<job::Model>,
    audits: Vec<(i64, String, String, i32)>,
}

impl Default for Changes {
    fn default() -> Self {
        Self(broadcast::Sender::new(BACKLOG))
    }
}

impl Changes {
    pub fn listen(&self) -> broadcast::Receiver<Arc<Notices>> {
        self.0.subscribe()
    }

    pub fn tell(&self, notices: Notices) {
        if !notices.is_empty() {
            let _nobody_listens = self.0.send(Arc::new(notices));
        }
    }

    /// For ever.
    pub async fn keep_looking(&self, db: &Database) {
        let mut ticks = tokio::time::interval(LOOK_EVERY);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut last = None;
        loop {
            ticks.tick().await;
            // Listeners learn of the database's fault themselves.
            let Ok(now) = Glance::at(db).await else { continue };
            if let Some(before) = &last {
                self.tell(now.since(before));
            }
            last = Some(now);
        }
    }
}

impl Glance {
    pub async fn at(db: &Database) -> Result<Self, DbError> {
        Ok(Self {
            clusters: db.clusters().await?,
            last_jobs: db.last_jobs(ROWS).await?,
            jobs_under_way: db.jobs_under_way(ROWS).await?,
            audits: db.last_audits(ROWS).await?,
        })
    }

    pub fn since(&self, before: &Self) -> Notices {
        let clusters = only_in(&self.clusters, &before.clusters);
        let clusters = clusters.chain(only_in(&before.clusters, &self.clusters));
        let changed = clusters.map(|row| (Topic::Everything, Audience::Cluster(row.id)));
        let recorded = only_in(&self.audits, &before.audits).map(|(_, actor, method, status)| {
            match method != "GET" && (200..300).contains(status) {
                true => (Topic::Everything, Audience::Actor(actor.clone())),
                false => (Topic::Audits, Audience::Auditors),
            }
        });
        // The progress of a job is not in its row.
        let jobs = self.jobs_under_way.iter().chain(&before.jobs_under_way);
        let jobs = jobs.chain(only_in(&self.last_jobs, &before.last_jobs));
        let busy = jobs.flat_map(job::Model::cluster_ids);
        let busy = busy.map(|cluster| (Topic::Jobs, Audience::Cluster(cluster)));
        changed.chain(recorded).chain(busy).collect()
    }
}

fn only_in<'a, T: PartialEq>(these: &'a [T], others: &'a [T]) -> impl Iterator<Item = &'a T> {
    these.iter().filter(|row| !others.contains(row))
}
