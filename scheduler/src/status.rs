//! Why a session ended, and the gRPC status that says so.

use std::time::Duration;

use d7y_identity::Component;
use d7y_scheduler_core::Refusal;
use d7y_types::PeerId;
use tonic::Status;

use crate::convert::WireError;

#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum SessionEnd {
    #[error("the peer closed the session")]
    Closed,
    #[error("the connection broke: {0}")]
    Broken(String),
    #[error("the peer did not announce itself in its first message, within {0:?} of connecting")]
    NoAnnounce(Duration),
    #[error(transparent)]
    Malformed(#[from] WireError),
    #[error("the peer's certificate does not allow the role that it announces")]
    Denied(Component),
    #[error("the name in the peer's certificate differs from the name that it announces")]
    OtherName,
    #[error("the peer has joined with a token for another cluster than this scheduler's")]
    OtherCluster,
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("received nothing from the peer for {0:?} (three heartbeat intervals)")]
    Silent(Duration),
    #[error("the peer does not read what the scheduler sends")]
    NotReading,
    #[error("the same peer id was announced in a newer session")]
    Replaced,
    #[error(
        "the peer at {address} has the id {peer:?} already; give this peer another host name, or set peerId"
    )]
    Taken { peer: PeerId, address: String },
    #[error("the scheduler is shutting down; reconnect later or to another scheduler")]
    Draining,
    #[error("scheduling is off for this cluster; `d7y cluster set NAME --schedule true` turns it on")]
    SwitchedOff,
}

impl SessionEnd {
    /// All that [`SessionEnd::reason`] says.
    pub const REASONS: [&str; 11] = [
        "closed",
        "broken",
        "no_announce",
        "malformed",
        "denied",
        "refused",
        "silent",
        "not_reading",
        "replaced",
        "taken",
        "draining",
    ];

    /// The label in metrics.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::Broken(_) => "broken",
            Self::NoAnnounce(_) => "no_announce",
            Self::Malformed(_) => "malformed",
            Self::Denied(_) | Self::OtherName | Self::OtherCluster => "denied",
            Self::Refused(_) | Self::SwitchedOff => "refused",
            Self::Silent(_) => "silent",
            Self::NotReading => "not_reading",
            Self::Replaced => "replaced",
            Self::Taken { .. } => "taken",
            Self::Draining => "draining",
        }
    }

    /// None for an orderly end.
    pub fn status(&self) -> Option<Status> {
        let text = match std::error::Error::source(self) {
            Some(cause) => format!("{self}: {cause}"),
            None => self.to_string(),
        };
        Some(match self {
            Self::Closed => return None,
            Self::Broken(_) => Status::cancelled(text),
            Self::NoAnnounce(_) | Self::Malformed(_) => Status::invalid_argument(text),
            Self::Denied(component) => component.denied(),
            Self::OtherName | Self::OtherCluster => Status::permission_denied(text),
            Self::Refused(_) | Self::NotReading => Status::resource_exhausted(text),
            Self::SwitchedOff => Status::failed_precondition(text),
            Self::Silent(_) => Status::deadline_exceeded(text),
            Self::Replaced => Status::aborted(text),
            Self::Taken { .. } => Status::already_exists(text),
            Self::Draining => Status::unavailable(text),
        })
    }
}
