//! Which certificates still count: the manager's word on that, as a daemon has last heard it.
//!
//! A certificate has expired when both this host's clock and the manager's last word say so. While the manager is away nobody can
//! renew, and so nobody expires; and one clock that jumps ahead shuts nobody out.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use ring::digest::{Context, SHA256};
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;

use crate::host_key::PublicKey;

/// The manager's word.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bulletin {
    /// Its time, in milliseconds since 1970; none while hosts have had no time to renew since it started.
    pub as_of_ms: Option<u64>,
    /// The authorities of the cluster; the first one signs.
    pub authorities: Vec<PublicKey>,
    /// The keys of revoked hosts; none where they are those that the listener knows.
    pub revoked: Option<BTreeSet<PublicKey>>,
}

#[derive(Debug, Default)]
pub(crate) struct Standing {
    /// 0 before the first word.
    as_of_ms: AtomicU64,
    revoked: RwLock<Revoked>,
    /// Grows with each change of `revoked`, so that connections look only then.
    changes: AtomicU64,
}

#[derive(Debug, Default)]
struct Revoked {
    keys: BTreeSet<PublicKey>,
    /// Of the keys; all zeros for none.
    digest: [u8; 32],
}

impl Standing {
    pub fn as_of_ms(&self) -> u64 {
        self.as_of_ms.load(Ordering::Relaxed)
    }

    pub fn set_time(&self, as_of_ms: u64) {
        self.as_of_ms.store(as_of_ms, Ordering::Relaxed);
    }

    /// False when they were the same.
    pub fn set_revoked(&self, keys: BTreeSet<PublicKey>) -> bool {
        let mut digest = [0; 32];
        if !keys.is_empty() {
            let mut hash = Context::new(&SHA256);
            keys.iter().for_each(|key| hash.update(&key.0));
            digest.copy_from_slice(hash.finish().as_ref());
        }
        let before = std::mem::replace(&mut *self.revoked.write(), Revoked { keys, digest });
        self.changes.fetch_add(1, Ordering::Release);
        before.digest != digest
    }

    pub fn revoked(&self) -> BTreeSet<PublicKey> {
        self.revoked.read().keys.clone()
    }

    pub fn revoked_digest(&self) -> [u8; 32] {
        self.revoked.read().digest
    }
}

impl TimeProvider for Standing {
    fn current_time(&self) -> Option<UnixTime> {
        let heard = Some(self.as_of_ms()).filter(|ms| *ms > 0).map(Duration::from_millis);
        let own = Duration::from_secs(UnixTime::now().as_secs());
        Some(UnixTime::since_unix_epoch(heard.map_or(own, |heard| heard.min(own))))
    }
}

/// The other side of a connection, which may be revoked while that lasts.
#[derive(Debug)]
pub(crate) struct Revocable {
    key: PublicKey,
    standing: Arc<Standing>,
    /// The changes after which it was not revoked.
    good_at: u64,
}

impl Revocable {
    pub fn new(key: PublicKey, standing: Arc<Standing>) -> Self {
        Self { key, standing, good_at: 0 }
    }

    /// Fails once the other side is revoked.
    pub fn check(&mut self) -> io::Result<()> {
        let changes = self.standing.changes.load(Ordering::Acquire);
        if changes != self.good_at && self.standing.revoked.read().keys.contains(&self.key) {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "its host has been revoked"));
        }
        self.good_at = changes;
        Ok(())
    }
}
