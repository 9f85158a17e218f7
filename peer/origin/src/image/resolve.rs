use std::collections::{HashMap, HashSet};

use d7y_types::{Compression, Format, LayerRef, MediaTypeError, Sha256Digest};

use super::documents::{self, Descriptor, Document, Manifest, Platform};
use super::name::{ImageName, Version};
use crate::error::{FEW, OriginError};
use crate::origin::Origin;
use crate::registry::fetch::MAX_DOCUMENT_BYTES;

/// Indexes below indexes. Build tools make one level; a list of releases may be one more.
const MAX_DEPTH: u32 = 4;
/// Documents that one image is worth.
const MAX_DOCUMENTS: usize = 32;

/// An index or manifest that may be, or lead to, the one for the platform.
struct Candidate {
    version: Version,
    depth: u32,
    /// Else its config tells. A name that leads to a manifest at once means that manifest.
    platform_is_known: bool,
}

/// The manifest that a name has for one platform.
pub(super) struct PlatformManifest {
    pub root: Sha256Digest,
    pub digest: Sha256Digest,
    pub manifest: Manifest,
    /// Present if it had to be read for its platform.
    config: Option<Vec<u8>>,
    /// The indexes that lead to it, and then itself.
    bodies: Vec<Vec<u8>>,
}

/// The image that a name referred to when it was resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// The digest that the name itself resolved to: of an index, or else of the manifest.
    pub root: Sha256Digest,
    /// Of the one platform's manifest.
    pub manifest: Sha256Digest,
    /// As its config says. An image without an index is returned whatever platform was wanted, as containerd pulls it.
    pub built_for: Option<Platform>,
    /// Bottom layer first; without those below a Nydus bootstrap, which stands for them.
    pub layers: Vec<LayerRef>,
    /// Blobs that the manifest lists among the layers, and that are none.
    pub other_blobs: usize,
    /// Of the manifest.
    pub annotations: HashMap<String, String>,
    /// The indexes, the manifest and the config, as the registry has sent them. Empty for an artifact.
    pub documents: Vec<Vec<u8>>,
}

