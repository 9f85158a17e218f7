use std::fmt;

use crate::cri::AuthConfig;
use crate::local::PutLogin;
use crate::manager::Token;
use crate::scheduler::{PullGrant, RegistryResponse};

impl fmt::Debug for PullGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PullGrant")
            .field("registry", &self.registry)
            .field("repository", &self.repository)
            .field("authorization", &"***")
            .field("lives_ms", &self.lives_ms)
            .finish()
    }
}

impl fmt::Debug for RegistryResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegistryResponse").field("status", &self.status).finish_non_exhaustive()
    }
}

impl fmt::Debug for PutLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PutLogin").field("image", &self.image).finish_non_exhaustive()
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").field("id", &self.id).finish_non_exhaustive()
    }
}

impl fmt::Debug for AuthConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scheduler::{PreheatRequest, SchedulerMessage, scheduler_message::Message};

    #[test]
    fn no_message_shows_its_token() {
        let grant = PullGrant { authorization: "Bearer s3cret".into(), ..PullGrant::default() };
        let request = PreheatRequest { grant: Some(grant.clone()), ..PreheatRequest::default() };
        let message = SchedulerMessage { message: Some(Message::Grant(grant)) };
        let token = Token { token: "s3cret".into(), ..Token::default() };
        let shown = format!("{request:?} {message:?} {token:?}");
        assert!(shown.contains("***") && !shown.contains("s3cret"), "{shown}");
    }
}
