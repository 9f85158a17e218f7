//! From the SOCI index that an image names to the table of one of its layers (`docs/reference/formats/soci.md`).

use d7y_types::{ByteRange, LayerRef, Sha256Digest};

use super::documents::{Descriptor, Document};
use super::name::{ImageName, Version};
use super::resolve::{Image, ImageError};
use crate::error::{OriginError, ProtocolFault};
use crate::origin::Origin;

/// Lists of spans to prefetch name their layer too, and have another.
const ZTOC: &str = "application/octet-stream";
const OF_LAYER: &str = "com.amazon.soci.image-layer-digest";
/// With a window of 32 KiB for each 4 MiB: a tar of 16 GiB.
const MAX_ZTOC_BYTES: u64 = 128 << 20;

impl Image {
    /// The same, with its layers as a node has them that reads SOCI indexes.
    #[must_use]
    pub fn with_soci(mut self) -> Self {
        for layer in &mut self.layers {
            layer.format =
                layer.format.in_image(layer.compression, layer.size, |name| self.annotations.get(name));
        }
        self
    }
}

impl Origin {
    /// The ztoc of a layer, proven by the digest of the index; else the reason why there is none, as a clause about the layer.
    ///
    /// # Errors
    /// Those of the registry that say nothing about the index, such as a refused login.
    pub async fn ztoc(
        &self,
        layer: &LayerRef,
        index: Sha256Digest,
    ) -> Result<Result<Vec<u8>, &'static str>, OriginError> {
        match self.find_ztoc(layer, index).await {
            Err(ImageError::Origin(OriginError::Protocol { fault: ProtocolFault::IgnoresRange, .. })) => {
                Ok(Err("its registry does not support Range requests"))
            }
            Ok(ztoc) => {
                Ok(ztoc.ok_or("its SOCI index has no table for it, or the table is larger than 128 MiB"))
            }
            Err(ImageError::Origin(OriginError::NotFound { .. } | OriginError::NoImage { .. })) => {
                Ok(Err("its repository does not have its SOCI index; copy the image with all its manifests"))
            }
            Err(ImageError::Origin(error)) if !matches!(error, OriginError::TooLong { .. }) => Err(error),
            Err(_) => Ok(Err("its SOCI index is malformed or does not match its digest")),
        }
    }

    async fn find_ztoc(&self, layer: &LayerRef, index: Sha256Digest) -> Result<Option<Vec<u8>>, ImageError> {
        let LayerRef { registry, repository, digest, .. } = layer.clone();
        let name = ImageName { registry, repository, version: Version::Digest(index) };
        let (_, Document::Manifest(index), _) = self.document(&name, &name.version).await? else {
            return Ok(None);
        };
        let is_its = |blob: &&Descriptor| {
            let of = blob.annotations.as_ref().and_then(|all| all.get(OF_LAYER)?.parse().ok());
            of == Some(digest) && blob.media_type == ZTOC && blob.size <= MAX_ZTOC_BYTES
        };
        let Some(ztoc) = index.layers.iter().find(is_its) else { return Ok(None) };
        // Nothing else shows that the layer is there, and can be read in parts, before a container depends on it.
        self.read_part(layer, ByteRange::new(layer.size.saturating_sub(1), 1)).await?;
        self.verified(&name, ztoc, "ztoc").await.map(Some)
    }
}
