//! Starts containers: mounts an image's layers below a writable snapshot.
//!
//! `calls` has containerd's calls. Each mounts its chain through `claims`, which verifies whose layers they are, and `unpack`, which
//! has containerd unpack what cannot be lazy. `copy` turns the layers of an image with 32-bit programs into ordinary ones.
//! `access` checks a private image's login, and `guest_mounts` adapts the result to a
//! virtual machine. `direct_mounts` prepares faster mounts for the next container.

mod access;
mod calls;
mod claims;
mod copy;
pub mod denied;
mod direct_mounts;
mod guest_mounts;
mod image_volume;
mod init_layer;
pub mod orphans;
mod unpack;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::Tasks;
use d7y_peer_client::LocalClient;
use d7y_types::Sha256Digest;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;

use self::denied::Denied;
use crate::containerd::differ::Differ;
use crate::error::UnpackError;
use crate::images::Images;
use crate::layers::Layers;
use crate::layers::starts::Starts;
use crate::meta::{SnapshotId, Store};
use crate::metrics::Metrics;
use crate::parts::Parts;
use crate::place::Place;
use crate::prefetch::Prefetcher;
use crate::report::Reporter;
use crate::resolve::Resolver;
use crate::snapshots::Snapshots;
use crate::vm::{Guests, Runtimes};

/// Whoever needs the layer waits for the same one.
type Unpacking = Shared<BoxFuture<'static, Result<(), Arc<UnpackError>>>>;

pub struct Containers {
    store: Arc<Store>,
    place: Place,
    snapshots: Arc<Snapshots>,
    layers: Arc<Layers>,
    guests: Arc<Guests>,
    runtimes: Option<Runtimes>,
    resolver: Option<Arc<Resolver>>,
    differ: Option<Arc<Differ>>,
    peer: LocalClient,
    images: Arc<Images>,
    prefetcher: Arc<Prefetcher>,
    reporter: Arc<Reporter>,
    starts: Arc<Starts>,
    metrics: Metrics,
    tasks: Tasks,
    waits: Waits,
    denied: Arc<Denied>,
    unpackings: Mutex<HashMap<SnapshotId, Unpacking>>,
    /// The chain IDs of the images that get direct mounts once they are complete.
    promotions: Mutex<HashSet<Sha256Digest>>,
}

struct Waits {
    prepare: Duration,
    start: Duration,
    idle_mounts: Duration,
}

impl Containers {
    pub fn new(parts: &Parts<'_>, images: Arc<Images>, reporter: Arc<Reporter>) -> Self {
        let (config, own) = (parts.config, parts.clone());
        Self {
            store: own.store,
            place: own.place,
            snapshots: own.snapshots,
            layers: own.layers,
            guests: own.guests,
            runtimes: config.containerd.socket.clone().map(|socket| Runtimes::new(socket, config.vm.clone())),
            resolver: own.resolver,
            differ: own.differ,
            peer: own.peer,
            images,
            prefetcher: Arc::new(Prefetcher::new(parts)),
            reporter,
            starts: own.starts,
            metrics: own.metrics,
            tasks: own.tasks,
            waits: Waits {
                prepare: config.prepare_wait.get(),
                start: config.start_deadline.get(),
                idle_mounts: config.idle_mounts.get(),
            },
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
