//! The rules of an opening that depend on what is opened: how its origin is read, who checks a verdict, and who keeps the lease.

use d7y_types::{FailureCode, Role};

use crate::policy::{LAYER_REPLIES, REPLIES};

/// What is opened, and for which client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Kind {
    /// A tar layer that is read whole. containerd pulls it when d7y fails.
    Layer,
    /// Any other layer, such as one that is read by spans.
    OtherLayer,
    /// A registry's blob, as a file of the cluster.
    Blob,
    /// A blob that a client of the mirror has requested. That client uses the registry when d7y fails.
    MirroredBlob,
    /// The blob of a layer that this node reads in the place of a seed. The layer's lease covers it.
    InheritedBlob { is_trial: bool },
    #[default]
    File,
}

/// The terms of one read of the origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadTerms {
    /// The read fails when this many replies were bad.
    pub replies: u32,
    /// The same number once the opening has had a bad reply, for example under another name of the content.
    pub replies_after_bad: u32,
    /// Peers whose tables are not trusted here have read the origin, so its bytes may come from them.
    pub is_shared: bool,
    /// This node reads for the cluster, as a seed would. Others may not trust its table, so it keeps the origin's bytes for them.
    pub is_inherited: bool,
    /// The core orders another read, or gives the lease back, if this one fails. The origin's client then need not retry.
    pub is_repeated: bool,
}

impl Kind {
    /// The terms of a read that no plan or earlier reply restricts.
    pub fn read(self, role: Role) -> ReadTerms {
        // A seed cannot tell whether a blob is for a mirror's client.
        let adds_to_plain_pulls = self.client_can_pull()
            || matches!(self, Self::InheritedBlob { .. })
            || (self == Self::Blob && role == Role::Seed);
        let (replies, replies_after_bad) =
            if adds_to_plain_pulls { (LAYER_REPLIES, LAYER_REPLIES - 1) } else { (REPLIES, REPLIES) };
        let is_repeated = role == Role::Seed || self == Self::InheritedBlob { is_trial: true };
        ReadTerms { replies, replies_after_bad, is_shared: false, is_inherited: false, is_repeated }
    }

    /// True when the origin lease stays with a peer whose opening has failed, so that it tells later askers of the failure.
    pub fn keeps_lease(self, role: Role, failure: FailureCode) -> bool {
        match failure {
            // A node that is logged in comes back at once and brings a token.
            FailureCode::Unauthorized => role == Role::Seed,
            // A node that inherited the lease of a missing layer would ask for it before its containerd does.
            FailureCode::NotFound => role == Role::Seed && self == Self::Layer,
            // Another reader would find the same fault.
            other => other.is_of_content(),
        }
    }

    pub(crate) fn is_layer(self) -> bool {
        matches!(self, Self::Layer | Self::OtherLayer)
    }

    /// True when the client pulls the content from the registry itself if this peer fails.
    pub(crate) fn client_can_pull(self) -> bool {
        matches!(self, Self::Layer | Self::MirroredBlob)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lease_stays_only_where_another_reader_would_not_help() {
        use FailureCode::{BadReply, NotFound, Unauthorized, Unavailable};
        for (kind, failure, on_seed, on_node) in [
            (Kind::Layer, Unavailable, false, false),
            (Kind::Layer, Unauthorized, true, false),
            (Kind::Layer, NotFound, true, false),
            (Kind::File, NotFound, false, false),
            (Kind::File, BadReply, true, true),
        ] {
            let keeps = [Role::Seed, Role::Node].map(|role| kind.keeps_lease(role, failure));
            assert_eq!(keeps, [on_seed, on_node], "{kind:?}, {failure:?}");
        }
    }
}
