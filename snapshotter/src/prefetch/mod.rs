//! Access traces: records them for the peer, which prefetches by them, and reads them into the page cache.

mod page_cache;
mod traces;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::Tasks;
use d7y_peer_client::LocalClient;
use d7y_types::Sha256Digest;
use parking_lot::Mutex;

use crate::layers::Layers;
use crate::layers::announce::Announcer;
use crate::layers::recorder::Recorder;
use crate::layers::starting::Starting;
use crate::meta::Store;
use crate::parts::Parts;
use crate::place::Place;
use crate::snapshots::Snapshots;

pub struct Prefetcher {
    store: Arc<Store>,
    place: Place,
    snapshots: Arc<Snapshots>,
    layers: Arc<Layers>,
    peer: LocalClient,
    announcer: Arc<Announcer>,
    recorder: Arc<Recorder>,
    starting: Arc<Starting>,
    tasks: Tasks,
    trace_window: Duration,
    /// The manifests of the images that are being read into the page cache.
    warming: Mutex<HashSet<Sha256Digest>>,
}

impl Prefetcher {
    pub fn new(parts: &Parts<'_>) -> Self {
        let Parts {
            config, store, place, snapshots, layers, peer, announcer, recorder, starting, tasks, ..
        } = parts.clone();
        let (trace_window, warming) = (config.trace.window.get(), Mutex::default());
        Self {
            store,
            place,
            snapshots,
            layers,
            peer,
            announcer,
            recorder,
            starting,
            tasks,
            trace_window,
            warming,
        }
    }
}
