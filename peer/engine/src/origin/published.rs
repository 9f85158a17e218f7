//! The index of a plain layer that `d7y image index` has put beside it in its registry.

use std::sync::Arc;

use d7y_image::{LayerIndex, MAX_INDEX_BYTES};
use d7y_store::StoredTask;
use d7y_types::{FailureCode, LayerRef};

use crate::failure::{self, OpenFailure};
use crate::metrics::{Source, opened};
use crate::origin::{OriginReads, stage};
use crate::stored::on_disk;

impl OriginReads {
    /// Returns `None` if there is no trusted index, so that the layer is read in full.
    pub(super) async fn read_published(
        &self,
        layer: &LayerRef,
    ) -> Result<Option<Arc<StoredTask>>, OpenFailure> {
        if !self.trust.looks_for_index_at(&layer.registry) {
            return Ok(None);
        }
        let look = async || {
            let found = self.origin.published_index(layer, MAX_INDEX_BYTES as u64).await;
            found.map_err(|error| failure::of_origin(&error))
        };
        let mut found = look().await;
        // A node's token may arrive at any moment, for another layer. The download would then succeed, without this layer's index.
        if is_refused(&found) && !self.suppliers.can_supply(layer) {
            let probed = self.origin.probe(layer).await.map_err(|error| failure::of_origin(&error));
            if is_refused(&probed) {
                return probed.map(|()| None);
            }
            found = look().await;
        }
        let taken = match found {
            Ok(Some(signed)) => self.take_published(layer, signed).await.map(Some),
            Ok(None) | Err(OpenFailure { code: FailureCode::Unauthorized, .. }) => Ok(None),
            Err(failure) => Err(failure),
        };
        Ok(taken.unwrap_or_else(|failure| {
            tracing::warn!(layer = %layer.digest, error = failure.message, "cannot use the index that `d7y image index` published for this layer; downloading the whole layer");
            None
        }))
    }

    async fn take_published(
        &self,
        layer: &LayerRef,
        signed: Vec<u8>,
    ) -> Result<Arc<StoredTask>, OpenFailure> {
        self.metrics.received(Source::origin, signed.len() as u64);
        let (trust, store) = (self.trust.clone(), self.store.clone());
        let (index, signed) = on_disk(move || trust.adopt(&signed)).await?;
        if (index.layer, index.diff_id) != (layer.task(), layer.content_digest())
            || !LayerIndex::has_spans(&signed)
        {
            return Err(OpenFailure::new(
                FailureCode::Misnamed,
                "the index that `d7y image index` published belongs to another layer",
            ));
        }
        // Whoever has come by the index of a private layer has not got the layer by that.
        self.shows(layer, &index.samples.choose(rand::random())).await?;
        let staging = stage(&store, &layer.into()).await?;
        let ready = on_disk(move || store.commit(&staging, &index, &signed)).await?;
        self.metrics.opened(opened::PUBLISHED);
        Ok(ready)
    }
}

fn is_refused<T>(outcome: &Result<T, OpenFailure>) -> bool {
    outcome.as_ref().is_err_and(|failure| failure.code == FailureCode::Unauthorized)
}
