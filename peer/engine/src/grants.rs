//! Tokens that a node lends to a seed which is not logged in.

use std::time::Duration;

use d7y_origin::{PullAccess, PullToken};
use d7y_peer_core::Parent;
use d7y_transfer::Grant;
use d7y_types::{ByteRange, Content};

use crate::content::blob_of;
use crate::entry::Engine;

impl Engine {
    /// A grant for a seed that lacks this node's login: a token that opens the layer's repository and nothing else.
    /// If this node gets in without a token, the seed is to try again: it was refused once, or as a host.
    pub(super) async fn grant_for(&self, parent: &Parent, content: &Content) -> Option<Grant> {
        let blob = blob_of(content).filter(|_| parent.seed && !self.upstream.identity.is_open())?;
        match self.origin_reads.origin.pull_access_to(&blob).await {
            Ok(PullAccess::Token(token)) => Grant::new(token.expose(), token.life().as_secs()),
            Ok(PullAccess::Own) => {
                let first = ByteRange::new(0, blob.size.min(1));
                self.origin_reads.origin.read_part(&blob, first).await.ok()?;
                Grant::new("", 0)
            }
            Ok(PullAccess::Password) | Err(_) => None,
        }
    }

    /// Another peer brings a token for a repository that this seed is to read for it.
    pub fn take_grant(&self, content: &Content, grant: &Grant) {
        let Some(blob) = blob_of(content).filter(|_| self.config.seed) else { return };
        if let Some(token) = PullToken::new(&grant.authorization, Duration::from_secs(grant.seconds)) {
            self.origin_reads.origin.grant_if_none(&blob.registry, &blob.repository, token);
        }
        self.openings.forget_denial(content.task());
    }
}
