//! The failures of a request to the Kubernetes API.

use std::io;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0} is missing or invalid; outside a pod, set it to reach the Kubernetes API")]
    Environment(&'static str),
    #[error("cannot read {0}: {1}")]
    Token(PathBuf, io::Error),
    #[error("cannot reach the Kubernetes API: {0}")]
    Unreachable(io::Error),
    #[error("the Kubernetes API returned {code}: {message}")]
    Status { code: u16, message: String },
}

impl Error {
    /// Returns true if the same request may succeed later.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::Status { code: 429 | 500.., .. })
    }
}
