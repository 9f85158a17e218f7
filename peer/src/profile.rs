//! The facts by which preheats choose this peer, and which decide the forms in which it needs an image.

use d7y_peer_engine::Engine;
use d7y_types::Role;

pub struct Profile {
    pub role: Role,
    /// Each as KEY=VALUE.
    pub labels: Vec<String>,
    pub has_mirror: bool,
    /// containerd's own erofs snapshotter takes layers from this peer.
    pub has_erofs_cache: bool,
}

/// The forms in which a peer stores the layers of a preheated image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forms {
    /// Indexed, for the snapshotter.
    Layers,
    /// As the registry's blobs, for the mirror.
    Blobs,
    Both,
}

impl Profile {
    /// True when this host's runtime gets the registry's blobs from this peer, so that the seeds should keep them.
    pub fn wants_blobs(&self, engine: &Engine) -> bool {
        self.has_mirror || engine.opener.has_runtime_wanted_blob()
    }

    /// A snapshotter that requests blobs does not make its node need them: containers start without them, and the seeds have them.
    pub fn forms(&self, engine: &Engine, cluster_wants_blobs: bool) -> Forms {
        let mounts_layers = self.has_erofs_cache || engine.completer.has_snapshotter();
        match self.role {
            Role::Seed if cluster_wants_blobs || self.has_mirror => Forms::Both,
            Role::Node if self.has_mirror && mounts_layers => Forms::Both,
            Role::Node if self.has_mirror => Forms::Blobs,
            Role::Seed | Role::Node => Forms::Layers,
        }
    }
}
