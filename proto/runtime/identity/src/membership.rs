//! What the manager gives a host that joins or renews.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::host_key::PublicKey;

/// A host's certificate and the authorities that it believes. Nothing of it is secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Membership {
    pub name: String,
    /// DER, in hex.
    pub(crate) certificate: String,
    /// The authority that has signed it.
    pub issuer: PublicKey,
    /// Milliseconds since 1970, by the manager's clock.
    pub(crate) issued_ms: u64,
    pub(crate) expires_ms: u64,
    pub authorities: Vec<PublicKey>,
}

impl Membership {
    pub fn expires(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.expires_ms)
    }

    pub(crate) fn life(&self) -> Duration {
        Duration::from_millis(self.expires_ms.saturating_sub(self.issued_ms))
    }

    /// The part of its life after which it is renewed.
    pub(crate) fn renew_after(&self) -> Duration {
        self.life() * 2 / 3
    }

    /// True when it is old at that time of the manager's, or the manager signs with another key by now.
    pub(crate) fn is_due(&self, as_of_ms: u64) -> bool {
        Duration::from_millis(as_of_ms.saturating_sub(self.issued_ms)) >= self.renew_after()
            || self.authorities.first() != Some(&self.issuer)
    }
}
