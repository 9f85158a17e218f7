//! Tokens that a node lends to a seed which is not logged in.

use std::time::Duration;

use d7y_origin::{PullAccess, PullToken, has_mirror};
use d7y_peer_core::Parent;
use d7y_transfer::Grant;
use d7y_types::{ByteRange, Content, FailureCode};

use super::Access;
use crate::origin::{blob_of, can_be_supplied};

impl Access {
    /// A grant for a seed that lacks this node's login: a token that opens the layer's repository and nothing else.
    /// If this node has no such token, the grant is empty: the seed tries again, and then has this node supply the layer.
    pub(crate) async fn grant_for(&self, parent: &Parent, content: &Content) -> Option<Grant> {
        let blob = blob_of(content).filter(|_| parent.seed && !self.parts.identity.is_open())?;
        let has_mirror = has_mirror(&self.origin, &blob);
        match self.origin.pull_access_to(&blob).await {
            Ok(PullAccess::Token(token)) => return Grant::new(token.expose(), token.life().as_secs()),
            Ok(PullAccess::Password) => return Grant::new("", 0).filter(|_| can_be_supplied(content)),
            Err(_) if !has_mirror => return None,
            Ok(PullAccess::Own) | Err(_) => {}
        }
        self.origin.read_part(&blob, ByteRange::new(0, blob.size.min(1))).await.ok()?;
        Grant::new("", 0)
    }

    /// True when this node may be able to read a layer for which a seed got this failure.
    pub(crate) fn may_help(&self, content: &Content, failure: FailureCode) -> bool {
        let is_mirrored = || blob_of(content).is_some_and(|blob| has_mirror(&self.origin, &blob));
        failure == FailureCode::Unauthorized
            || (failure == FailureCode::NotFound && can_be_supplied(content) && is_mirrored())
    }

    /// Another peer brings a token for a repository that this seed is to read for it. False when this peer has no use for it.
    pub(crate) fn take_grant(&self, content: &Content, grant: &Grant) -> bool {
        let Some(blob) = blob_of(content).filter(|_| self.parts.config.seed) else { return false };
        if let Some(token) = PullToken::new(&grant.authorization, Duration::from_secs(grant.seconds)) {
            self.origin.grant_if_none(&blob.registry, &blob.repository, token);
        }
        true
    }
}
