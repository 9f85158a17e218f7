//! Completes a layer from a blob that is on this host, such as one that `nerdctl load` has put into containerd's content store.

use std::fs::File;
use std::io::Seek;

use d7y_types::{Content, FailureCode, LayerRef};
use futures_util::StreamExt;
use tokio::sync::Semaphore;
use tokio_util::io::ReaderStream;

use super::Opener;
use crate::failure::{OpenFailure, internal};
use crate::origin::body::Stream;
use crate::progress::reporter::Reporter;

/// The registry that is recorded for a layer built from a local blob (RFC 2606). The image's own registry has not shown that it has the blob, so
/// it must not be able to declare the layer public, or to open it to other peers.
const NO_REGISTRY: &str = "containerd.invalid";
const PART_BYTES: usize = 256 << 10;
/// One blob is read at a time: it keeps the cores busy, and a second offer of the same blob then finds nothing left to do.
static READING: Semaphore = Semaphore::const_new(1);

impl Opener {
    /// Builds the layer's index from `blob`, or stores the chunks that are missing. Both verify the bytes as if they came from the registry.
    pub async fn complete_from(&self, layer: &LayerRef, mut blob: File) -> Result<(), OpenFailure> {
        let (content, task) = (Content::from(layer), layer.task());
        if content.is_seekable() {
            let problem = "a layer with a table of contents cannot be completed from a local blob";
            return Err(OpenFailure::new(FailureCode::NotTaken, problem));
        }
        let _reading = READING.acquire().await;
        // The descriptor shares its position with the sender, which sends it again after a restart of this peer.
        blob.rewind().map_err(internal)?;
        let parts = ReaderStream::with_capacity(tokio::fs::File::from_std(blob), PART_BYTES);
        let blob = Stream::local(parts.boxed(), layer.size);
        if let Some(known) = self.store.task(task) {
            self.downloader.engage(&known).await;
            return self.origin_reads.fill_from_copy(&known, layer, self.downloader.fetcher(), blob).await;
        }
        let (_, reporter) = Reporter::new(true);
        let local = LayerRef { registry: NO_REGISTRY.to_owned(), ..layer.clone() };
        let ready = self.origin_reads.read_copy(&local, &reporter, blob).await?;
        // Containers of this node may use it, as they could if containerd had unpacked the blob.
        self.access.note_proof(&ready, &content).await;
        self.openings.give_up(task);
        Ok(())
    }
}
