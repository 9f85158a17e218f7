//! An error whose remedy depends on the caller. A command has flags and variables, and a pod has attributes and a Secret.

use std::fmt::Display;

use d7y_volume::{Failure, Reason};

/// It is displayed with the advice for a command.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Problem {
    failure: Failure,
    message: String,
}

impl Problem {
    pub fn new(reason: Reason, cause: impl Display, advice: &str) -> Self {
        Self::with_message(reason, &cause, format!("{cause}; {advice}"))
    }

    /// For a `message` that does not begin with the cause.
    pub fn with_message(reason: Reason, cause: impl Display, message: String) -> Self {
        Self { failure: Failure::new(reason, cause.to_string()), message }
    }

    /// The reason and the cause, without advice.
    pub fn failure(&self) -> &Failure {
        &self.failure
    }
}
