//! Secrets at rest: AES-256-GCM with the manager's key, which never lies in the database.

use std::fmt;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};

/// How to log in to a registry. Can be written and used, not shown.
#[derive(Clone, PartialEq, Eq)]
pub struct RegistryLogin(Login);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Login {
    Password {
        username: String,
        password: String,
    },
    /// The value of an Authorization header, such as a token that is good for one repository.
    Authorization(String),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VaultError {
    #[error("the manager's encryption key is not 64 hex digits; generate one with `openssl rand -hex 32`")]
    Key,
    #[error(
        "a stored secret cannot be read with the manager's key; restore the key, or store the secret again"
    )]
    Open,
    #[error("the system's random number generator failed")]
    Random,
}

/// Seals and opens secrets. The `Debug` of ring's key shows only its algorithm.
#[derive(Debug)]
pub struct Vault {
    key: LessSafeKey,
}

impl RegistryLogin {
    pub fn password(username: impl Into<String>, password: impl Into<String>) -> Self {
        Self(Login::Password { username: username.into(), password: password.into() })
    }

    pub fn authorization(header: impl Into<String>) -> Self {
        Self(Login::Authorization(header.into()))
    }

    /// Only for the registry that it belongs to.
    pub fn expose(&self) -> &Login {
        &self.0
    }
}

impl fmt::Debug for RegistryLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl Vault {
    /// `key` is 32 bytes in hex.
    pub fn new(key: &str) -> Result<Self, VaultError> {
        let mut raw = [0; 32];
        hex::decode_to_slice(key.trim(), &mut raw).map_err(|_| VaultError::Key)?;
        let key = UnboundKey::new(&AES_256_GCM, &raw).map_err(|_| VaultError::Key)?;
        Ok(Self { key: LessSafeKey::new(key) })
    }

    /// `place` is bound in: what is sealed for one registry opens for no other.
    pub(crate) fn encrypt(&self, place: &str, login: &RegistryLogin) -> Result<Vec<u8>, VaultError> {
        self.encrypt_bytes(place, serde_json::to_vec(&login.0).expect("two strings are plain data"))
    }

    pub fn encrypt_bytes(&self, place: &str, mut text: Vec<u8>) -> Result<Vec<u8>, VaultError> {
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).map_err(|_| VaultError::Random)?;
        let bound = Aad::from(place.as_bytes());
        self.key
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), bound, &mut text)
            .map_err(|_| VaultError::Random)?;
        Ok([&nonce[..], &text].concat())
    }

    pub(crate) fn open(&self, place: &str, encrypted: &[u8]) -> Result<RegistryLogin, VaultError> {
        serde_json::from_slice(&self.open_bytes(place, encrypted)?)
            .map(RegistryLogin)
            .map_err(|_| VaultError::Open)
    }

    pub fn open_bytes(&self, place: &str, encrypted: &[u8]) -> Result<Vec<u8>, VaultError> {
        let (nonce, text) = encrypted.split_first_chunk::<NONCE_LEN>().ok_or(VaultError::Open)?;
        let mut text = text.to_vec();
        let bound = Aad::from(place.as_bytes());
        let plain = self.key.open_in_place(Nonce::assume_unique_for_key(*nonce), bound, &mut text);
        Ok(plain.map_err(|_| VaultError::Open)?.to_vec())
    }

    /// The mark of its key, from which the key cannot be told: the tag of an empty text.
    pub(crate) fn fingerprint(&self) -> Result<String, VaultError> {
        let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::from(b"fingerprint"), &mut []);
        tag.map(hex::encode).map_err(|_| VaultError::Key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encrypted_secrets_open_only_where_they_belong() {
        let vault = Vault::new(&"ab".repeat(32)).unwrap();
        for login in [RegistryLogin::password("me", "hunter2"), RegistryLogin::authorization("Bearer x")] {
            let encrypted = vault.encrypt("a.example", &login).unwrap();
            assert!(!encrypted.windows(7).any(|window| window == b"hunter2"));
            assert_eq!(vault.open("a.example", &encrypted).unwrap(), login);
            assert_eq!(vault.open("b.example", &encrypted), Err(VaultError::Open));
            assert_eq!(
                Vault::new(&"cd".repeat(32)).unwrap().open("a.example", &encrypted),
                Err(VaultError::Open)
            );
            assert_eq!(vault.open("a.example", &encrypted[..5]), Err(VaultError::Open));
            assert_ne!(vault.encrypt("a.example", &login).unwrap(), encrypted, "a nonce is used once");
            assert_eq!(format!("{login:?}"), "***");
        }
        assert!(matches!(Vault::new("short"), Err(VaultError::Key)));
    }
}
