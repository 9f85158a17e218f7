//! Passwords and tokens: made, hashed, checked.

use std::sync::Arc;

use argon2::Argon2;
use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use d7y_chassis::Secret;
use rand::RngExt;
use sha2::{Digest, Sha256};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Password hashes at once: each takes 19 MiB and a core for some 20 ms, whoever asks.
const HASHES: usize = 2;
/// One more for users at an address where they have logged in before, so that they wait behind nobody who guesses.
const HASHES_KNOWN: usize = 1;
/// Hashes that are wanted at once; the last of them waits for some 0.3 s.
const WANTED: usize = 32;
/// Without letters and digits that look alike.
const PASSWORD_LETTERS: &[u8] = b"abcdefghjkmnpqrstuvwxyzABCDEFGHJKLMNPQRSTUVWXYZ23456789";
const PASSWORD_CHARS: usize = 24;
/// So that scanners for leaked secrets, and people, know it when they see it.
const TOKEN_PREFIX: &str = "d7y_";

#[derive(Debug, thiserror::Error)]
pub(crate) enum IdentityError {
    #[error("failed to hash a password")]
    Hash(#[from] argon2::password_hash::Error),
    #[error("password hashing was interrupted")]
    Aborted(#[from] tokio::task::JoinError),
    #[error("too many password checks are in progress; try again in a second")]
    Busy,
}

/// The turns of those who want a password hashed.
#[derive(Debug)]
pub(crate) struct Hashing {
    anybody: Turns,
    known: Turns,
}

#[derive(Debug)]
struct Turns {
    wanted: Arc<Semaphore>,
    hashing: Arc<Semaphore>,
}

/// The right to have one password hashed.
pub(crate) struct PlaceInLine {
    place: OwnedSemaphorePermit,
    hashing: Arc<Semaphore>,
}

impl Turns {
    fn new(at_once: usize) -> Self {
        Self { wanted: Arc::new(Semaphore::new(WANTED)), hashing: Arc::new(Semaphore::new(at_once)) }
    }
}

impl Default for Hashing {
    fn default() -> Self {
        Self { anybody: Turns::new(HASHES), known: Turns::new(HASHES_KNOWN) }
    }
}

pub(crate) fn random_password() -> String {
    let mut rng = rand::rng();
    let letter = |_| char::from(PASSWORD_LETTERS[rng.random_range(..PASSWORD_LETTERS.len())]);
    (0..PASSWORD_CHARS).map(letter).collect()
}

/// Argon2id with a salt of its own.
pub(crate) async fn hash_password(password: Secret) -> Result<String, IdentityError> {
    tokio::task::spawn_blocking(move || hashed(&password)).await?
}

fn hashed(password: &Secret) -> Result<String, IdentityError> {
    let hash: PasswordHash = Argon2::default().hash_password(password.expose().as_bytes())?;
    Ok(hash.to_string())
}

impl Hashing {
    /// [`hash_password`], after those who wait already.
    pub async fn hash(&self, password: Secret) -> Result<String, IdentityError> {
        self.line_up(true)?.in_turn(move || hashed(&password)).await
    }

    /// Before the user is looked up, so that those who guess do not crowd the database either.
    /// `is_known` is true for a user who has logged in from that address before.
    pub fn line_up(&self, is_known: bool) -> Result<PlaceInLine, IdentityError> {
        let Turns { wanted, hashing } = if is_known { &self.known } else { &self.anybody };
        let place = wanted.clone().try_acquire_owned().map_err(|_| IdentityError::Busy)?;
        Ok(PlaceInLine { place, hashing: hashing.clone() })
    }
}

impl PlaceInLine {
    /// As slow for a user that does not exist as for a wrong password.
    pub async fn password_fits(self, password: Secret, hash: Option<String>) -> Result<bool, IdentityError> {
        self.in_turn(move || {
            let Some(hash) = hash else { return hashed(&password).map(|_| false) };
            let hash = PasswordHash::new(&hash).map_err(argon2::password_hash::Error::from)?;
            Ok(Argon2::default().verify_password(password.expose().as_bytes(), &hash).is_ok())
        })
        .await
    }

    async fn in_turn<T: Send + 'static>(
        self,
        work: impl FnOnce() -> Result<T, IdentityError> + Send + 'static,
    ) -> Result<T, IdentityError> {
        let Self { place, hashing } = self;
        let turn = hashing.acquire_owned().await.expect("never closed");
        // Whoever asked may go away; the work goes on, and counts until it has ended.
        let worked = tokio::task::spawn_blocking(move || {
            let done = work();
            drop((turn, place));
            done
        });
        worked.await?
    }
}

/// 256 random bits.
pub(crate) fn new_token() -> Secret {
    Secret::new(format!("{TOKEN_PREFIX}{}", hex::encode(rand::random::<[u8; 32]>())))
}

/// What is kept of a token.
pub(crate) fn token_hash(token: &str) -> String {
    hex::encode(Sha256::digest(token.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn passwords_fit_their_own_hash_only() {
        let (one, two) = (random_password(), random_password());
        assert_ne!(one, two);
        let hash = hash_password(Secret::new(&one)).await.unwrap();
        assert!(hash.starts_with("$argon2id$") && !hash.contains(&one));
        for (password, hash, expected) in
            [(&one, Some(&hash), true), (&two, Some(&hash), false), (&one, None, false)]
        {
            let fits = Hashing::default()
                .line_up(true)
                .unwrap()
                .password_fits(Secret::new(password), hash.cloned())
                .await
                .unwrap();
            assert_eq!(fits, expected);
        }
        let token = new_token();
        assert_eq!(token_hash(token.expose()).len(), 64);
    }
}
