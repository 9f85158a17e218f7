use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use d7y_memory::MemoryBudget;
use d7y_types::PLAIN_DOWNLOADS;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::net::width::HostWidth;

/// Hosts that are counted by name. Redirects may name any number of them; the rest share one entry.
const MAX_HOSTS: usize = 256;
/// Requests for tokens, and HEAD requests, at a time.
const QUICK_PER_HOST: usize = 4;
/// The readers of three layers, and all that nobody waits for.
const PARTS_PER_HOST: usize = 32;
/// The name of that entry.
const OTHER_HOSTS: &str = "other";

/// Statistics of the requests to one host since the start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostStats {
    /// With the port where it is not the scheme's own.
    pub host: String,
    /// Requests sent, those for tokens and those answered with an error included.
    pub requests: u64,
    /// Bytes of bodies received, whatever became of them.
    pub bytes: u64,
}

/// The hosts spoken to, with their connection slots and counters.
#[derive(Debug)]
pub(crate) struct Hosts {
    bulk_per_host: usize,
    pub memory: MemoryBudget,
    by_name: Mutex<BTreeMap<String, Arc<Host>>>,
}

#[derive(Debug)]
pub(crate) struct Host {
    pub name: String,
    /// For the bodies of blobs.
    pub bulk: Arc<Semaphore>,
    /// For short requests, which must not wait behind blobs.
    pub quick: Arc<Semaphore>,
    /// For ranges of blobs at storage, which containers may wait for.
    pub parts: Arc<Semaphore>,
    /// For ranges that are read into memory from any other server.
    pub plain_parts: Arc<Semaphore>,
    pub requests: AtomicU64,
    pub bytes: AtomicU64,
    pub width: HostWidth,
    pub memory: MemoryBudget,
    pub has_answered: AtomicBool,
    /// Its last successful response had the headers of an object store.
    pub sends_storage_headers: AtomicBool,
    /// The last blob that was requested from it came from storage.
    pub has_storage_for_blobs: AtomicBool,
}

impl Hosts {
    pub fn new(bulk_per_host: usize, memory: MemoryBudget) -> Self {
        Self { bulk_per_host, memory, by_name: Mutex::default() }
    }

    pub fn get(&self, name: &str) -> Arc<Host> {
        let mut hosts = self.by_name.lock();
        let name = if hosts.contains_key(name) || hosts.len() < MAX_HOSTS { name } else { OTHER_HOSTS };
        let host = hosts.entry(name.to_owned()).or_insert_with(|| {
            Arc::new(Host {
                name: name.to_owned(),
                bulk: Arc::new(Semaphore::new(self.bulk_per_host)),
                parts: Arc::new(Semaphore::new(PARTS_PER_HOST)),
                plain_parts: Arc::new(Semaphore::new(PLAIN_DOWNLOADS.min(self.bulk_per_host))),
                quick: Arc::new(Semaphore::new(QUICK_PER_HOST)),
                requests: AtomicU64::new(0),
                bytes: AtomicU64::new(0),
                width: HostWidth::default(),
                memory: self.memory.clone(),
                has_answered: AtomicBool::new(false),
                sends_storage_headers: AtomicBool::new(false),
                has_storage_for_blobs: AtomicBool::new(false),
            })
        });
        host.clone()
    }

    pub fn has_answered(&self, name: &str) -> bool {
        self.by_name.lock().get(name).is_some_and(|host| host.has_answered.load(Ordering::Relaxed))
    }

    pub fn stats(&self) -> Vec<HostStats> {
        let stats = |host: &Arc<Host>| HostStats {
            host: host.name.clone(),
            requests: host.requests.load(Ordering::Relaxed),
            bytes: host.bytes.load(Ordering::Relaxed),
        };
        self.by_name.lock().values().map(stats).collect()
    }
}
