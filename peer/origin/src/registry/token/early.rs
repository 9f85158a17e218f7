//! Logging in before the first request to a private repository, which saves that request's 401.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;

use super::{Key, Target, Tokens};
use crate::net::RetryPolicy;
use crate::registry::challenge::Challenge;
use crate::registry::grant::{PullAccess, PullToken};

/// Half of the shortest life that the token specification allows.
const LEAST_LENT_LIFE: Duration = Duration::from_secs(30);

impl Tokens {
    /// Gets a token with the challenge that the host sent last, for whichever repository. After a failure the next request fetches
    /// a new challenge, and reports the error if it persists.
    pub async fn log_in_early(&self, target: Target<'_>, retry_policy: &mut RetryPolicy) {
        let known = self.challenges.lock().get(&target.endpoint.name).cloned();
        let Some(challenge) = known.filter(|_| self.current(target).is_none()) else { return };
        if !self.has_login(target).await.unwrap_or(false) {
            return;
        }
        if self.renew(target, &challenge, None, retry_policy).await.is_err() {
            self.challenges.lock().pop(&target.endpoint.name);
        }
    }

    /// No token is requested for the repository while this is locked.
    pub fn turn(&self, target: Target<'_>) -> Arc<Mutex<()>> {
        self.slot(target).turn.clone()
    }

    /// The access that the current token gives, if it was made from the login of a pull and has time for a download to begin.
    pub fn access_of_pull(&self, target: Target<'_>) -> Option<PullAccess> {
        let current = self.current(target).filter(|current| current.is_of_pull)?;
        let login = self.logins.lock().peek(&Key::of(target))?.active()?.clone();
        let issued_for = self.slot(target).latest.lock().as_ref()?.credentials.clone();
        let token = PullToken::issued_for(current, &login).filter(|_| issued_for == Some(login.clone()))?;
        (token.life() > LEAST_LENT_LIFE).then(|| PullAccess::with_token(token, target.repository))
    }

    /// Remembers a challenge that fits every repository of its host.
    pub fn note_challenge(&self, target: Target<'_>, challenge: &Challenge) {
        let mut general = challenge.clone();
        if let Challenge::Bearer(bearer) = &mut general
            && bearer.scope.take().is_some_and(|scope| scope != target.pull_scope())
        {
            return;
        }
        self.challenges.lock().put(target.endpoint.name.clone(), general);
    }
}

impl Target<'_> {
    pub(super) fn pull_scope(self) -> String {
        format!("repository:{}:pull", self.repository)
    }
}
