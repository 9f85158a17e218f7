//! The answers that the requests on the peer's Unix sockets have in common.

use std::io;

use d7y_peer_client::Answer;
use d7y_proto::local::{Done, Reason, response};
use d7y_types::{FailureCode, OpenFailure, chain};
use tokio::task::JoinError;

pub type Answered = Result<Answer, RequestError>;

/// The reason why a request has failed, and the message for its caller.
pub struct RequestError(Reason, String);

pub fn done() -> Answer {
    Answer::of(response::Kind::Done(Done {}))
}

pub fn failed(reason: Reason, message: impl Into<String>) -> RequestError {
    RequestError(reason, message.into())
}

/// The error for a request that is malformed, or that this peer does not support.
pub fn invalid(problem: &str) -> RequestError {
    failed(Reason::Invalid, problem)
}

impl From<RequestError> for Answer {
    fn from(error: RequestError) -> Self {
        Self::failure(error.0, error.1)
    }
}

impl From<OpenFailure> for RequestError {
    fn from(failure: OpenFailure) -> Self {
        let reason = match failure.code {
            FailureCode::Internal | FailureCode::Untrusted | FailureCode::Changed => Reason::Internal,
            FailureCode::Unauthorized => Reason::Unauthorized,
            FailureCode::NotFound => Reason::NotFound,
            FailureCode::Misnamed => Reason::Misnamed,
            FailureCode::BadReply => Reason::BadReply,
            FailureCode::NotTaken => Reason::NotTaken,
            FailureCode::Unavailable | FailureCode::NotHeld => Reason::Unavailable,
        };
        Self(reason, failure.message)
    }
}

impl From<io::Error> for RequestError {
    fn from(error: io::Error) -> Self {
        Self(Reason::Internal, chain(&error))
    }
}

impl From<JoinError> for RequestError {
    fn from(panic: JoinError) -> Self {
        Self(Reason::Internal, panic.to_string())
    }
}
