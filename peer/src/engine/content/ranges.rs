//! Ranges of the blobs of a seekable layer, from its registry.

use std::sync::Arc;

use d7y_origin::{Origin, OriginError};
use d7y_types::{ByteRange, Content, FailureCode, LayerRef, Sha256Digest};

use crate::engine::failure::{self, OpenFailure};
use crate::engine::metrics::{Metrics, Source};
use crate::engine::names::Names;
use crate::engine::rates::Rates;
use crate::engine::shown;

#[derive(Clone)]
pub struct Ranges {
    pub origin: Arc<Origin>,
    pub names: Arc<Names>,
    pub metrics: Arc<Metrics>,
    pub rates: Arc<Rates>,
}

impl Ranges {
    /// Unverified; counted, and paid for.
    pub async fn read(
        &self,
        layer: &LayerRef,
        blob: Sha256Digest,
        range: ByteRange,
    ) -> Result<Vec<u8>, OriginError> {
        let bytes = self.origin.read_part(&LayerRef { digest: blob, ..layer.clone() }, range).await?;
        self.metrics.received(Source::origin, bytes.len() as u64);
        self.metrics.tally.received(layer.task(), Source::origin, bytes.len() as u64);
        self.rates.back_to_source.pay(bytes.len()).await;
        Ok(bytes)
    }

    /// The same from the first repository of its registry that gives it, of those that the task was asked for in.
    pub async fn read_anywhere(
        &self,
        task: &Content,
        blob: Sha256Digest,
        range: ByteRange,
    ) -> Result<Vec<u8>, OpenFailure> {
        let mut refused = None;
        for name in self.names.of(task).into_iter().filter(|name| shown::is_same(&name.content, task)) {
            let Content::Layer(layer) = &name.content else { continue };
            match self.read(layer, blob, range).await {
                Ok(bytes) => {
                    // The next read begins with this one.
                    self.names.note(&name.content, None);
                    return Ok(bytes);
                }
                Err(error) => refused = refused.or(Some(failure::of_origin(&error))),
            }
        }
        Err(refused.unwrap_or_else(|| OpenFailure::new(FailureCode::NotFound, "the layer has no name")))
    }
}
