//! The login of an image pull. An incomplete image needs it long after the pull, so a refusal only suspends it: registries also refuse
//! correct passwords, for example while their user database is down.

use std::time::Duration;

use tokio::time::Instant;

use crate::credentials::Credentials;

const FIRST_PAUSE: Duration = Duration::from_secs(10);
/// Pauses double up to this length, because repeating a wrong password can lock the account.
const MAX_PAUSE: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct PullLogin {
    credentials: Credentials,
    /// The earliest time for the next attempt, while the login is suspended.
    retry_at: Option<Instant>,
    next_pause: Duration,
}

impl PullLogin {
    pub fn new(credentials: Credentials) -> Self {
        Self { credentials, retry_at: None, next_pause: FIRST_PAUSE }
    }

    /// Returns `None` while the login is suspended.
    pub fn active(&self) -> Option<&Credentials> {
        self.retry_at.is_none().then_some(&self.credentials)
    }

    /// Suspends the login if it was `refused`. After the pause, the next refusal resumes it, so a node whose own login
    /// works never repeats a wrong password. Returns true if either happened.
    pub fn switch(&mut self, refused: Option<&Credentials>) -> bool {
        match self.retry_at {
            None if refused == Some(&self.credentials) => {
                self.retry_at = Some(Instant::now() + self.next_pause);
                self.next_pause = MAX_PAUSE.min(2 * self.next_pause);
            }
            Some(time) if time <= Instant::now() => self.retry_at = None,
            _ => return false,
        }
        true
    }

    /// Notes an accepted request. While the login is suspended, that was one of its fallback.
    pub fn reset_pause(&mut self) {
        if self.retry_at.is_none() {
            self.next_pause = FIRST_PAUSE;
        }
    }
}
