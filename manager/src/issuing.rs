//! The manager's word on certificates, which all daemons are told (`docs/adr/0010`).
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

/// After a start or an outage nobody's certificate counts as expired for this long, or a sixth of its life: four attempts to renew it.
const TIME_TO_RENEW: Duration = Duration::from_secs(120);
/// Applications that are at the database at once, so that a crowd of hosts keeps nobody else from it.
const AT_ONCE: usize = 4;

/// The manager as an authority.
pub(crate) struct Issuing {
    /// Of a certificate.
    pub life: Duration,
    pub turns: Arc<Semaphore>,
    identity: Identity,
    clock: Clock,
    /// The start, or the last time that the database took no renewal.
    able_since: parking_lot::Mutex<Instant>,
    /// Held from reading the revoked keys until they count, so that no older list comes after a newer one.
    listing: Mutex<()>,
}

impl Issuing {
    pub fn new(life: Duration, identity: Identity, clock: Clock) -> Self {
        let turns = Arc::new(Semaphore::new(AT_ONCE));
        Self { life, turns, identity, clock, able_since: Instant::now().into(), listing: Mutex::default() }
    }

    /// Time stands still for certificates, as it does while the manager is away.
    pub fn cannot_renew(&self) {
        *self.able_since.lock() = Instant::now();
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

    /// True when hosts have had the time to renew since they can.
    fn has_waited(&self) -> bool {
        self.able_since.lock().elapsed() >= TIME_TO_RENEW.min(self.life / 6)
    }

    /// Now, by the earlier of two clocks: one that has jumped ahead frees no name and forgives no host.
    fn surely_past(&self) -> Timestamp {
        self.clock.wall().min(self.clock.unset_wall())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn no_certificate_is_over_until_hosts_could_renew_again() {
        let issuing =
            Issuing::new(Duration::from_secs(3600), Identity::unencrypted("manager"), Clock::system());
        tokio::time::advance(TIME_TO_RENEW).await;
        assert!(issuing.has_waited());
        issuing.cannot_renew();
        assert_eq!(issuing.gone_before(), Timestamp(0));
        tokio::time::advance(TIME_TO_RENEW).await;
        assert!(issuing.has_waited());
    }
}
