//! The times until which hosts have asked this peer to stay away.
//!
//! A registry can refuse one repository and serve the others, so a time holds only for the repository that was refused. A quota also
//! belongs to a login, or to an address for requests without one. Its reset holds back only requests with the same `Authorization`.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use http::HeaderValue;
use parking_lot::Mutex;
use tokio::time::Instant;
use url::Url;

use crate::net::storage::repository_of;

/// Further times are not remembered. Each read then learns of its own from a 429.
const MAX_RESETS: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Resets {
    /// By a hash of the host, the repository and the login.
    times: Mutex<HashMap<u64, Instant>>,
    hasher: RandomState,
}

impl Resets {
    pub fn note(&self, url: &Url, login: Option<&HeaderValue>, time: Instant) {
        let mut times = self.times.lock();
        times.retain(|_, time| Instant::now() < *time);
        if times.len() < MAX_RESETS {
            let known = times.entry(self.key(url, login)).or_insert(time);
            *known = time.max(*known);
        }
    }

    /// The time that this request has to wait for.
    pub fn ahead_of(&self, url: &Url, login: Option<&HeaderValue>) -> Option<Instant> {
        self.times.lock().get(&self.key(url, login)).copied().filter(|time| Instant::now() < *time)
    }

    /// The latest time of all, which may have passed.
    pub fn latest(&self) -> Option<Instant> {
        self.times.lock().values().max().copied()
    }

    fn key(&self, url: &Url, login: Option<&HeaderValue>) -> u64 {
        self.hasher.hash_one((url.host_str(), url.port(), repository_of(url), login))
    }
}
