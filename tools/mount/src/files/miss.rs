//! The reasons why the peer has not given a range.

use d7y_peer_client::ClientError;
use d7y_peer_core::Stall;
use d7y_proto::local::Reason;

use super::liveness::Late;

#[derive(Debug, thiserror::Error)]
#[error("the cluster has not downloaded this part yet")]
pub struct NotYet;

/// Classifies the failure of a read from the peer, and gives its message.
pub fn missed(error: &anyhow::Error) -> (Stall, String) {
    match error.downcast_ref() {
        Some(ClientError::Refused {
            reason: Reason::Deadline | Reason::Unavailable | Reason::Internal,
            message,
        }) => (Stall::Silent, message.clone()),
        Some(ClientError::Refused { message, .. }) => (Stall::Refused, message.clone()),
        _ if error.is::<NotYet>() || error.is::<Late>() => (Stall::AtWork, error.to_string()),
        _ => (Stall::Silent, error.to_string()),
    }
}

pub fn is_denied(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ClientError::Refused { reason: Reason::Unauthorized, .. }))
}
