//! Cluster membership by gossip, and the choice of the members that run a scheduler.
//!
//! The `foca` crate implements the membership protocol, SWIM (Das, Gupta and Motivala, 2002). This crate adds authentication, a way to
//! join through any address of a member, and fast agreement on the schedulers. It has no socket and no clock: the caller passes in
//! datagrams and the time, and sends what comes out. `docs/adr/0046-gossip.md` gives the reasons.
//!
//! [`Membership`] is one member's state. [`Keyring`] holds the keys that authenticate its datagrams, and [`Rejection`] says why it
//! dropped one. `wire.rs` specifies the format.

mod authentication;
mod election;
mod membership;
mod node;
mod policy;
mod wire;

pub use authentication::Keyring;
pub use membership::Membership;
pub use policy::{MAX_DATAGRAM_BYTES, SCHEDULER_SETTLE, SCHEDULERS};

/// The reason why a datagram was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("the datagram has more than {MAX_DATAGRAM_BYTES} bytes")]
    Oversized,
    #[error("the datagram is not authenticated with the cluster's secret")]
    Forged,
    #[error("the datagram is malformed, or of an unknown version")]
    Malformed,
    #[error("the datagram was already received, or is too old")]
    Replayed,
    #[error("the list of gossip members is full")]
    Overflow,
}

impl Rejection {
    pub const ALL: [Self; 5] =
        [Self::Oversized, Self::Forged, Self::Malformed, Self::Replayed, Self::Overflow];

    /// The value of the metric's `reason` label.
    pub fn label(self) -> &'static str {
        match self {
            Self::Oversized => "oversized",
            Self::Forged => "forged",
            Self::Malformed => "malformed",
            Self::Replayed => "replayed",
            Self::Overflow => "overflow",
        }
    }
}
