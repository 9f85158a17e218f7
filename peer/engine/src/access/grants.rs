//! Tokens that a node lends to a seed which is not logged in.

use std::time::Duration;

use d7y_origin::{PullAccess, PullToken};
use d7y_peer_core::Parent;
use d7y_transfer::Grant;
use d7y_types::{ByteRange, Content};

use super::Access;
use crate::content::blob_of;

impl Access {
    /// A grant for a seed that lacks this node's login: a token that opens the layer's repository and nothing else.
    /// If this node gets in without a token, the seed is to try again: it was refused once, or as a host.
    pub(crate) async fn grant_for(&self, parent: &Parent, content: &Content) -> Option<Grant> {
        let blob = blob_of(content).filter(|_| parent.seed && !self.identity.is_open())?;
        match self.origin.pull_access_to(&blob).await {
            Ok(PullAccess::Token(token)) => Grant::new(token.expose(), token.life().as_secs()),
            Ok(PullAccess::Own) => {
                let first = ByteRange::new(0, blob.size.min(1));
                self.origin.read_part(&blob, first).await.ok()?;
                Grant::new("", 0)
            }
            Ok(PullAccess::Password) | Err(_) => None,
        }
    }

    /// Another peer brings a token for a repository that this seed is to read for it. False when this peer has no use for it.
    pub(crate) fn take_grant(&self, content: &Content, grant: &Grant) -> bool {
        let Some(blob) = blob_of(content).filter(|_| self.config.seed) else { return false };
        if let Some(token) = PullToken::new(&grant.authorization, Duration::from_secs(grant.seconds)) {
            self.origin.grant_if_none(&blob.registry, &blob.repository, token);
        }
        true
    }
}
