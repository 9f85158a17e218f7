//! The manager's word on certificates, which all daemons are told (`docs/adr/0022`).
//!
//! The rows are the truth. The list of revoked keys is read from them at the start, after each change and now and then, and kept in the
//! manager's own identity, from where every answer to a daemon takes it.

use std::sync::Arc;
use std::time::Duration;

use d7y_identity::{Identity, PublicKey};
use d7y_manager_db::{Database, DbError, Timestamp};
use d7y_proto::manager as wire;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;

use crate::clock::Clock;

/// After a start nobody's certificate counts as expired for this long, or a sixth of its life: four attempts to renew it.
const TIME_TO_RENEW: Duration = Duration::from_secs(120);
/// Applications that are at the database at once, so that a crowd of hosts keeps nobody else from it.
const AT_ONCE: usize = 4;

/// The manager as an authority.
#[derive(Debug)]
pub(crate) struct Issuing {
    /// Of a certificate.
    pub life: Duration,
    pub turns: Arc<Semaphore>,
    identity: Identity,
    clock: Clock,
    started: Instant,
    /// Held from reading the revoked keys until they count, so that no older list comes after a newer one.
    listing: Mutex<()>,
}

impl Issuing {
    pub fn new(life: Duration, identity: Identity, clock: Clock) -> Self {
        let turns = Arc::new(Semaphore::new(AT_ONCE));
        Self { life, turns, identity, clock, started: Instant::now(), listing: Mutex::default() }
    }

    /// Refuses the revoked hosts from now on, and has all others told.
    pub async fn list_revoked(&self, db: &Database) -> Result<(), DbError> {
        let _one_at_a_time = self.listing.lock().await;
        let keys = db.revoked_keys(self.surely_past()).await?;
        self.identity.set_revoked(keys.iter().filter_map(|key| key.parse().ok()).collect());
        Ok(())
    }

    /// For a daemon that knows the revoked keys with this digest; none where this manager issues no certificates.
    pub fn bulletin(&self, known: &[u8]) -> Option<wire::Bulletin> {
        let bytes = |key: PublicKey| key.0.to_vec();
        let authorities: Vec<_> = self.identity.authorities().into_iter().map(bytes).collect();
        let revoked = || wire::Revoked { keys: self.identity.revoked().into_iter().map(bytes).collect() };
        (!authorities.is_empty()).then(|| wire::Bulletin {
            as_of_ms: u64::try_from(self.clock.wall().0).ok().filter(|_| self.has_waited()),
            authorities,
            revoked: (known != self.identity.revoked_digest()).then(revoked),
        })
    }

    /// The time before which a host's certificate must have ended for its name to be free.
    pub fn gone_before(&self) -> Timestamp {
        if self.has_waited() { self.surely_past() } else { Timestamp(0) }
    }

    /// True when hosts have had the time to renew since the start.
    fn has_waited(&self) -> bool {
        self.started.elapsed() >= TIME_TO_RENEW.min(self.life / 6)
    }

    /// Now, by the earlier of two clocks: one that has jumped ahead frees no name and forgives no host.
    fn surely_past(&self) -> Timestamp {
        self.clock.wall().min(self.clock.unset_wall())
    }
}