/// The reason that an image's layers cannot be listed. Fit to be shown to whoever named the image.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ImageError {
    #[error(transparent)]
    Origin(#[from] OriginError),
    #[error("{image} has no manifest for {platform}; it has {known}")]
    Platform { image: String, platform: Platform, known: String },
    #[error("the {document} of {image} is malformed; push the image again")]
    Malformed { image: String, document: &'static str },
    #[error("the {document} of {image} is larger than 4 MiB, which is the limit")]
    TooLarge { image: String, document: &'static str },
    #[error("the {document} of {image} does not match its digest; the registry's storage is damaged")]
    Digest { image: String, document: &'static str },
    #[error("{image} cannot be fetched")]
    Layer { image: String, source: MediaTypeError },
}

impl Origin {
    /// Lists the layers of an image for one platform.
    ///
    /// # Errors
    /// A refusal by the registry, or a fault of the image.
    pub async fn image(&self, name: &ImageName, platform: &Platform) -> Result<Image, ImageError> {
        let malformed = |document| ImageError::Malformed { image: name.to_string(), document };
        let PlatformManifest { root, digest, manifest, config: config_text, mut bodies } =
            self.find(name, platform).await?;
        let Manifest { config, mut layers, annotations } = manifest;
        let config = match config_text {
            Some(text) => text,
            None => self.config(name, &config).await?,
        };
        let (diff_ids, built_for) = (documents::diff_ids(&config), documents::platform_of(&config));
        let listed = layers.len();
        // Without a single layer it is an artifact.
        if layers.iter().any(|blob| Format::is_layer(&blob.media_type)) {
            layers.retain(|blob| Format::is_layer(&blob.media_type));
        }
        let other_blobs = listed - layers.len();
        let diff_ids = diff_ids.filter(|ids| ids.len() == layers.len()).ok_or_else(|| malformed("config"))?;
        let layers = layers.into_iter().zip(diff_ids).map(|(layer, diff_id)| {
            let found = Format::of(&layer.media_type, |name| layer.annotations.as_ref()?.get(name));
            let (format, compression) =
                found.map_err(|source| ImageError::Layer { image: name.to_string(), source })?;
            Ok(LayerRef { compression, format, diff_id, ..blob(name, &layer) })
        });
        let mut layers = layers.collect::<Result<Vec<_>, ImageError>>()?;
        layers.drain(..layers.iter().rposition(|layer| layer.format == Format::NydusBootstrap).unwrap_or(0));
        bodies.push(config);
        Ok(Image { root, manifest: digest, built_for, layers, other_blobs, annotations, documents: bodies })
    }

    /// The config of an image that was found under this name, whatever the name means by now.
    ///
    /// # Errors
    /// As [`Self::image`].
    pub async fn config_of(&self, name: &ImageName, image: &Image) -> Result<Vec<u8>, ImageError> {
        let name = ImageName { version: Version::Digest(image.manifest), ..name.clone() };
        let manifest = self.find(&name, &Platform::own()).await?.manifest;
        self.config(&name, &manifest.config).await
    }

    /// The manifest for the platform, through indexes of indexes, depth first and in the order in which
    /// [`documents::candidates`] has the entries.
    pub(super) async fn find(
        &self,
        name: &ImageName,
        platform: &Platform,
    ) -> Result<PlatformManifest, ImageError> {
        let mut next = vec![Candidate { version: name.version.clone(), depth: 0, platform_is_known: true }];
        let mut known = String::new();
        let (mut seen, mut root, mut bodies) = (HashSet::new(), None, Vec::new());
        for _ in 0..MAX_DOCUMENTS {
            let Some(candidate) = next.pop() else { break };
            let (digest, document, body) = self.document(name, &candidate.version).await?;
            let root = *root.get_or_insert(digest);
            if !seen.insert(digest) {
                continue;
            }
            bodies.truncate(candidate.depth as usize);
            bodies.push(body);
            match document {
                Document::Index(entries) => {
                    if known.is_empty() {
                        known = documents::platforms(&entries);
                    }
                    let candidates = documents::candidates(&entries, platform);
                    let deeper = candidates.into_iter().rev().filter(|_| candidate.depth < MAX_DEPTH);
                    next.extend(deeper.map(|entry| Candidate {
                        version: Version::Digest(entry.digest),
                        depth: candidate.depth + 1,
                        platform_is_known: entry.names_platform(),
                    }));
                }
                Document::Manifest(manifest) if candidate.platform_is_known => {
                    return Ok(PlatformManifest { root, digest, manifest, config: None, bodies });
                }
                Document::Manifest(manifest) => {
                    let config = self.config(name, &manifest.config).await?;
                    if documents::runs_on(&config, platform) {
                        return Ok(PlatformManifest { root, digest, manifest, config: Some(config), bodies });
                    }
                }
            }
        }
        Err(ImageError::Platform { image: name.to_string(), platform: platform.clone(), known })
    }

    pub(super) async fn document(
        &self,
        name: &ImageName,
        version: &Version,
    ) -> Result<(Sha256Digest, Document, Vec<u8>), ImageError> {
        let document = "manifest";
        let (registry, repository) = (name.registry.as_str(), name.repository.as_str());
        let attempt = || async {
            let read = match self.unchanged_manifest(name, version).await {
                Some(bytes) => Ok(bytes),
                None => self.manifest(registry, repository, &version.to_string()).await,
            };
            let bytes = match read {
                Err(OriginError::TooLong { .. }) => {
                    return Err(ImageError::TooLarge { image: name.to_string(), document });
                }
                other => other?,
            };
            let digest = Sha256Digest::of(&bytes);
            if matches!(version, Version::Digest(wanted) if *wanted != digest) {
                return Err(ImageError::Digest { image: name.to_string(), document });
            }
            let malformed = || ImageError::Malformed { image: name.to_string(), document };
            let parsed = Document::parse(&bytes).ok_or_else(malformed)?;
            self.remember_manifest(name, version, digest, bytes.clone());
            Ok((digest, parsed, bytes))
        };
        self.until_sound(attempt).await
    }

    /// A document that arrives cut or damaged is asked for again: the next reply, or the one after that, may be sound.
    async fn until_sound<T, F>(&self, ask: impl Fn() -> F) -> Result<T, ImageError>
    where
        F: Future<Output = Result<T, ImageError>>,
    {
        let mut attempt = 1;
        loop {
            match ask().await {
                Err(ImageError::Malformed { .. } | ImageError::Digest { .. }) if attempt < FEW => {
                    tokio::time::sleep(self.retry.initial_delay.get() * attempt).await;
                    attempt += 1;
                }
                outcome => return outcome,
            }
        }
    }

    async fn config(&self, name: &ImageName, config: &Descriptor) -> Result<Vec<u8>, ImageError> {
        let document = "config";
        if config.size > MAX_DOCUMENT_BYTES as u64 {
            return Err(ImageError::TooLarge { image: name.to_string(), document });
        }
        self.verified(name, config, document).await
    }

    /// A blob whose size the caller has bounded.
    pub(super) async fn verified(
        &self,
        name: &ImageName,
        descriptor: &Descriptor,
        document: &'static str,
    ) -> Result<Vec<u8>, ImageError> {
        let read = || async {
            let mut stream = self.open_blob(&blob(name, descriptor), 0).await?;
            let mut bytes = Vec::new();
            while let Some(part) = stream.next().await {
                bytes.extend_from_slice(&part?);
            }
            if Sha256Digest::of(&bytes) != descriptor.digest {
                return Err(ImageError::Digest { image: name.to_string(), document });
            }
            Ok(bytes)
        };
        self.until_sound(read).await
    }
}

/// A blob by its descriptor, as it lies.
pub(super) fn blob(name: &ImageName, descriptor: &Descriptor) -> LayerRef {
    LayerRef {
        registry: name.registry.clone(),
        repository: name.repository.clone(),
        digest: descriptor.digest,
        diff_id: descriptor.digest,
        size: descriptor.size,
        compression: Compression::None,
        format: Format::Tar,
    }
}

impl ImageError {
    /// True when the same request may succeed a little later without anybody changing anything.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Origin(error) if error.is_transient())
    }
}
