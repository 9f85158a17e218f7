//! Decides when a file is read from its origin instead of the cluster. The callers only carry the decision out.
//!
//! | Reader | Decided by |
//! |---|---|
//! | A client of the proxy, the mirror or another endpoint | [`Delivery`], when the swarm has stalled |
//! | A program that reads a mounted file | [`Detours`], when the swarm has stalled |
//! | `d7y get`, which waits for a stalled swarm | [`WholeFile`], when the peer has failed |

mod delivery;
mod detours;

pub use delivery::{Await, Delivery};
pub use detours::{Detour, Detours};

/// The state of a swarm that brings nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stall {
    /// A peer reads the file, waits for its turn, or pauses as the origin has asked.
    AtWork,
    /// No heartbeat arrives, or none that is of use here.
    Silent,
    /// The swarm keeps to a limit that also applies to the origin's bytes.
    Limited,
    /// The origin has refused the file to the peer.
    Refused,
}

/// A download of a whole file through the node's peer.
#[derive(Debug, Clone, Copy)]
pub struct WholeFile {
    /// False if the user has forbidden direct downloads.
    pub may_use_origin: bool,
    pub has_digest: bool,
    /// The peer reads a registry with its own logins, and the user may have a better one.
    pub is_blob: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerFailure {
    /// The peer is not running, or cannot store the file.
    Peer,
    /// The file is missing at the origin, or cannot be written.
    File,
    /// The bytes do not have the digest, or a response is not of the version that the origin named before.
    Mismatch,
    Denied,
    /// The peer has given up after the origin's 429. A direct download would repeat its requests under the same quota.
    RateLimited,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fallback {
    Origin,
    /// Only if the origin's responses to HEAD and GET describe different files, which misleads the peer.
    InconsistentOrigin,
    Fail,
}

impl WholeFile {
    pub fn after(self, failure: PeerFailure) -> Fallback {
        match failure {
            _ if !self.may_use_origin => Fallback::Fail,
            PeerFailure::Peer => Fallback::Origin,
            PeerFailure::Denied | PeerFailure::RateLimited if self.is_blob => Fallback::Origin,
            PeerFailure::Mismatch if self.has_digest => Fallback::InconsistentOrigin,
            PeerFailure::Denied | PeerFailure::Mismatch | PeerFailure::File | PeerFailure::RateLimited => {
                Fallback::Fail
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_file_falls_back_only_where_the_origin_may_answer_differently() {
        use Fallback::{Fail, InconsistentOrigin, Origin};
        let failures = [
            PeerFailure::Peer,
            PeerFailure::File,
            PeerFailure::Mismatch,
            PeerFailure::Denied,
            PeerFailure::RateLimited,
        ];
        for ((may_use_origin, has_digest, is_blob), expected) in [
            ((true, false, false), [Origin, Fail, Fail, Fail, Fail]),
            ((true, true, false), [Origin, Fail, InconsistentOrigin, Fail, Fail]),
            ((true, true, true), [Origin, Fail, InconsistentOrigin, Origin, Origin]),
            ((false, true, true), [Fail; 5]),
        ] {
            let file = WholeFile { may_use_origin, has_digest, is_blob };
            assert_eq!(failures.map(|failure| file.after(failure)), expected, "{file:?}");
        }
    }
}
