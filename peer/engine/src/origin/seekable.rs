//! The index of a layer whose image has it in its own metadata.

use std::sync::Arc;

use d7y_image::Fault;
use d7y_store::StoredTask;
use d7y_types::LayerRef;

use crate::failure::{self, OpenFailure, internal};
use crate::metrics::opened;
use crate::origin::answers::id_of;
use crate::origin::{OriginReads, stage};
use crate::progress::reporter::Reporter;

impl OriginReads {
    /// A tar whose table of contents is of no use is read as any other.
    pub(super) async fn read_seekable(
        &self,
        layer: &LayerRef,
        reporter: &Reporter,
        replies: u32,
    ) -> Result<Arc<StoredTask>, OpenFailure> {
        let mut reply = 1;
        let index = loop {
            match self.read_metadata(layer).await? {
                Ok(index) => break index,
                Err(error) if layer.format.has_toc() => {
                    let (format, why) = (layer.format, error.clause());
                    tracing::warn!(layer = %layer.digest, %format, why, "cannot use the layer's table of contents; downloading the whole layer");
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
        let _ = self.with_metadata.cell(id_of(&layer.into())).set(());
        let (this, staging) = (self.clone(), stage(&self.store, &layer.into()).await?);
        let commit = move || this.sign_and_commit(&staging, &index);
        tokio::task::spawn_blocking(commit).await.map_err(internal)?
    }
}
