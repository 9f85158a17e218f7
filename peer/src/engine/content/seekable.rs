//! The index of a layer whose image has it in its own metadata.

use std::io;
use std::sync::Arc;

use d7y_image::{BuildError, Fault, LayerIndex, read_index};
use d7y_origin::{OriginError, ProtocolFault};
use d7y_store::Layer;
use d7y_types::LayerRef;
use tokio::sync::{mpsc, oneshot};

use crate::engine::content::layer::Built;
use crate::engine::content::{OriginReads, stage};
use crate::engine::failure::{self, OpenFailure};
use crate::engine::metrics::opened;
use crate::engine::openings::Reporter;

impl OriginReads {
    /// A tar whose table of contents is of no use is read as any other.
    pub(super) async fn read_seekable(
        &self,
        layer: &LayerRef,
        reporter: &Reporter,
        replies: u32,
    ) -> Result<Arc<Layer>, OpenFailure> {
        let mut reply = 1;
        let index = loop {
            match self.read_metadata(layer).await? {
                Ok(index) => break index,
                Err(error) if layer.format.has_toc() => {
                    let (format, why) = (layer.format, error.clause());
                    tracing::warn!(layer = %layer.digest, %format, why, "a layer is read whole, without its table of contents");
                    self.metrics.opened(opened::WITHOUT_TOC);
                    return self.read_layer(layer, reporter, replies).await;
                }
                Err(error) if error.fault() == Fault::Reply && reply < replies => {
                    self.metrics.bad_replies.inc();
                    reply += 1;
                }
                Err(error) => return Err(failure::of_build(&error)),
            }
        };
        let (this, staging) = (self.clone(), stage(&self.store, &layer.into()).await?);
        let commit = move || {
            let sealed = this.trust.seal(&index).map_err(|error| OpenFailure::internal(&error))?;
            this.store.commit(&staging, &index, &sealed).map_err(|error| OpenFailure::internal(&error))
        };
        tokio::task::spawn_blocking(commit).await.unwrap_or_else(|panic| Err(OpenFailure::internal(&panic)))
    }

    /// The parser runs on the blocking pool, and asks for one range after the other.
    async fn read_metadata(&self, layer: &LayerRef) -> Built<LayerIndex> {
        let ((ask, mut asked), spec, options) = (mpsc::channel(1), layer.clone(), self.options());
        let mut read = move |blob, range| {
            let (reply, answer) = oneshot::channel();
            let _ = ask.blocking_send((blob, range, reply));
            answer.blocking_recv().map_err(io::Error::other)
        };
        let parser = tokio::task::spawn_blocking(move || read_index(&spec, &mut read, &options));
        while let Some((blob, range, reply)) = asked.recv().await {
            match self.ranges.read(layer, blob, range).await {
                Ok(bytes) => drop(reply.send(bytes)),
                Err(OriginError::Protocol { fault: ProtocolFault::IgnoresRange, .. }) => {
                    return Ok(Err(BuildError::Metadata("its registry does not give ranges of blobs")));
                }
                Err(error) => return Err(failure::of_origin(&error)),
            }
        }
        parser.await.map_err(|panic| OpenFailure::internal(&panic))
    }
}
