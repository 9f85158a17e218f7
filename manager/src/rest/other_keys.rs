//! The keys of a job request that d7y does not read. A misspelt key must not widen a job, but Dragonfly's clients send keys of their own.

use std::collections::BTreeMap;

use http::StatusCode;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::error::ApiError;

/// Collects the remaining keys as the last flattened field of a request.
#[derive(Default, Deserialize)]
#[serde(transparent)]
pub(super) struct OtherKeys(BTreeMap<String, IgnoredAny>);

impl OtherKeys {
    /// Refuses the first key that is not among the words of `ignored`. `prefix` is the path of the keys' object.
    pub fn refuse(&self, prefix: &str, ignored: &str) -> Result<(), ApiError> {
        let unknown = self.0.keys().find(|key| !ignored.split_whitespace().any(|word| word == key.as_str()));
        let Some(key) = unknown.map(|key| format!("{prefix}{key:.64}")) else { return Ok(()) };
        let message = format!("the request has the unknown key {key:?}; correct or remove it");
        Err(ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, message).about(&key))
    }
}
