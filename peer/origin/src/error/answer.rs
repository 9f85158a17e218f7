//! The verdict on each failure of a request, which decides whether the request is repeated.
//!
//! A mirror is left at its first failure, whatever that was: the verdicts are those on the last host that can be asked. Should that one not
//! be reached, [`Route`](crate::registry::route::Route) comes back to the mirrors.

use http::StatusCode;

use super::{OriginError, ProtocolFault, TreeFault};

/// Attempts without progress at what may be a bad reply, but may as well be the truth.
pub(crate) const FEW: u32 = 3;

/// The server in the chain that gave an answer: a 401 or 404 means something different from each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Speaker {
    Registry,
    TokenService,
    /// The host that the registry redirected to.
    Storage,
}

/// The action to take after a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Ask again from the byte reached, after a pause that grows; `retry.attempts` times without progress.
    Again,
    /// Ask the registry again, which gives a new token or redirect; [`FEW`] times.
    Renew,
    /// The read fails with this error.
    Final,
}

impl OriginError {
    pub(crate) fn verdict(&self) -> Verdict {
        match self {
            // The server or the network may recover.
            Self::RateLimited { .. }
            | Self::FileRateLimited { .. }
            | Self::Truncated { .. }
            | Self::Timeout { .. }
            | Self::Connect { .. }
            | Self::Tree { fault: TreeFault::Passing, .. } => Verdict::Again,
            Self::Refused { speaker, status, .. } => of_status(*speaker, *status),
            // Registry replicas receive new keys late, and clocks differ.
            Self::Unauthorized { is_of_new_token: true, .. } => Verdict::Renew,
            // A password is sent only over https, and each further read would download the blob again.
            Self::Protocol { fault: ProtocolFault::Realm | ProtocolFault::IgnoresRange, .. } => {
                Verdict::Final
            }
            // A proxy or a cache may have damaged the response.
            Self::Protocol { .. } | Self::TooLong { .. } => Verdict::Renew,
            // Another attempt would get the same error, and repeating a wrong password can lock the account.
            _ => Verdict::Final,
        }
    }

    /// True when the same request may succeed a little later without anybody changing anything.
    pub fn is_transient(&self) -> bool {
        self.verdict() != Verdict::Final
    }
}

fn of_status(speaker: Speaker, status: StatusCode) -> Verdict {
    match status.as_u16() {
        408 | 425 | 429 | 500..=599 => Verdict::Again,
        400..=499 if speaker != Speaker::Storage => Verdict::Final,
        // A signed URL has expired, which S3 answers with 400. Or a replica is out of date, or a proxy has sent the status.
        _ => Verdict::Renew,
    }
}
