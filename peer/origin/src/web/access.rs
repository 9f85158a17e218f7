//! The headers with which a file is read, and the hosts that its URL may reach.

use d7y_types::Sha256Digest;
use http::header::{
    ACCEPT_ENCODING, AUTHORIZATION, CONNECTION, CONTENT_LENGTH, HOST, IF_MATCH, IF_MODIFIED_SINCE,
    IF_NONE_MATCH, IF_RANGE, IF_UNMODIFIED_SINCE, RANGE, TRANSFER_ENCODING,
};
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::config::OriginConfig;
use crate::net::addresses::Reach;

/// Headers that are about the connection, or about the part and the version that are asked for: those are not the caller's.
const OURS: [HeaderName; 11] = [
    ACCEPT_ENCODING,
    CONNECTION,
    CONTENT_LENGTH,
    HOST,
    IF_MATCH,
    IF_MODIFIED_SINCE,
    IF_NONE_MATCH,
    IF_RANGE,
    IF_UNMODIFIED_SINCE,
    RANGE,
    TRANSFER_ENCODING,
];

/// With what right a file is read.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct FileAccess {
    pub(crate) headers: HeaderMap,
    /// Another peer has named the URL: what only this machine can reach is not for it.
    pub(crate) of_stranger: bool,
    /// A pod's author has named it, and may reach neither this machine nor a private network.
    pub(crate) of_pod: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid header; write it as `Name: value`")]
pub struct HeaderError(String);

impl FileAccess {
    /// With the caller's own headers, which go to the host of the URL only.
    ///
    /// # Errors
    /// A header is malformed, or is not the caller's to send.
    pub fn with_headers<'a>(
        headers: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, HeaderError> {
        let mut parsed = HeaderMap::new();
        for (name, value) in headers {
            let known =
                HeaderName::from_bytes(name.trim().as_bytes()).ok().filter(|name| !OURS.contains(name));
            let value = HeaderValue::from_bytes(value.trim().as_bytes()).ok();
            let (Some(known), Some(mut value)) = (known, value) else {
                return Err(HeaderError(name.chars().take(64).collect()));
            };
            value.set_sensitive(true);
            // A login in the URL comes first, and the caller's own header replaces it, as with curl.
            if known == AUTHORIZATION {
                parsed.remove(AUTHORIZATION);
            }
            parsed.append(known, value);
        }
        Ok(Self { headers: parsed, ..Self::default() })
    }

    pub fn of_stranger() -> Self {
        Self::default().restricted()
    }

    /// The same headers, for a caller that may not reach what only this machine can reach.
    #[must_use]
    pub fn restricted(self) -> Self {
        Self { of_stranger: true, ..self }
    }

    #[must_use]
    pub fn for_pod(self) -> Self {
        Self { of_pod: true, ..self.restricted() }
    }

    pub fn is_for_pod(&self) -> bool {
        self.of_pod
    }

    /// The hosts that the URL may lead to. `None` if this access adds no restriction.
    pub(crate) fn reach(&self, config: &OriginConfig) -> Option<Reach> {
        let restricted = if self.of_pod { Reach::Public } else { Reach::Guarded };
        (self.of_pod || self.of_stranger).then(|| restricted(config.hosts()))
    }

    /// The same reach without the caller's headers.
    #[must_use]
    pub fn anonymous(&self) -> Self {
        Self { headers: HeaderMap::new(), ..*self }
    }

    /// True when the caller gave headers, so the file may be one that not everybody can read.
    pub fn has_headers(&self) -> bool {
        !self.headers.is_empty()
    }

    /// A hash of the headers. It is as secret as they are, because a password could be guessed from it.
    pub fn digest(&self) -> Sha256Digest {
        let mut headers: Vec<_> = self.headers.iter().collect();
        // Stable, because the order of one header's values may matter.
        headers.sort_by(|(one, _), (other, _)| one.as_str().cmp(other.as_str()));
        let lines =
            headers.iter().map(|(name, value)| format!("{name}: {}", value.as_bytes().escape_ascii()));
        Sha256Digest::of_fields(lines)
    }
}

impl std::fmt::Debug for FileAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} secret headers", self.headers.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_of_the_connection_are_not_the_callers() {
        for (name, value, good) in [
            ("Authorization", " Bearer x ", true),
            ("X-Team", "Zürich", true),
            ("range", "bytes=0-1", false),
            ("Host", "h", false),
            ("a b", "c", false),
            ("a", "b\nc", false),
        ] {
            assert_eq!(FileAccess::with_headers([(name, value)]).is_ok(), good, "{name}");
        }
    }
}
