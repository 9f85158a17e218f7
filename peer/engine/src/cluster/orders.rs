//! The record of which scheduler ordered which preheat.
//!
//! The manager may move a job to another scheduler. The first one then forgets the job and ends it, which must not stop the peer.

use std::collections::{BTreeSet, HashMap};

use parking_lot::Mutex;

use super::SessionId;

/// The sessions by job. A scheduler has at most 1,024 jobs and ends each one, which bounds the map.
#[derive(Default)]
pub struct PreheatOrders(Mutex<HashMap<String, BTreeSet<SessionId>>>);

impl PreheatOrders {
    pub fn begin(&self, session: SessionId, job: &str) {
        self.0.lock().entry(job.to_owned()).or_default().insert(session);
    }

    /// Returns true if no other scheduler still wants the job.
    pub fn end(&self, session: SessionId, job: &str) -> bool {
        let mut jobs = self.0.lock();
        let sessions = jobs.entry(job.to_owned()).or_default();
        sessions.remove(&session);
        sessions.is_empty() && jobs.remove(job).is_some()
    }

    /// Removes and returns the jobs whose sessions have all closed.
    pub fn take_orphans(&self) -> Vec<String> {
        self.0.lock().extract_if(|_, sessions| sessions.is_empty()).map(|(job, _)| job).collect()
    }

    pub(super) fn ordered_by(&self, job: &str) -> BTreeSet<SessionId> {
        self.0.lock().get(job).cloned().unwrap_or_default()
    }

    pub(super) fn close_session(&self, session: SessionId) {
        for sessions in self.0.lock().values_mut() {
            sessions.remove(&session);
        }
    }
}
