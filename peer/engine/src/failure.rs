//! The failures of opening a layer, and their form for each side that hears of them.

use d7y_image::{BuildError, Fault};
use d7y_origin::{OriginError, TreeFault};
use d7y_transfer::{ClientError, Opening};

pub use d7y_types::{FailureCode, OpenFailure, chain};

/// The failure as it is reported to another peer.
pub(crate) fn failed(failure: OpenFailure) -> Opening {
    Opening::Failed { code: failure.code, message: failure.message }
}

pub(crate) fn declined(why: &str) -> Opening {
    failed(unavailable(why))
}

pub(crate) fn stopping() -> Opening {
    declined("the peer is stopping")
}

pub(crate) fn unavailable(why: impl ToString) -> OpenFailure {
    OpenFailure::new(FailureCode::Unavailable, why.to_string())
}

pub(crate) fn internal(error: impl std::error::Error + 'static) -> OpenFailure {
    OpenFailure::internal(&error)
}

pub(crate) fn unreachable(error: ClientError) -> OpenFailure {
    unavailable(chain(&error))
}

pub fn of_origin(error: &OriginError) -> OpenFailure {
    let code = match error {
        OriginError::Unauthorized { .. } | OriginError::Credentials { .. } | OriginError::NoAccess { .. } => {
            FailureCode::Unauthorized
        }
        // This peer may not read it for others; the one who asks may for himself, and need not wait to find out.
        OriginError::Address { .. } => FailureCode::Unauthorized,
        // A name that is none here says nothing about the layer.
        OriginError::NotFound { .. }
        | OriginError::NoFile { .. }
        | OriginError::Name(_)
        | OriginError::Url(_) => FailureCode::NotFound,
        // The file that was asked for is gone: who asks looks which one there is now.
        OriginError::Changed { .. } => FailureCode::Misnamed,
        // The origin reader has already retried these (`peer/origin/src/error/answer.rs`), so waiting will not fix them.
        OriginError::TooLong { .. } | OriginError::Redirect { .. } | OriginError::Protocol { .. } => {
            FailureCode::BadReply
        }
        // A complete response without a byte: the blob was emptied.
        OriginError::Truncated { received: 0, source: None, .. } => FailureCode::BadReply,
        OriginError::Tree { fault: TreeFault::Absent, .. } => FailureCode::NotFound,
        OriginError::Tree { fault: TreeFault::Denied, .. } => FailureCode::Unauthorized,
        OriginError::Tree { fault: TreeFault::Unusable, .. } => FailureCode::BadReply,
        _ => FailureCode::Unavailable,
    };
    let is_rate_limited =
        matches!(error, OriginError::RateLimited { .. } | OriginError::FileRateLimited { .. });
    // Where nobody answers nobody may ever: a registry that only containerd reaches.
    let passing = match error {
        OriginError::Truncated { .. } => code == FailureCode::Unavailable,
        OriginError::Refused { status, .. } => status.is_server_error(),
        _ => is_rate_limited,
    };
    OpenFailure { passing, is_rate_limited, ..OpenFailure::new(code, chain(error)) }
}

/// A failure that another attempt may not have.
pub(crate) fn passing(why: &str) -> OpenFailure {
    OpenFailure { passing: true, ..unavailable(why) }
}

pub(crate) fn no_room() -> OpenFailure {
    let problem = "this peer's store has no free space for the file; free disk space, or raise store.limit or the application's quota";
    unavailable(problem)
}

/// The failure of an imported file that cannot be had.
pub fn not_held() -> OpenFailure {
    let problem = "no reachable peer has an imported file with this digest; import it again on a host that has the file";
    OpenFailure::new(FailureCode::NotFound, problem)
}

pub fn of_build(error: &BuildError) -> OpenFailure {
    let code = match (error.fault(), error) {
        (Fault::Reply, _) => FailureCode::BadReply,
        (Fault::Content, _) => FailureCode::Misnamed,
        (Fault::NotTaken, _) => FailureCode::NotTaken,
        // This peer's disk, not the layer.
        (Fault::Builder, BuildError::Sink(_) | BuildError::Read(_) | BuildError::Threads(_)) => {
            FailureCode::Unavailable
        }
        (Fault::Builder, _) => FailureCode::Internal,
    };
    OpenFailure::new(code, chain(error))
}

#[cfg(test)]
mod tests {
    use d7y_origin::{ProtocolFault, RedirectFault};

    use super::*;

    #[test]
    fn what_a_registry_does_wrong_again_and_again_is_not_waited_for() {
        let host = || "registry.example".to_owned();
        let faults = [
            (OriginError::Redirect { host: host(), fault: RedirectFault::TooMany }, FailureCode::BadReply),
            (
                OriginError::Protocol { host: host(), fault: ProtocolFault::ContentRange },
                FailureCode::BadReply,
            ),
            (OriginError::Name("a b".into()), FailureCode::NotFound),
        ];
        for (error, expected) in faults {
            let failure = of_origin(&error);
            assert_eq!(failure.code, expected, "{failure}");
            assert!(!failure.message.is_empty());
        }
    }
}
