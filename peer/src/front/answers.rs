//! The answers that the requests on the peer's Unix sockets have in common.

use d7y_peer_client::Answer;
use d7y_proto::local::{Done, Reason, response};
use d7y_types::{FailureCode, OpenFailure};

pub fn done() -> Answer {
    Answer::of(response::Kind::Done(Done {}))
}

pub fn done_or_refused(result: Result<(), OpenFailure>) -> Answer {
    result.map_or_else(|failure| refuse(&failure), |()| done())
}

/// The answer to a request that is malformed, or that this peer does not support.
pub fn invalid(problem: impl Into<String>) -> Answer {
    Answer::failure(Reason::Invalid, problem)
}

pub fn refuse(failure: &OpenFailure) -> Answer {
    let reason = match failure.code {
        FailureCode::Internal | FailureCode::Untrusted | FailureCode::Changed => Reason::Internal,
        FailureCode::Unauthorized => Reason::Unauthorized,
        FailureCode::NotFound => Reason::NotFound,
        FailureCode::Misnamed => Reason::Misnamed,
        FailureCode::BadReply => Reason::BadReply,
        FailureCode::NotTaken => Reason::NotTaken,
        FailureCode::Unavailable | FailureCode::NotHeld => Reason::Unavailable,
    };
    Answer::failure(reason, failure.message.clone())
}
