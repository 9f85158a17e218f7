//! The clients that registries have admitted, by repository.
//!
//! One rule holds for blobs and manifests: a client is let in here for some time after the registry has let in the same credentials, and
//! not once it has refused them. That time is short while the registry can be asked, and longer while it is away.

use std::time::{Duration, Instant};

use d7y_origin::{Login, MAX_LIFE, Origin};
use d7y_peer_engine::bounded::Lru;
use d7y_types::Sha256Digest;
use http::HeaderValue;
use parking_lot::Mutex;
use rand::RngExt;
use serde::Deserialize;

use crate::config::OfflineConfig;

const MAX_REMEMBERED: usize = 4096;
/// No blob is longer: what a registry says is no reason to reckon with more.
const MAX_BLOB_BYTES: u64 = 1 << 40;
/// Docker Hub's and the clouds' are below 300 bytes.
const MAX_CHALLENGE_BYTES: usize = 1024;

/// A client's credentials and the repository that it asks for.
pub struct Client {
    pub registry: String,
    pub repository: String,
    /// The value of his Authorization header.
    pub authorization: Option<String>,
}

pub struct Admissions {
    /// By repository and what the client has shown, hashed. `None` if the admission has ended.
    admitted: Mutex<Lru<[u8; 32], Option<Instant>, MAX_REMEMBERED>>,
    /// Of blobs, as manifests of their repository say.
    sizes: Mutex<Lru<(String, String, Sha256Digest), u64, MAX_REMEMBERED>>,
    /// The way in that the registry last told a client without a login, by that client's key.
    challenges: Mutex<Lru<[u8; 32], HeaderValue, MAX_REMEMBERED>>,
    salt: [u8; 32],
}

impl Client {
    /// With his own login, or none.
    pub fn origin(&self, origin: &Origin) -> Origin {
        origin.for_visitor(&self.registry, self.authorization.as_deref().map(Login::shown))
    }

    fn without_login(&self) -> Self {
        Self { registry: self.registry.clone(), repository: self.repository.clone(), authorization: None }
    }
}

impl Admissions {
    pub fn new() -> Self {
        let (admitted, sizes, challenges) = Default::default();
        Self { admitted, sizes, challenges, salt: rand::rng().random() }
    }

    fn key(&self, client: &Client) -> [u8; 32] {
        let mut hash = blake3::Hasher::new_keyed(&self.salt);
        for part in
            [&client.registry, &client.repository, client.authorization.as_ref().unwrap_or(&String::new())]
        {
            hash.update(&(part.len() as u64).to_le_bytes()).update(part.as_bytes());
        }
        hash.finalize().into()
    }

    /// The registry has given the client something of the repository. What it gives for a login may be of a repository that is public no more.
    pub fn admit(&self, client: &Client) {
        let (anybody, own) = (self.key(&client.without_login()), self.key(client));
        let mut admitted = self.admitted.lock();
        admitted.put(anybody, None);
        admitted.put(own, Some(Instant::now()));
    }

    /// The registry has answered the client 401 or 403.
    pub fn refuse(&self, client: &Client, challenge: Option<&HeaderValue>) {
        // Only the repository's own entry is made, so that wrong passwords do not displace admissions.
        match client.authorization {
            None => self.admitted.lock().put(self.key(client), None),
            Some(_) => self.admitted.lock().pop(&self.key(client)),
        };
        let challenge =
            challenge.filter(|text| client.authorization.is_none() && text.len() <= MAX_CHALLENGE_BYTES);
        // A copy: the header holds on to the buffer of its connection.
        if let Some(Ok(challenge)) = challenge.map(|text| HeaderValue::from_bytes(text.as_bytes())) {
            self.challenges.lock().put(self.key(client), challenge);
        }
    }

    /// The `WWW-Authenticate` for a client without a login: containerd shows its own only when it is asked for it.
    pub fn challenge(&self, client: &Client) -> Option<HeaderValue> {
        self.challenges.lock().get(&self.key(client)).cloned()
    }

    fn is_admitted(&self, client: &Client, within: Duration) -> bool {
        let since = self.admitted.lock().get(&self.key(client)).copied().flatten();
        since.is_some_and(|since| since.elapsed() < within)
    }

    /// True if the registry's last answer for the repository was to a login, or refused a client without one.
    pub fn needs_login(&self, client: &Client) -> bool {
        self.admitted.lock().get(&self.key(&client.without_login())) == Some(&None)
    }

    /// True when the client may have what is kept of its repository, should the registry be away.
    pub fn holds_offline(&self, client: &Client, offline: &OfflineConfig) -> bool {
        self.is_admitted(&client.without_login(), offline.public_for.into())
            || (client.authorization.is_some() && self.is_admitted(client, offline.private_for.into()))
    }

    /// The length of a blob of which the registry need not be asked.
    pub fn size(&self, client: &Client, digest: Sha256Digest) -> Option<u64> {
        self.noted_size(client, digest).filter(|_| self.is_admitted(client, MAX_LIFE))
    }

    /// The same, whether or not the client may have it.
    pub fn noted_size(&self, client: &Client, digest: Sha256Digest) -> Option<u64> {
        self.sizes.lock().get(&(client.registry.clone(), client.repository.clone(), digest)).copied()
    }

    /// The repository has the blob no more.
    pub fn forget_size(&self, client: &Client, digest: Sha256Digest) {
        self.sizes.lock().pop(&(client.registry.clone(), client.repository.clone(), digest));
    }

    /// False where no blob has such a length.
    pub fn note_size(&self, client: &Client, digest: Sha256Digest, size: u64) -> bool {
        if size <= MAX_BLOB_BYTES {
            let place = (client.registry.clone(), client.repository.clone(), digest);
            self.sizes.lock().put(place, size);
        }
        size <= MAX_BLOB_BYTES
    }

    pub fn note_sizes(&self, client: &Client, manifest: &[u8]) {
        #[derive(Deserialize)]
        struct Manifest {
            config: Option<Blob>,
            #[serde(default)]
            layers: Vec<Blob>,
        }
        #[derive(Deserialize)]
        struct Blob {
            digest: String,
            size: u64,
        }
        let Ok(Manifest { config, layers }) = serde_json::from_slice(manifest) else { return };
        for Blob { digest, size } in config.into_iter().chain(layers) {
            if let Ok(digest) = digest.parse() {
                self.note_size(client, digest, size);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_let_into_one_repository_is_not_in_another() {
        let client = |repository: &str, login: Option<&str>| Client {
            registry: "registry.example".into(),
            repository: repository.into(),
            authorization: login.map(str::to_owned),
        };
        let (admissions, digest) = (Admissions::new(), Sha256Digest([1; 32]));
        let known = client("app", Some("Bearer a"));
        admissions.admit(&known);
        assert!(admissions.note_size(&known, digest, 9) && !admissions.note_size(&known, digest, u64::MAX));
        assert_eq!(admissions.size(&known, digest), Some(9));
        for other in [client("app", None), client("app", Some("Bearer b")), client("other", Some("Bearer a"))]
        {
            assert_eq!(admissions.size(&other, digest), None);
        }
        admissions.admit(&client("other", None));
        assert_eq!(admissions.size(&client("other", None), digest), None, "it has no such blob");
    }
}
