//! Reports starts and images: the views of `d7y status` and `d7y why`, the console's data, and spans.
//!
//! `Reporter` builds an `ImageView` for each lazy image, a `LeftView` for layers left to containerd, and a `StartView` for each start.

mod cold_starts;
pub mod images;
pub mod left;
pub mod why;

use std::sync::Arc;
use std::time::{Instant, SystemTime};

use d7y_chassis::metrics::{Health, Views};
use d7y_chassis::spans::About;

use self::left::Left;
use self::why::named;
use crate::error::SnapshotError;
use crate::images::blobs::AwaitedBlobs;
use crate::keys::{is_container, without_docker_init};
use crate::layers::Mounted;
use crate::layers::starts::{Reads, Start, Step, What};
use crate::meta::Snapshot;
use crate::parts::Parts;
use crate::status::chain as causes;
use crate::volumes::Records;

pub(crate) struct Reporter {
    parts: Arc<Parts>,
    left: Left,
    volumes: Records,
}

impl Reporter {
    pub fn new(parts: &Arc<Parts>) -> Self {
        let volumes = Records::new(&parts.config.run_directory);
        Self { parts: Arc::clone(parts), left: Left::default(), volumes }
    }

    /// The layers that were left to containerd.
    pub fn left(&self) -> &Left {
        &self.left
    }

    pub fn views(self: &Arc<Self>, awaited: Arc<AwaitedBlobs>) -> Views {
        let [a, b, c, d] = [self; 4].map(Arc::clone);
        Views::default()
            .with("/starts", move || why::view(&a.parts.starts, &a.parts.layers))
            .with("/images", move || images::view(&b.parts.store, &b.parts.layers, &awaited))
            .with("/left", move || c.left.view())
            .with("/volumes", move || d.volumes.views())
    }

    /// Sends the peer what the console shows. Never ends.
    pub async fn inform(&self, health: Health) {
        let Parts { peer, starts, .. } = &*self.parts;
        tokio::join!(why::offer(&self.parts, &self.volumes, &health), cold_starts::tell(peer, starts));
    }

    /// Remembers what the mount of a container's layers, begun at `began`, waited for.
    pub fn note_start(
        &self,
        name: &str,
        chain: &[Arc<Snapshot>],
        began: Instant,
        mounting: &Result<Mounted, SnapshotError>,
    ) {
        let top = without_docker_init(chain).first().and_then(|row| row.remote.as_ref());
        let Some(top) = top.filter(|_| is_container(name)) else { return };
        let took = began.elapsed();
        let steps = match mounting {
            Ok(mounted) => mounted.steps().to_vec(),
            Err(error) => vec![Step { what: What::Failed(causes(error)), layer: None, began, took }],
        };
        let layers = chain.iter().filter_map(|row| Some(row.remote.as_ref()?.layer.task())).collect();
        let (manifest, reference) = (top.manifest, top.reference.clone());
        let (container, reads) = (name.to_owned(), Reads::default());
        let at = SystemTime::now() - took;
        self.write_start(name, &top.reference, began, mounting);
        self.parts.starts.starting(Start {
            container,
            reference,
            manifest,
            layers,
            at,
            began,
            steps,
            reads,
            pulled_in: None,
            rootfs: None,
        });
    }

    /// A trace of its own: what the mount of a container's layers waited for.
    fn write_start(
        &self,
        name: &str,
        reference: &str,
        began: Instant,
        mounting: &Result<Mounted, SnapshotError>,
    ) {
        let Some(start) = self.parts.spans.own_root() else { return };
        for step in mounting.iter().flat_map(Mounted::steps) {
            let Some(span) = self.parts.spans.child(Some(start.caller())) else { continue };
            self.parts.spans.write(span.at(step.began), step.took, || {
                let (what, detail) = named(&step.what);
                let layer = step.layer.map(|layer| layer.to_string()).unwrap_or_default();
                About::new(what).text("d7y.layer", layer).text("d7y.detail", detail)
            });
        }
        self.parts.spans.end(Some(start.at(began)), || {
            let error = mounting.as_ref().err().map(|error| causes(error));
            About::new("start").text("d7y.container", name).text("d7y.image", reference).error(error)
        });
    }
}
