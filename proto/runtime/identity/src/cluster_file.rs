//! What makes a host one of its cluster: one file, a line for each thing.

use crate::host_key::{HostKey, PublicKey, SecretError, bytes};
use crate::membership::Membership;
use crate::secret::ClusterSecret;

/// Before the public key of those who make layer indexes.
const INDEX_KEY: &str = "index-key ";
/// Before the key of a host that has joined, and before its first certificate.
const HOST_KEY: &str = "host-key ";
const MEMBERSHIP: &str = "membership ";

/// The content of `cluster.secret`: secrets or a host, never both. Lines that begin with `#` are for people.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterFile {
    /// The first is shown, each is believed.
    pub secrets: Vec<ClusterSecret>,
    pub host: Option<Host>,
    /// Ed25519 public keys. What their owners have signed is mounted on all hosts.
    pub index_keys: Vec<[u8; 32]>,
}

/// A host as it has joined.
#[derive(Clone, PartialEq, Eq)]
pub struct Host {
    pub key: HostKey,
    pub membership: Membership,
}

/// What the seeds of a cluster sign layer indexes with: an Ed25519 seed (RFC 8032, 5.1.5), written as 64 hex digits.
pub struct IndexKey(HostKey);

impl ClusterFile {
    pub fn parse(text: &str) -> Result<Self, SecretError> {
        let (mut secrets, mut index_keys, mut key, mut membership) = (Vec::new(), Vec::new(), None, None);
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
            match line.split_at(line.find(' ').map_or(0, |at| at + 1)) {
                (INDEX_KEY, rest) => index_keys.push(bytes(rest)?),
                (HOST_KEY, rest) => key = Some(HostKey::parse(rest)?),
                (MEMBERSHIP, rest) => membership = Some(serde_json::from_str(rest).map_err(|_| SecretError)?),
                _ => secrets.push(ClusterSecret::parse(line)?),
            }
        }
        let host = match (key, membership) {
            (None, None) => None,
            (Some(key), Some(membership)) if secrets.is_empty() => Some(Host { key, membership }),
            _ => return Err(SecretError),
        };
        Ok(Self { secrets, host, index_keys })
    }

    /// The text of the file.
    pub fn expose(&self) -> String {
        let mut lines: Vec<_> = self.secrets.iter().map(ClusterSecret::expose).collect();
        if let Some(Host { key, membership }) = &self.host {
            lines.push(
                "# This host's own key, made by `d7y cluster join`. It is of no use on another host."
                    .to_owned(),
            );
            lines.push(format!("{HOST_KEY}{}", key.expose()));
            let membership = serde_json::to_string(membership).expect("strings and numbers");
            lines.push(format!("{MEMBERSHIP}{membership}"));
        }
        lines.extend(self.index_keys.iter().map(|key| format!("{INDEX_KEY}{}", PublicKey(*key))));
        lines.join("\n") + "\n"
    }

    /// The public keys of what is secret in it.
    pub(crate) fn owners(&self) -> Vec<PublicKey> {
        let host = self.host.iter().map(|host| host.key.public());
        host.chain(self.secrets.iter().map(ClusterSecret::public)).collect()
    }
}

impl IndexKey {
    pub fn generate() -> Self {
        Self(HostKey::generate())
    }

    pub fn parse(text: &str) -> Result<Self, SecretError> {
        HostKey::parse(text).map(Self)
    }

    /// For the file that it is kept in.
    pub fn expose(&self) -> String {
        self.0.expose()
    }

    /// The line by which the hosts of a cluster know it.
    pub fn line(&self) -> String {
        format!("{INDEX_KEY}{}", self.0.public())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_names_secrets_and_keys_and_nothing_else() {
        let (secret, key) = (ClusterSecret::generate(), IndexKey::generate());
        let text = format!("# of the first host\n{}\n\n  {}\n", secret.expose(), key.line());
        let file = ClusterFile::parse(&text).unwrap();
        assert!(file.secrets == [secret]);
        let again = IndexKey::parse(&key.expose()).unwrap();
        assert_eq!(key.line(), again.line());
        assert_eq!(again.line(), format!("index-key {}", hex::encode(file.index_keys[0])));
        for wrong in [
            "index-key",
            "index-key 12",
            "key 12",
            "membership {}",
            &format!("host-key {}", "7".repeat(64)),
            &"7".repeat(63),
        ] {
            assert!(ClusterFile::parse(wrong).is_err(), "{wrong}");
        }
    }
}
