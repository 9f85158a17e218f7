//! Starts containers: mounts an image's layers below a writable snapshot.
//!
//! `Containers` answers containerd's `calls`. Each mounts its chain through `owners`, which verifies whose layers they are, and `unpack`, which
//! has containerd unpack what cannot be lazy. `copy` turns the layers of an image with 32-bit programs into ordinary ones.
//! `access` checks a private image's login, and `guest_mounts` adapts the result to a
//! virtual machine. `direct_mounts` prepares faster mounts for the next container.

mod access;
mod calls;
mod copy;
pub mod denied;
mod direct_mounts;
mod guest_mounts;
mod image_volume;
mod init_layer;
pub mod orphans;
mod owners;
mod unpack;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use d7y_types::Sha256Digest;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;

use self::denied::Denied;
use crate::error::UnpackError;
use crate::images::Images;
use crate::meta::SnapshotId;
use crate::parts::Parts;
use crate::prefetch::Prefetcher;
use crate::report::Reporter;
use crate::vm::Runtimes;

/// Whoever needs the layer waits for the same one.
type Unpacking = Shared<BoxFuture<'static, Result<(), Arc<UnpackError>>>>;

pub struct Containers {
    parts: Arc<Parts>,
    runtimes: Option<Runtimes>,
    images: Arc<Images>,
    prefetcher: Arc<Prefetcher>,
    reporter: Arc<Reporter>,
    waits: Waits,
    denied: Arc<Denied>,
    unpackings: Mutex<HashMap<SnapshotId, Unpacking>>,
    /// The chain IDs of the images that get direct mounts once they are complete.
    promotions: Mutex<HashSet<Sha256Digest>>,
}

struct Waits {
    prepare: Duration,
    start: Duration,
}

impl Containers {
    pub fn new(parts: &Arc<Parts>, images: Arc<Images>, reporter: Arc<Reporter>) -> Self {
        let config = &parts.config;
        Self {
            parts: Arc::clone(parts),
            runtimes: config.containerd.socket.clone().map(|socket| Runtimes::new(socket, config.vm.clone())),
            images,
            prefetcher: Arc::new(Prefetcher::new(parts)),
            reporter,
            waits: Waits { prepare: config.prepare_wait.get(), start: config.start_deadline.get() },
            denied: Arc::default(),
            unpackings: Mutex::default(),
            promotions: Mutex::default(),
        }
    }

    /// The repositories whose containers were denied a start.
    pub fn denied(&self) -> Arc<Denied> {
        Arc::clone(&self.denied)
    }
}
