//! Reads byte ranges of blobs into memory, without verifying them. The registry must support Range requests.

use d7y_types::{ByteRange, LayerRef};
use http::StatusCode;

use crate::error::{OriginError, ProtocolFault};
use crate::net::{Reply, RetryPolicy, Want, content_range};
use crate::origin::Origin;
use crate::registry::{Capability, Object, ObjectAsk, Target};

/// A range of a blob.
#[derive(Debug)]
pub struct BlobPart {
    pub bytes: Vec<u8>,
    /// It came from object storage or a CDN, which takes many requests at once.
    pub is_from_storage: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PartUse {
    Data,
    /// The registry itself must answer, because the range shows that its repository has the blob.
    Sample,
    /// It must also state the blob's length.
    SizedSample,
}

impl Origin {
    /// Reads a range through the registry.
    ///
    /// # Errors
    /// As [`Self::open_blob`].
    pub async fn read_part(&self, layer: &LayerRef, part: ByteRange) -> Result<Vec<u8>, OriginError> {
        Ok(self.read_for(PartUse::Sample, layer, part).await?.bytes)
    }

    /// The same, where the registry says that the blob is as long as `layer` has it. This proves access to a private blob, so
    /// the peer logs in first where it knows the host's challenge.
    ///
    /// # Errors
    /// As [`Self::open_blob`].
    pub async fn read_sized_part(&self, layer: &LayerRef, part: ByteRange) -> Result<Vec<u8>, OriginError> {
        Ok(self.read_for(PartUse::SizedSample, layer, part).await?.bytes)
    }

    /// Reads a range from the storage to which the registry has redirected an earlier one, if it has.
    ///
    /// # Errors
    /// As [`Self::open_blob`].
    pub async fn read_data(&self, layer: &LayerRef, part: ByteRange) -> Result<BlobPart, OriginError> {
        self.read_for(PartUse::Data, layer, part).await
    }

    async fn read_for(
        &self,
        purpose: PartUse,
        layer: &LayerRef,
        part: ByteRange,
    ) -> Result<BlobPart, OriginError> {
        let route = self.route(&layer.registry, &layer.repository, Capability::Pull).await?;
        let read = async |target: Target<'_>, retry_policy: &mut _| {
            let blob = ObjectAsk { object: Object::Blob(layer.digest), want: Want::Part(part) };
            let asked = &target.endpoint.url(target.repository, blob.object);
            let reply = self.request_part(purpose, target, blob, retry_policy).await?;
            let given = content_range(&reply.headers)
                .filter(|range| purpose != PartUse::SizedSample || range.total == Some(layer.size))
                .map(|range| (range.first, range.last));
            let is_part = given == Some((part.offset, part.end().saturating_sub(1)))
                || (reply.status == StatusCode::OK && part == ByteRange::new(0, layer.size));
            if !is_part {
                return Err(OriginError::Protocol { host: reply.host, fault: ProtocolFault::IgnoresRange });
            }
            let is_from_storage = self.fetcher.transport.is_storage(asked, &reply.url);
            if is_from_storage && reply.url != *asked {
                self.fetcher.locations.note_redirect(asked.clone(), &reply.url);
            }
            let bytes = reply.body.read_document(part.length as usize, retry_policy).await?;
            Ok(BlobPart { bytes, is_from_storage })
        };
        route.run(&layer.repository, read).await
    }

    async fn request_part(
        &self,
        purpose: PartUse,
        target: Target<'_>,
        blob: ObjectAsk<'_>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Reply, OriginError> {
        let (fetcher, asked) = (&self.fetcher, target.endpoint.url(target.repository, blob.object));
        if let Some(url) = fetcher.locations.get(&asked).filter(|_| purpose == PartUse::Data) {
            match fetcher.get_at(&url, target, blob, retry_policy).await {
                Ok(reply) => {
                    fetcher.locations.note_success(asked, url);
                    return Ok(reply);
                }
                Err(OriginError::Refused { status, .. }) if status.is_client_error() => {
                    fetcher.locations.note_failure(asked, &url, status != StatusCode::REQUEST_TIMEOUT)
                }
                Err(error) if error.is_transient() => {
                    fetcher.locations.note_failure(asked, &url, false);
                    return Err(error);
                }
                Err(_) => fetcher.locations.note_failure(asked, &url, true),
            }
        }
        if purpose == PartUse::SizedSample {
            fetcher.tokens.log_in_early(target, retry_policy).await;
        }
        fetcher.get(target, blob, retry_policy).await
    }
}
