//! Logins that the kubelet brought with its pulls, each for one repository: image pull secrets, and what credential providers gave.
//!
//! They are encrypted on disk, because containers continue to read after a restart, when there is no pull. A repository's login is
//! replaced only by one that the registry has accepted, so another pod's outdated secret cannot break a running container.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use d7y_chassis::durable::{self, Readers};
use d7y_origin::image::ImageName;
use d7y_origin::{Login, Origin};
use d7y_proto::local::PutLogin;
use parking_lot::Mutex;
use rand::RngExt;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

use crate::failure::chain;

/// Of more, those that came longest ago are forgotten.
const MAX_LOGINS: usize = 1024;
/// The associated data of the seal: data sealed here cannot be opened for another purpose.
const PURPOSE: &[u8] = b"d7y logins 1";

pub struct Logins {
    origin: Arc<Origin>,
    file: PathBuf,
    key: LessSafeKey,
    /// The newest last.
    known: Mutex<Vec<Known>>,
}

/// The result of [`Logins::put`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoginUse {
    /// The repository already has this login.
    Unchanged,
    /// The repository had no login, and now has this one.
    First,
    /// The repository keeps its other login until [`Logins::replace_if_accepted`] succeeds.
    Candidate,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Known {
    registry: String,
    repository: String,
    secret: Secret,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Secret {
    Password { user: String, password: String },
    IdentityToken(String),
}

impl Known {
    /// Nothing where the login is for another host, as containerd has it, or malformed.
    fn of(login: PutLogin) -> Option<Self> {
        let name: ImageName = login.image.parse().ok()?;
        let server = login.server_address.as_str();
        let server = server.split_once("://").map_or(server, |(_, rest)| rest);
        let host = server.split('/').next().unwrap_or_default();
        if !host.is_empty() && host != name.registry {
            return None;
        }
        let secret = if !login.username.is_empty() {
            Secret::Password { user: login.username, password: login.password }
        } else if !login.identity_token.is_empty() {
            Secret::IdentityToken(login.identity_token)
        } else {
            let plain = String::from_utf8(BASE64_STANDARD.decode(login.auth.trim()).ok()?).ok()?;
            let (user, password) = plain.split_once(':')?;
            Secret::Password { user: user.to_owned(), password: password.trim_matches('\0').to_owned() }
        };
        Some(Self { registry: name.registry, repository: name.repository, secret })
    }

    fn login(&self) -> Login {
        match self.secret.clone() {
            Secret::Password { user, password } => Login::Password { user, password },
            Secret::IdentityToken(token) => Login::IdentityToken(token),
        }
    }

    fn log_in(&self, origin: &Origin) {
        origin.log_in(&self.registry, &self.repository, self.login());
    }

    fn is_of(&self, other: &Self) -> bool {
        (&self.registry, &self.repository) == (&other.registry, &other.repository)
    }
}

impl Logins {
    /// Those that were known before, in `directory`. What cannot be opened is forgotten: the next pull brings it again.
    pub fn open(directory: &Path, key: &[u8; 32], origin: Arc<Origin>) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, key).expect("a key of 32 bytes");
        let (file, key) = (directory.join("logins"), LessSafeKey::new(key));
        let encrypted = durable::read(&file).ok().flatten().unwrap_or_default();
        let known: Vec<Known> = open(&key, encrypted).unwrap_or_default();
        known.iter().for_each(|login| login.log_in(&origin));
        Self { origin, file, key, known: Mutex::new(known) }
    }

    /// May block on the disk. Returns `None` if the login is of no use.
    pub fn put(&self, login: PutLogin) -> Option<LoginUse> {
        let (login, mut known) = (Known::of(login)?, self.known.lock());
        let is_same = known.iter().find(|other| other.is_of(&login)).map(|other| *other == login);
        if is_same == Some(false) {
            return Some(LoginUse::Candidate);
        }
        login.log_in(&self.origin);
        if is_same == Some(true) {
            return Some(LoginUse::Unchanged);
        }
        self.save(&mut known, login);
        Some(LoginUse::First)
    }

    /// Uses and stores the login if its registry gives it the manifest `version`.
    pub async fn replace_if_accepted(self: Arc<Self>, login: PutLogin, version: String) {
        let Some(login) = Known::of(login) else { return };
        if self.origin.log_in_if_accepted(&login.registry, &login.repository, &version, login.login()).await {
            let _ = tokio::task::spawn_blocking(move || self.save(&mut self.known.lock(), login)).await;
        }
    }

    fn save(&self, known: &mut Vec<Known>, login: Known) {
        known.retain(|other| !other.is_of(&login));
        known.push(login);
        let too_many = known.len().saturating_sub(MAX_LOGINS);
        known.drain(..too_many);
        if let Err(error) = durable::replace(&self.file, &encrypt(&self.key, known), Readers::None) {
            tracing::warn!(
                error = chain(&error),
                "failed to save the registry credentials of image pulls; a restart will lose them"
            );
        }
    }
}

