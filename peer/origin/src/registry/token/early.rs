//! Logging in before the first request to a private repository, which saves that request's 401.

use super::{Target, Tokens};
use crate::net::Patience;
use crate::registry::challenge::Challenge;

impl Tokens {
    /// Gets a token with the challenge that the host sent last, for whichever repository. After a failure the next request fetches
    /// a new challenge, and reports the error if it persists.
    pub async fn log_in_early(&self, target: Target<'_>, patience: &mut Patience) {
        let known = self.challenges.lock().get(&target.endpoint.name).cloned();
        let Some(challenge) = known.filter(|_| self.current(target).is_none()) else { return };
        if !self.has_login(target).await.unwrap_or(false) {
            return;
        }
        if self.renew(target, &challenge, None, patience).await.is_err() {
            self.challenges.lock().pop(&target.endpoint.name);
        }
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
