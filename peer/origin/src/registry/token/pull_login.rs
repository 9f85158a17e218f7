//! The login of an image pull. An incomplete image needs it long after the pull, so a refusal only suspends it: registries also refuse
//! correct passwords, for example while their user database is down.

use std::time::Duration;

use tokio::time::Instant;

use crate::registry::credentials::Login;

/// For how long credentials that were refused are not tried again: the layers of one image must not lock an account.
pub(super) const REFUSAL_LIFE: Duration = Duration::from_secs(10);
/// Pauses double up to this length, because repeating a wrong password can lock the account.
const MAX_PAUSE: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct PullLogin {
    credentials: Login,
    /// The earliest time for the next attempt, while the login is suspended.
    retry_at: Option<Instant>,
    next_pause: Duration,
}

impl PullLogin {
    pub fn new(credentials: Login) -> Self {
        Self { credentials, retry_at: None, next_pause: REFUSAL_LIFE }
    }

    /// Returns `None` while the login is suspended.
    pub fn active(&self) -> Option<&Login> {
        self.retry_at.is_none().then_some(&self.credentials)
    }

    /// Suspends the login and returns true if it was `refused`. After the pause, a refusal of its fallback resumes it, so a wrong
    /// password is not repeated while the fallback succeeds.
    pub fn switch(&mut self, refused: Option<&Login>) -> bool {
        if refused.is_none() || self.active() != refused {
            self.resume();
            return false;
        }
        self.retry_at = Some(Instant::now() + self.next_pause);
        self.next_pause = MAX_PAUSE.min(2 * self.next_pause);
        true
    }

    /// Does nothing until the pause has ended.
    pub fn resume(&mut self) {
        self.retry_at.take_if(|time| *time <= Instant::now());
    }

    /// Notes an accepted request. While the login is suspended, that was one of its fallback.
    pub fn reset_pause(&mut self) {
        if self.retry_at.is_none() {
            self.next_pause = REFUSAL_LIFE;
        }
    }
}
