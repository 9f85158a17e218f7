//! Ed25519 keys (RFC 8032) of hosts and authorities.

use std::fmt;
use std::str::FromStr;

use rcgen::{PKCS_ED25519, PublicKeyData, SignatureAlgorithm};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde::{Deserialize, Serialize};

/// Before the 32 bytes of a private key in PKCS #8 (RFC 8410, section 7).
const PKCS8: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];
/// Before those of a public key in a SubjectPublicKeyInfo (RFC 8410, section 4).
const KEY_INFO: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

/// A public key, written as 64 hex digits.
#[derive(derive_more::Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[debug("{self}")]
pub struct PublicKey(pub [u8; 32]);

/// The private key of a host that has joined. It is made there and never leaves.
#[derive(Clone, PartialEq, Eq)]
pub struct HostKey(pub(crate) [u8; 32]);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "each line must be a secret of 64 hex digits, or index-key and a public key; `d7y cluster init` creates them"
)]
pub struct SecretError;

impl PublicKey {
    pub(crate) fn of_info(info: &[u8]) -> Option<Self> {
        Some(Self(info.strip_prefix(&KEY_INFO)?.try_into().ok()?))
    }

    pub(crate) fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&ED25519, self.0).verify(message, signature).is_ok()
    }
}

impl HostKey {
    pub fn generate() -> Self {
        Self(rand::random())
    }

    pub fn parse(text: &str) -> Result<Self, SecretError> {
        bytes(text).map(Self)
    }

    /// For the file that it is kept in.
    pub fn expose(&self) -> String {
        hex::encode(self.0)
    }

    pub fn public(&self) -> PublicKey {
        PublicKey(self.pair().public_key().as_ref().try_into().expect("a public key has 32 bytes"))
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Vec<u8> {
        self.pair().sign(message).as_ref().to_vec()
    }

    pub(crate) fn pkcs8(&self) -> PrivatePkcs8KeyDer<'static> {
        [&PKCS8[..], &self.0].concat().into()
    }

    fn pair(&self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&self.0).expect("a seed is any 32 bytes")
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl FromStr for PublicKey {
    type Err = SecretError;

    fn from_str(text: &str) -> Result<Self, SecretError> {
        bytes(text).map(Self)
    }
}

impl TryFrom<String> for PublicKey {
    type Error = SecretError;

    fn try_from(text: String) -> Result<Self, SecretError> {
        text.parse()
    }
}

impl From<PublicKey> for String {
    fn from(key: PublicKey) -> Self {
        key.to_string()
    }
}

pub(crate) fn bytes<const N: usize>(text: &str) -> Result<[u8; N], SecretError> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text.trim(), &mut bytes).map_err(|_| SecretError)?;
    Ok(bytes)
}
