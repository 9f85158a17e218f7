//! Turns an error of a volume into a reason code and a cause, without the advice that is meant for the user of a command.

use std::error::Error;
use std::sync::Arc;

use d7y_origin::{OriginError, Speaker};
use d7y_peer_client::ClientError;
use d7y_proto::local;
use d7y_sources::Problem;
use d7y_volume::{Failure, Reason};

/// The error of a download, as each of its readers gets it.
#[derive(Debug, thiserror::Error)]
#[error("{0:#}")]
pub struct Shared(pub Arc<anyhow::Error>);

/// The cause may still hold credentials.
pub fn of(error: &anyhow::Error) -> Failure {
    let (mut reason, mut causes) = (Reason::Other, Vec::new());
    for error in error.chain() {
        if let Some(known) = known(error) {
            reason = known.reason;
            causes.push(known.cause);
            break;
        }
        causes.push(error.to_string());
    }
    Failure::new(reason, causes.join(": "))
}

/// True when storage has refused each of the new URLs that the file's own server gave for it.
pub fn is_forbidden(error: &OriginError) -> bool {
    matches!(error, OriginError::Refused { speaker: Speaker::Storage, status, .. } if status.as_u16() == 403)
}

fn known(error: &(dyn Error + 'static)) -> Option<Failure> {
    if let Some(Shared(error)) = error.downcast_ref() {
        return Some(of(error));
    }
    if let Some(problem) = error.downcast_ref::<Problem>() {
        return Some(problem.failure().clone());
    }
    let (reason, message) = match error.downcast_ref() {
        Some(ClientError::Refused { reason, message }) => (of_peer(*reason)?, message.clone()),
        _ => (of_origin(error.downcast_ref()?)?, error.to_string()),
    };
    // The peer sends an origin's error as text, in which a semicolon separates the advice.
    Some(Failure::new(reason, message.split("; ").next().unwrap_or_default()))
}

fn of_peer(reason: local::Reason) -> Option<Reason> {
    match reason {
        local::Reason::Unauthorized => Some(Reason::Denied),
        local::Reason::Misnamed => Some(Reason::Changed),
        local::Reason::NotFound => Some(Reason::NotFound),
        _ => None,
    }
}

fn of_origin(error: &OriginError) -> Option<Reason> {
    match error {
        OriginError::NoAccess { .. } | OriginError::Unauthorized { .. } => Some(Reason::Denied),
        OriginError::NoFile { .. } | OriginError::NoImage { .. } => Some(Reason::NotFound),
        OriginError::FileRateLimited { .. } | OriginError::RateLimited { .. } => Some(Reason::RateLimited),
        OriginError::Changed { .. } => Some(Reason::Changed),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_has_the_context_and_the_reason_but_no_advice() {
        let denied = OriginError::NoAccess { host: "hub".into(), status: 403_u16.try_into().unwrap() };
        let of_peer =
            ClientError::Refused { reason: local::Reason::Unauthorized, message: denied.to_string() };
        let cause = "hub denied access to the file (403 Forbidden)";
        let errors: [(anyhow::Error, _, _); 4] = [
            (denied.into(), Reason::Denied, cause),
            (Shared(Arc::new(of_peer.into())).into(), Reason::Denied, cause),
            (Problem::new(Reason::Selection, "none", "use --exclude").into(), Reason::Selection, "none"),
            (anyhow::anyhow!("a; b"), Reason::Other, "a; b"),
        ];
        for (error, reason, cause) in errors {
            assert_eq!(of(&error.context("file")), Failure::new(reason, format!("file: {cause}")));
        }
    }
}
