//! The announced resets of quotas that are used up.
//!
//! A quota belongs to a login, and to an address for requests without one. So a reset holds back only the requests to its host that
//! have the same `Authorization`.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use http::HeaderMap;
use http::header::AUTHORIZATION;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Further resets are not remembered. Each read then learns of its own from a 429.
const MAX_RESETS: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Resets {
    /// By a hash of the host and the login.
    times: Mutex<HashMap<u64, Instant>>,
    hasher: RandomState,
}

impl Resets {
    pub fn note(&self, host: &str, request: &HeaderMap, time: Instant) {
        let mut times = self.times.lock();
        times.retain(|_, time| Instant::now() < *time);
        if times.len() < MAX_RESETS {
            times.insert(self.key(host, request), time);
        }
    }

    /// The reset that this request has to wait for.
    pub fn ahead_of(&self, host: &str, request: &HeaderMap) -> Option<Instant> {
        self.times.lock().get(&self.key(host, request)).copied().filter(|time| Instant::now() < *time)
    }

    /// The latest reset of all, which may have passed.
    pub fn latest(&self) -> Option<Instant> {
        self.times.lock().values().max().copied()
    }

    fn key(&self, host: &str, request: &HeaderMap) -> u64 {
        self.hasher.hash_one((host, request.get(AUTHORIZATION)))
    }
}
