//! Descriptors that the snapshotter parks here, so that its mounts outlive it.
//!
//! The service manager keeps a duplicate of each for the peer's next process: while no snapshotter runs (it was stopped, or
//! ends at each start because of its configuration or its data), nobody else has them, and a peer that dies or is restarted
//! then would end the mounts under running containers.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::Notifier;
use parking_lot::Mutex;

use d7y_peer_engine::metrics::Metrics;

/// Descriptors at once; one per snapshotter is what is needed. As many as the unit's `FileDescriptorStoreMax=`.
const MOST: usize = 8;
/// The interval between checks for the snapshotter. systemd restarts it in less.
const SNAPSHOTTER_CHECK: Duration = Duration::from_secs(1);
/// The longest wait of a `statfs` while the snapshotter is down. Waiting reads keep the descriptor readable, so it must be polled.
const STATFS_INTERVAL: Duration = Duration::from_millis(100);

pub struct FdStore {
    descriptors: Mutex<HashMap<String, OwnedFd>>,
    servers: Arc<()>,
    manager: Notifier,
    metrics: Arc<Metrics>,
}

impl FdStore {
    /// Begins with what the service manager kept of the peer before.
    pub fn new(inherited: Vec<(String, OwnedFd)>, metrics: Arc<Metrics>) -> Self {
        metrics.parked_descriptors.set(inherited.len() as i64);
        let descriptors = Mutex::new(inherited.into_iter().collect());
        Self { descriptors, servers: Arc::default(), manager: Notifier::from_environment(), metrics }
    }

    /// The error is a message for the snapshotter.
    pub fn put(&self, name: String, descriptor: OwnedFd) -> Result<(), &'static str> {
        // It becomes a part of a message to the service manager.
        if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            return Err("a descriptor's name must consist of letters, digits and dashes");
        }
        let mut descriptors = self.descriptors.lock();
        if descriptors.len() >= MOST && !descriptors.contains_key(&name) {
            return Err("the peer already holds too many file descriptors for the snapshotter");
        }
        self.manager.remove_descriptor(&name);
        self.manager.store_descriptor(&name, descriptor.as_fd());
        descriptors.insert(name, descriptor);
        self.metrics.parked_descriptors.set(descriptors.len() as i64);
        Ok(())
    }

    /// The snapshotter counts as running while its connection holds this.
    pub fn server_guard(&self) -> Arc<()> {
        Arc::clone(&self.servers)
    }

    /// Keeps `df` from hanging on the snapshotter's mount while the snapshotter is down. Never ends.
    pub async fn answer_statfs(self: Arc<Self>) {
        let is_unserved = || !self.descriptors.lock().is_empty() && Arc::strong_count(&self.servers) == 1;
        loop {
            let was_unserved = is_unserved();
            tokio::time::sleep(SNAPSHOTTER_CHECK).await;
            while was_unserved && is_unserved() {
                let devices: Vec<_> = self.descriptors.lock().values().flat_map(OwnedFd::try_clone).collect();
                for device in devices {
                    if let Ok(Err(error)) =
                        tokio::task::spawn_blocking(|| d7y_fuse::answer_statfs(device)).await
                    {
                        tracing::trace!(%error, "failed to answer statfs for the stopped snapshotter");
                    }
                }
                tokio::time::sleep(STATFS_INTERVAL).await;
            }
        }
    }

    /// A duplicate.
    pub fn get(&self, name: &str) -> Option<io::Result<OwnedFd>> {
        self.descriptors.lock().get(name).map(OwnedFd::try_clone)
    }
}
