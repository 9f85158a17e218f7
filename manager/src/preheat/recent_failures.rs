//! Bounds the warnings and the series of the metric in which `failures` reports.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::metrics::{ByPeer, Metrics};

/// The least interval between two warnings about one subject. Kubernetes keeps an Event for an hour.
const WARN_EVERY: Duration = Duration::from_secs(1800);
/// The peers that have a series in the metric. An autoscaler makes new names without end.
const MAX_PEERS: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct RecentFailures {
    /// The times of the recent warnings. The limits on automatic jobs bound their number.
    warned: Mutex<HashMap<String, Instant>>,
    /// The oldest first.
    peers: Mutex<VecDeque<ByPeer>>,
}

impl RecentFailures {
    /// Returns true at most once in [`WARN_EVERY`] for each subject.
    pub(super) fn is_warning_due(&self, subject: String) -> bool {
        let mut warned = self.warned.lock();
        warned.retain(|_, at| at.elapsed() < WARN_EVERY);
        let is_due = !warned.contains_key(&subject);
        warned.entry(subject).or_insert_with(Instant::now);
        is_due
    }

    /// Sets the time of these peers' last failure. A job that failed at no peer has a series without a name.
    pub(super) fn note_peers(&self, peers: BTreeSet<String>, metrics: &Metrics, unix_seconds: i64) {
        let times = &metrics.preheat_failures;
        if peers.is_empty() {
            times.get_or_create(&ByPeer::default()).set(unix_seconds);
        }
        let mut known = self.peers.lock();
        for peer in peers {
            let label = ByPeer { peer };
            times.get_or_create(&label).set(unix_seconds);
            known.retain(|other| *other != label);
            known.push_back(label);
        }
        let excess = known.len().saturating_sub(MAX_PEERS);
        for label in known.drain(..excess) {
            times.remove(&label);
        }
    }
}
