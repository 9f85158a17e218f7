//! The Authorization header that a token or a password gives.

use std::time::Duration;

use http::HeaderValue;
use tokio::time::Instant;

/// A login that a registry has accepted is checked again after this time, whatever its token claims, so that a withdrawal is noticed.
pub const MAX_LIFE: Duration = Duration::from_secs(300);

/// The value of an Authorization header for one repository of one registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Authorization {
    pub header: HeaderValue,
    pub expires: Instant,
    /// True when it was made from the login of an image pull.
    pub is_of_pull: bool,
}

impl Authorization {
    pub fn new(header: HeaderValue, life: Duration) -> Self {
        Self { header, expires: Instant::now() + life, is_of_pull: false }
    }
}

pub(crate) fn sensitive(value: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_bytes(value.as_bytes()).ok()?;
    value.set_sensitive(true);
    Some(value)
}