/// The login of a pull, unless it is empty, malformed or for another host.
pub fn login_of(pull: PutLogin) -> Option<Login> {
    Known::of(pull).map(|known| known.login())
}

fn encrypt(key: &LessSafeKey, known: &[Known]) -> Vec<u8> {
    let nonce: [u8; NONCE_LEN] = rand::rng().random();
    let mut text = serde_json::to_vec(known).expect("a list of texts is plain data");
    let encrypted =
        key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(PURPOSE), &mut text);
    encrypted.expect("some kilobytes are not too long");
    [&nonce[..], &text].concat()
}

fn open(key: &LessSafeKey, mut encrypted: Vec<u8>) -> Option<Vec<Known>> {
    let (nonce, text) = encrypted.split_first_chunk_mut::<NONCE_LEN>()?;
    let text = key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(PURPOSE), text).ok()?;
    serde_json::from_slice(text).ok()
}

#[cfg(test)]
mod tests {
    use d7y_origin::OriginConfig;

    use super::*;

    fn login(image: &str, password: &str) -> PutLogin {
        PutLogin {
            image: image.into(),
            username: "robot".into(),
            password: password.into(),
            ..PutLogin::default()
        }
    }

    #[test]
    fn logins_outlive_a_restart_and_nobody_reads_them_on_disk() {
        let directory = tempfile::tempdir().unwrap();
        let logins = |key: u8| {
            let config =
                OriginConfig { docker_config: Some("/nonexistent".into()), ..OriginConfig::default() };
            Logins::open(directory.path(), &[key; 32], Arc::new(Origin::new(config).unwrap()))
        };
        let first = logins(1);
        assert_eq!(first.put(login("registry.example/app:1", "s3cret")), Some(LoginUse::First));
        assert_eq!(first.put(login("registry.example/app:2", "0ld-s3cret")), Some(LoginUse::Candidate));
        let uses = [(); 2].map(|()| first.put(login("nginx", "s3cret")));
        assert_eq!(uses, [Some(LoginUse::First), Some(LoginUse::Unchanged)]);
        let raw = std::fs::read(directory.path().join("logins")).unwrap();
        for word in ["s3cret", "robot", "registry.example"] {
            assert!(!raw.windows(word.len()).any(|part| part == word.as_bytes()), "{word}");
        }
        let again = logins(1);
        let known = again.known.lock();
        let places: Vec<_> = known.iter().map(|login| (&*login.registry, &*login.repository)).collect();
        assert_eq!(places, [("registry.example", "app"), ("docker.io", "library/nginx")]);
        assert!(known[0].secret == Secret::Password { user: "robot".into(), password: "s3cret".into() });
        assert!(logins(2).known.lock().is_empty(), "with another key");
    }

    #[test]
    fn a_login_is_read_as_containerd_reads_it() {
        let of = |change: fn(&mut PutLogin)| {
            let mut login = PutLogin { image: "registry.example:5000/app:1".into(), ..PutLogin::default() };
            change(&mut login);
            Known::of(login).map(|known| known.secret)
        };
        let password = |password: &str| {
            Some(Secret::Password { user: "robot".to_owned(), password: password.to_owned() })
        };
        // robot:a:b
        assert!(of(|login| login.auth = "cm9ib3Q6YTpi".into()) == password("a:b"));
        assert!(of(|login| login.identity_token = "t".into()) == Some(Secret::IdentityToken("t".into())));
        let for_server = [
            ("https://registry.example:5000/v2/", true),
            ("registry.example:5000", true),
            ("https://registry.example", false),
            ("https://other.example:5000", false),
        ];
        for (server, fits) in for_server {
            let login = PutLogin { server_address: server.into(), ..login("registry.example:5000/app", "x") };
            assert_eq!(Known::of(login).is_some(), fits, "{server}");
        }
        assert!(of(|login| login.auth = "%".into()).is_none());
    }
}
