//! Artifacts: manifests whose layers are files (OCI image specification 1.1, "Guidelines for Artifact Usage").

use std::collections::HashMap;
use std::fs::File;

use d7y_types::{Format, LayerRef, Sha256Digest};
use serde_json::{Value, json};

use super::documents::{Descriptor, Manifest, Platform};
use super::name::ImageName;
use super::published::{MANIFEST, Pushed};
use super::resolve::{Image, ImageError, PlatformManifest, blob};
use crate::error::OriginError;
use crate::net::Payload;
use crate::origin::Origin;
use crate::origin::push::Publisher;
use crate::registry::Object;

/// The annotations that name a layer's file: ModelPack's, its forerunner's, and that of the OCI image specification.
const NAMES: [&str; 3] = ["org.cncf.model.filepath", "org.cnai.model.filepath", TITLE];
pub const TITLE: &str = "org.opencontainers.image.title";

#[derive(Debug, Clone)]
pub struct ArtifactLayer {
    pub blob: LayerRef,
    pub media_type: String,
    pub annotations: HashMap<String, String>,
}

impl ArtifactLayer {
    /// As its maker has written it: it may lead anywhere.
    pub fn path(&self) -> Option<&String> {
        NAMES.iter().find_map(|key| self.annotations.get(*key))
    }
}

impl Origin {
    /// As [`Self::image`]; or the layers of an artifact that have file names.
    ///
    /// # Errors
    /// As [`Self::image`].
    pub async fn image_or_files(&self, name: &ImageName, platform: &Platform) -> Result<Image, ImageError> {
        let no_image = match self.image(name, platform).await {
            Err(error @ (ImageError::Malformed { document: "config", .. } | ImageError::Layer { .. })) => {
                error
            }
            other => return other,
        };
        let PlatformManifest { root, digest, manifest, .. } = self.find(name, platform).await?;
        let mut layers = artifact_layers(name, manifest);
        layers.retain(|layer| layer.path().is_some());
        if layers.is_empty() {
            return Err(no_image);
        }
        let files = layers.into_iter().map(|layer| LayerRef { format: Format::File, ..layer.blob });
        Ok(Image {
            root,
            manifest: digest,
            built_for: None,
            layers: files.filter(|file| file.size > 0).collect(),
            other_blobs: 0,
            annotations: HashMap::new(),
            documents: Vec::new(),
        })
    }

    /// The digest of the manifest that a name means now, and its layers: 500 at most.
    ///
    /// # Errors
    /// As [`Self::image`].
    pub async fn artifact(
        &self,
        name: &ImageName,
        platform: &Platform,
    ) -> Result<(Sha256Digest, Vec<ArtifactLayer>), ImageError> {
        let found = self.find(name, platform).await?;
        Ok((found.digest, artifact_layers(name, found.manifest)))
    }
}

fn artifact_layers(name: &ImageName, manifest: Manifest) -> Vec<ArtifactLayer> {
    let layer = |of: Descriptor| ArtifactLayer {
        blob: blob(name, &of),
        media_type: of.media_type,
        annotations: of.annotations.unwrap_or_default(),
    };
    manifest.layers.into_iter().map(layer).collect()
}

impl Publisher<'_> {
    /// Pushes a blob unless the repository has it, and says whether it had.
    ///
    /// # Errors
    /// As [`Self::push_blob`].
    pub async fn push_missing(
        &self,
        name: &ImageName,
        content: Vec<u8>,
    ) -> Result<(Pushed, bool), OriginError> {
        let pushed = Pushed::of(&content);
        Ok((pushed, self.push_unless_there(name, pushed, Payload::Held(content.into())).await?))
    }

    /// The same for a blob in a file, whose digest and length the caller knows.
    ///
    /// # Errors
    /// As [`Self::push_blob`].
    pub async fn push_missing_file(
        &self,
        name: &ImageName,
        file: File,
        blob: Pushed,
    ) -> Result<bool, OriginError> {
        self.push_unless_there(name, blob, Payload::File(file.into(), blob.bytes)).await
    }

    async fn push_unless_there(
        &self,
        name: &ImageName,
        blob: Pushed,
        content: Payload,
    ) -> Result<bool, OriginError> {
        let place = place(name, blob);
        let was_there = self.origin.probe(&place).await.is_ok();
        if !was_there {
            self.push(&place, Object::Blob(blob.digest), content).await?;
        }
        Ok(was_there)
    }

    /// Pushes a config of the media type `kind`, and gives the name to a manifest of it and these layers. Returns the manifest's digest.
    ///
    /// # Errors
    /// As [`Self::push_blob`].
    pub async fn push_manifest(
        &self,
        name: &ImageName,
        kind: &str,
        config: Vec<u8>,
        layers: Vec<Value>,
    ) -> Result<Sha256Digest, OriginError> {
        let (config, _) = self.push_missing(name, config).await?;
        let config = json!({ "mediaType": kind, "digest": config.digest, "size": config.bytes });
        let manifest =
            json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers })
                .to_string();
        let place = place(name, Pushed::of(manifest.as_bytes()));
        self.push(&place, Object::Manifest(&name.version.to_string()), Payload::Held(manifest.into()))
            .await
            .map(|()| place.digest)
    }
}

fn place(name: &ImageName, Pushed { digest, bytes: size }: Pushed) -> LayerRef {
    blob(name, &Descriptor { media_type: String::new(), digest, size, annotations: None })
}
