//! What the owners in the folders share. It has only parts from the folders below them.

use std::sync::Arc;

use d7y_chassis::{Spans, Tasks};
use d7y_peer_client::LocalClient;

use crate::config::Config;
use crate::containerd::differ::Differ;
use crate::layers::announce::Announcer;
use crate::layers::recorder::Recorder;
use crate::layers::starting::Starting;
use crate::layers::starts::Starts;
use crate::layers::{Disks, Layers};
use crate::meta::Store;
use crate::metrics::Metrics;
use crate::place::Place;
use crate::resolve::Resolver;
use crate::snapshots::Snapshots;
use crate::vm::Guests;

pub struct Parts {
    pub config: Config,
    pub tasks: Tasks,
    pub peer: LocalClient,
    pub metrics: Metrics,
    pub spans: Spans,
    pub place: Place,
    pub store: Arc<Store>,
    pub snapshots: Arc<Snapshots>,
    pub layers: Arc<Layers>,
    pub disks: Arc<Disks>,
    pub guests: Arc<Guests>,
    pub recorder: Arc<Recorder>,
    pub starts: Arc<Starts>,
    pub starting: Arc<Starting>,
    pub announcer: Arc<Announcer>,
    /// These two are `None` without containerd's socket.
    pub resolver: Option<Arc<Resolver>>,
    pub differ: Option<Arc<Differ>>,
}
