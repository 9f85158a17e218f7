use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

/// A peer's name, unique in its cluster and stable over restarts. Its address is an attribute that may change.
#[derive(derive_more::Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[debug("{self}")]
pub struct PeerId(Arc<str>);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a peer id has 1 to {} printable ASCII characters without spaces", PeerId::MAX_LENGTH)]
pub struct PeerIdError;

/// The peer's role: a `node` runs containers, and a `seed` reads origins for the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Role {
    /// Serves the containers of its own host, and passes on what it has.
    #[default]
    Node,
    /// Reads content from its origin on behalf of the cluster.
    Seed,
}

/// True for the name of a zone or rack: 1 to 63 of the characters that the value of a Kubernetes label may have.
pub fn is_zone_name(text: &str) -> bool {
    (1..=63).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

impl PeerId {
    /// A DNS name's limit, which host names and pod names obey.
    pub const MAX_LENGTH: usize = 253;

    pub fn new(text: &str) -> Result<Self, PeerIdError> {
        let valid =
            (1..=Self::MAX_LENGTH).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_graphic());
        if valid { Ok(Self(text.into())) } else { Err(PeerIdError) }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Borrow<str> for PeerId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_hosts_are_peer_ids_and_anything_else_is_not() {
        for (text, valid) in [
            ("node-1.example", true),
            ("127.0.0.1:4000", true),
            ("", false),
            ("a b", false),
            ("n\u{f6}de", false),
            ("line\n", false),
        ] {
            assert_eq!(PeerId::new(text).is_ok(), valid, "{text:?}");
        }
        assert!(PeerId::new(&"a".repeat(253)).is_ok() && PeerId::new(&"a".repeat(254)).is_err());
    }
}
