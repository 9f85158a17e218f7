//! Reports starts and images: the views of `d7y status` and `d7y why`, the console's data, and spans.

mod cold_starts;
pub mod images;
pub mod left;
pub mod why;

use std::sync::Arc;
use std::time::{Instant, SystemTime};

use d7y_chassis::Spans;
use d7y_chassis::metrics::{Health, Views};
use d7y_chassis::spans::About;
use d7y_peer_client::LocalClient;

use self::left::Left;
use self::why::named;
use crate::error::SnapshotError;
use crate::images::blobs::AwaitedBlobs;
use crate::keys::{is_container, without_docker_init};
use crate::layers::starts::{Reads, Start, Starts, Step, What};
use crate::layers::{Layers, Mounted};
use crate::meta::{Snapshot, Store};
use crate::parts::Parts;
use crate::status::chain as causes;
use crate::volumes::Records;

pub(crate) struct Reporter {
    store: Arc<Store>,
    layers: Arc<Layers>,
    starts: Arc<Starts>,
    spans: Spans,
    left: Left,
    volumes: Records,
}

impl Reporter {
    pub fn new(parts: &Parts<'_>) -> Self {
        let Parts { config, store, layers, starts, spans, .. } = parts.clone();
        Self {
            store,
            layers,
            starts,
            spans,
            left: Left::default(),
            volumes: Records::new(&config.run_directory),
        }
    }

    /// The layers that were left to containerd.
    pub fn left(&self) -> &Left {
        &self.left
    }

    pub fn views(self: &Arc<Self>, awaited: Arc<AwaitedBlobs>) -> Views {
        let [a, b, c, d] = [self; 4].map(Arc::clone);
        Views::default()
            .with("/starts", move || why::view(&a.starts, &a.layers))
            .with("/images", move || images::view(&b.store, &b.layers, &awaited))
            .with("/left", move || c.left.view())
            .with("/volumes", move || d.volumes.views())
    }

    /// Sends the peer what the console shows. Never ends.
    pub async fn inform(&self, peer: LocalClient, health: Health) {
        let starts =
            why::offer(peer.clone(), self.starts.clone(), self.layers.clone(), self.volumes.clone(), health);
        tokio::join!(starts, cold_starts::tell(peer, self.starts.clone()));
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
        self.starts.starting(Start {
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
        let Some(start) = self.spans.own_root() else { return };
        for step in mounting.iter().flat_map(Mounted::steps) {
            let Some(span) = self.spans.child(Some(start.caller())) else { continue };
            self.spans.write(span.at(step.began), step.took, || {
                let (what, detail) = named(&step.what);
                let layer = step.layer.map(|layer| layer.to_string()).unwrap_or_default();
                About::new(what).text("d7y.layer", layer).text("d7y.detail", detail)
            });
        }
        self.spans.end(Some(start.at(began)), || {
            let error = mounting.as_ref().err().map(|error| causes(error));
            About::new("start").text("d7y.container", name).text("d7y.image", reference).error(error)
        });
    }
}
