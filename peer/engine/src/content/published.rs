//! The index of a plain layer that `d7y image index` has put beside it in its registry.

use std::sync::Arc;

use d7y_image::{LayerIndex, MAX_INDEX_BYTES};
use d7y_store::Layer;
use d7y_types::{FailureCode, LayerRef};

use crate::content::{OriginReads, stage};
use crate::failure::{self, OpenFailure};
use crate::metrics::{Source, opened};
use crate::stored::on_disk;

impl OriginReads {
    /// Nothing where there is none that is believed: the layer is read as ever.
    pub(super) async fn read_published(&self, layer: &LayerRef) -> Option<Arc<Layer>> {
        if !self.trust.looks_for_index_at(&layer.registry) {
            return None;
        }
        self.take_published(layer).await.unwrap_or_else(|failure| {
            tracing::warn!(layer = %layer.digest, error = failure.message, "cannot use the index that `d7y image index` published for this layer; downloading the whole layer");
            None
        })
    }

    async fn take_published(&self, layer: &LayerRef) -> Result<Option<Arc<Layer>>, OpenFailure> {
        let found = self.origin.published_index(layer, MAX_INDEX_BYTES as u64).await;
        let sealed = match found.map_err(|error| failure::of_origin(&error)) {
            Ok(Some(sealed)) => sealed,
            // A seed without a login is refused the layer too, and looks again with a node's token.
            Ok(None) | Err(OpenFailure { code: FailureCode::Unauthorized, .. }) => return Ok(None),
            Err(failure) => return Err(failure),
        };
        self.metrics.received(Source::origin, sealed.len() as u64);
        let (trust, store) = (self.trust.clone(), self.store.clone());
        let (index, sealed) = on_disk(move || trust.adopt(&sealed)).await?;
        if (index.layer, index.diff_id) != (layer.task(), layer.content_digest())
            || !LayerIndex::has_spans(&sealed)
        {
            return Err(OpenFailure::new(
                FailureCode::Misnamed,
                "the index that `d7y image index` published belongs to another layer",
            ));
        }
        // Whoever has come by the index of a private layer has not got the layer by that.
        self.shows(layer, &index.samples.choose(rand::random())).await?;
        let staging = stage(&store, &layer.into()).await?;
        let ready = on_disk(move || store.commit(&staging, &index, &sealed)).await?;
        self.metrics.opened(opened::PUBLISHED);
        Ok(Some(ready))
    }
}
