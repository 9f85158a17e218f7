//! The choice of a scheduler for a task, an image or an origin host, by rendezvous hashing.
//!
//! The order depends only on what the schedulers say about themselves, so peers with the same sessions agree on it.
//!
//! The *name* is the one in the scheduler's welcome. The first scheduler is the task's *owner*, and the second its *standby*.
//! A joining scheduler ranks behind the ready ones, whatever its score (`docs/adr/0045`).
//! Other data has another key in place of the task ID:
//!
//! | Data | Key |
//! |---|---|
//! | An image's access trace | its manifest's digest |
//! | A repository's access trace | `d7y-repo`, then 24 bytes of a hash of its name |
//! | An origin budget | the *hash* of its host as 8 little-endian bytes, then 24 zero bytes |
//! | Traffic statistics | all zeros |

use std::cmp::Reverse;

use d7y_proto::scheduler::SchedulerState;
use d7y_types::Sha256Digest;
use d7y_types::rendezvous::NameHash;

/// The owner and one standby hold a task's inventory. The standby must not grant a lease for content that the cluster has,
/// and after the owner's death it can get one peer's request before another peer's inventory.
const INVENTORY_COPIES: usize = 2;

/// One session of this peer with a scheduler. A reconnect gets a new id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionId(pub(super) u64);

/// A scheduler that has welcomed this peer.
#[derive(Debug, Clone, PartialEq)]
pub struct KnownScheduler {
    pub session: SessionId,
    pub name: String,
    /// Decides between two schedulers that have the same name.
    pub incarnation: String,
    pub state: SchedulerState,
}

/// The schedulers among which this peer divides its tasks.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Routes(Vec<(KnownScheduler, NameHash)>);

impl Routes {
    pub fn new(candidates: impl IntoIterator<Item = KnownScheduler>) -> Self {
        let hashed = |candidate: KnownScheduler| {
            let hash = NameHash::of(&candidate.name);
            (candidate, hash)
        };
        Self(candidates.into_iter().map(hashed).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The sessions in the order of their right to an origin host's budget.
    pub fn for_host(&self, host: &str) -> Vec<SessionId> {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&NameHash::of(host).raw().to_le_bytes());
        self.ranked(&Sha256Digest(key))
    }

    pub(super) fn owner(&self, key: &Sha256Digest) -> Option<SessionId> {
        self.0.iter().min_by_key(|entry| rank(entry, key)).map(|(candidate, _)| candidate.session)
    }

    /// All sessions, the owner first.
    pub(super) fn ranked(&self, key: &Sha256Digest) -> Vec<SessionId> {
        let mut all: Vec<_> = self.0.iter().collect();
        all.sort_by_key(|entry| rank(entry, key));
        all.into_iter().map(|(candidate, _)| candidate.session).collect()
    }

    /// True if this scheduler gets the task's inventory. A joining scheduler gets all of it, because its share is not known yet.
    pub(super) fn gets_inventory(&self, session: SessionId, task: &Sha256Digest) -> bool {
        let Some(entry) = self.0.iter().find(|(candidate, _)| candidate.session == session) else {
            return false;
        };
        let own = rank(entry, task);
        entry.0.state.joining_since_ms != 0
            || self.0.iter().filter(|other| rank(other, task) < own).count() < INVENTORY_COPIES
    }
}

/// The smallest rank wins.
fn rank<'a>(
    entry: &'a (KnownScheduler, NameHash),
    key: &Sha256Digest,
) -> (u64, Reverse<u64>, &'a str, &'a str) {
    let (KnownScheduler { name, incarnation, state, .. }, hash) = entry;
    (state.joining_since_ms, Reverse(hash.score(key)), name, incarnation)
}
