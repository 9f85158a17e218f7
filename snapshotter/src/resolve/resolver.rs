use std::collections::{HashMap, HashSet};
use std::num::NonZeroUsize;
use std::sync::Arc;

use d7y_types::{Format, LayerRef, MediaTypeError, Sha256Digest, registry_host};
use lru::LruCache;
use parking_lot::Mutex;

use crate::config::SociIndexes;
use crate::resolve::chain::chain_ids;
use crate::resolve::content::{BlobInfo, Content, ContentError};
use crate::resolve::documents::{Document, LayerBlob, MAX_LAYERS, Manifest, diff_ids};
use crate::resolve::labels::{Hints, split_reference};

/// Larger blobs are neither manifests nor configs (the limit of registries and of containerd), in bytes.
pub const MAX_DOCUMENT_BYTES: u64 = 4 << 20;
/// Documents remembered; a manifest and a config per image.
const REMEMBERED: NonZeroUsize = NonZeroUsize::new(8192).expect("not zero");
/// Blobs that one search looks at, the most recent first.
const MAX_SEARCHED: usize = 4096;
/// containerd labels manifests with the blobs that they keep alive.
pub const CONFIG_LABEL: &str = "containerd.io/gc.ref.content.config";
/// Which registry and repositories a blob came from: `containerd.io/distribution.source.<registry>=<repository>,..`.
pub const SOURCE_LABEL: &str = "containerd.io/distribution.source.";
/// The beginning of the labels in which an index names its manifests.
pub const MANIFEST_LABEL: &str = "containerd.io/gc.ref.content.m.";
/// The beginning of the label that a config has once its image is unpacked, with the name of the snapshotter.
pub const UNPACKED_LABEL: &str = "containerd.io/gc.ref.snapshot.";
/// This snapshotter's name in containerd's configuration.
pub const SNAPSHOTTER: &str = "d7y";
/// Sources that are tried: each costs a pull a refusal.
const MAX_SOURCES: usize = 4;

/// An image all of whose layers are known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    pub manifest: Sha256Digest,
    /// For people and for the registry: `registry/repository:tag`, or with the digest where no tag is known.
    pub reference: String,
    /// Bottom first, at the first of the sources; none for one of an unknown media type.
    pub layers: Vec<Option<LayerRef>>,
    /// The reason for the lowest of those that are none.
    pub unreadable: Option<MediaTypeError>,
    /// Where the layers are to be had: where the user asked for the image first. Never empty.
    pub sources: Vec<Source>,
    /// containerd has noted a registry at the manifest. Otherwise the source comes from the image's name alone.
    pub is_pulled: bool,
    /// One for each layer.
    pub chain_ids: Vec<Sha256Digest>,
    /// The config names a 32-bit architecture.
    pub is_32_bit: bool,
}

impl Image {
    /// Which layer has this chain id; 0 is the bottom.
    pub fn position(&self, chain_id: Sha256Digest) -> Option<usize> {
        self.chain_ids.iter().position(|known| *known == chain_id)
    }
}

/// The images of a namespace that claim one chain id.
#[derive(Debug, Default)]
pub struct ChainOwners {
    /// The most recent first.
    pub images: Vec<Image>,
    /// There is no other: none that was built here, that is not understood, or that was not looked at.
    pub are_all: bool,
}

/// A registry, and a repository there that has the image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    pub registry: String,
    pub repository: String,
}

impl Source {
    fn new((registry, repository): (&str, &str)) -> Self {
        Self { registry: registry.to_owned(), repository: repository.to_owned() }
    }

    /// With or without a port.
    fn is(&self, other: &Self) -> bool {
        self.repository == other.repository && registry_host(&self.registry) == registry_host(&other.registry)
    }

    /// The same layer, to be had here.
    pub fn of(&self, layer: &LayerRef) -> LayerRef {
        let Self { registry, repository } = self.clone();
        LayerRef { registry, repository, ..layer.clone() }
    }
}

/// Why the image of a layer is not known. The layer is then an ordinary one.
#[derive(Debug, thiserror::Error)]
pub enum Unresolved {
    #[error("no image in containerd's content store has this chain id")]
    NoImage,
    #[error(
        "neither the snapshot's labels nor containerd's content store name the image's registry and repository"
    )]
    NoSource,
    #[error(
        "image {manifest} has {layers} layers, but overlayfs supports at most {MAX_LAYERS}; rebuild it with fewer"
    )]
    TooManyLayers { manifest: Sha256Digest, layers: usize },
    #[error(transparent)]
    Content(#[from] ContentError),
}

/// Finds images in a content store; remembers what its blobs are.
pub struct Resolver {
    content: Arc<dyn Content>,
    documents: Mutex<LruCache<Sha256Digest, Arc<Document>>>,
    soci: SociIndexes,
}

impl Resolver {
    pub fn new(content: Arc<dyn Content>) -> Self {
        Self { content, documents: Mutex::new(LruCache::new(REMEMBERED)), soci: SociIndexes::default() }
    }

    #[must_use]
    pub fn with_soci(self, soci: SociIndexes) -> Self {
        Self { soci, ..self }
    }

    /// The image that has the chain id. `likely` is the image of the layer below: several images share a layer, and
    /// layers of one image are asked for one after another.
    pub async fn resolve(
        &self,
        namespace: &str,
        hints: &Hints,
        likely: Option<Sha256Digest>,
    ) -> Result<Image, Unresolved> {
        let known = [hints.manifest, likely];
        for digest in known.into_iter().flatten() {
            if let Some(blob) = self.content.info(namespace, digest).await?
                && let Some(image) = self.image(namespace, &blob, hints).await?
            {
                return Ok(image);
            }
        }
        for label in [Some(CONFIG_LABEL), None] {
            if let Some(image) = self.search(namespace, label, hints).await? {
                return Ok(image);
            }
        }
        Err(Unresolved::NoImage)
    }

    async fn search(
        &self,
        namespace: &str,
        label: Option<&str>,
        hints: &Hints,
    ) -> Result<Option<Image>, Unresolved> {
        let mut blobs = self.content.list(namespace, label, MAX_DOCUMENT_BYTES).await?;
        blobs.sort_by_key(|blob| std::cmp::Reverse(blob.updated));
        blobs.truncate(MAX_SEARCHED);
        let mut unusable = None;
        for blob in &blobs {
            match self.image(namespace, blob, hints).await {
                Ok(None) => {}
                Ok(found) => return Ok(found),
                Err(error @ Unresolved::Content(_)) => return Err(error),
                Err(error) => unusable = Some(error),
            }
        }
        unusable.map_or(Ok(None), Err)
    }

    /// True for an image that was not pulled, if the content store has each layer in a format that containerd can unpack.
    pub async fn is_local(&self, namespace: &str, image: &Image) -> Result<bool, ContentError> {
        if image.is_pulled {
            return Ok(false);
        }
        // Other images are least likely to share the top layer.
        for layer in image.layers.iter().rev() {
            let Some(layer) = layer.as_ref().filter(|layer| layer.format.unpacks()) else { return Ok(false) };
            if !self.content.has_blob(namespace, layer.digest).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The claimants of each chain id.
    pub async fn owners(
        &self,
        namespace: &str,
        wanted: &[Sha256Digest],
    ) -> Result<Vec<ChainOwners>, Unresolved> {
        let mut blobs = self.content.list(namespace, Some(CONFIG_LABEL), u64::MAX).await?;
        blobs.sort_by_key(|blob| std::cmp::Reverse(blob.updated));
        let are_all = blobs.len() <= MAX_SEARCHED;
        let mut found: Vec<_> = wanted.iter().map(|_| ChainOwners { images: Vec::new(), are_all }).collect();
        for blob in blobs.iter().take(MAX_SEARCHED) {
            let Some(owned) = self.owned_by(namespace, blob).await? else {
                found.iter_mut().for_each(|found| found.are_all = false);
                continue;
            };
            for (chain_id, found) in
                wanted.iter().copied().zip(&mut found).filter(|(id, _)| owned.contains(id))
            {
                let hints = Hints { chain_id, manifest: None, layer: None, reference: None };
                match self.image(namespace, blob, &hints).await {
                    Ok(Some(image)) => found.images.push(image),
                    Err(error @ Unresolved::Content(_)) => return Err(error),
                    Ok(None) | Err(_) => found.are_all = false,
                }
            }
        }
        Ok(found)
    }

    /// The one `of` these images that a manifest or an index leads to, unless another snapshotter has unpacked it.
    pub async fn lazy_image_at<'a>(&self, namespace: &str, at: &str, of: &'a [Image]) -> Option<&'a Image> {
        let root = self.content.info(namespace, at.parse().ok()?).await.ok()??;
        let is_below = |digest: Sha256Digest| root.labels.values().any(|it| *it == digest.to_string());
        let image = of.iter().find(|image| image.manifest == root.digest || is_below(image.manifest))?;
        let manifest = self.content.info(namespace, image.manifest).await.ok()??;
        let config = self.content.info(namespace, manifest.labels.get(CONFIG_LABEL)?.parse().ok()?).await;
        let labels = config.ok()??.labels;
        labels.keys().filter_map(|key| key.strip_prefix(UNPACKED_LABEL)).eq([SNAPSHOTTER]).then_some(image)
    }

    /// The images below a manifest or an index that are unpacked and lack blobs, with those layers only. Of other platforms containerd may have
    /// manifest and config, too. `lazy` has the lazy layers by digest, which give a source to an image that was built on this node.
    pub async fn lacking(
        &self,
        namespace: &str,
        name: &str,
        target: Sha256Digest,
        lazy: &HashMap<Sha256Digest, LayerRef>,
    ) -> Result<Vec<Image>, Unresolved> {
        let (mut open, mut images) = (vec![target], Vec::new());
        let mut seen = HashSet::from([target]);
        for _ in 0..MAX_SEARCHED {
            let Some(digest) = open.pop() else { break };
            let Some(blob) = self.content.info(namespace, digest).await? else { continue };
            let below = blob.labels.iter().filter(|(key, _)| key.starts_with(MANIFEST_LABEL));
            open.extend(below.filter_map(|(_, manifest)| {
                manifest.parse::<Sha256Digest>().ok().filter(|manifest| seen.insert(*manifest))
            }));
            images.extend(self.lacking_in(namespace, name, &blob, lazy).await?);
        }
        Ok(images)
    }

    async fn lacking_in(
        &self,
        namespace: &str,
        name: &str,
        blob: &BlobInfo,
        lazy: &HashMap<Sha256Digest, LayerRef>,
    ) -> Result<Option<Image>, Unresolved> {
        let document = self.document(namespace, blob.digest).await?;
        let Some(Document::Manifest(manifest)) = document.as_deref() else { return Ok(None) };
        let config = self.content.info(namespace, manifest.config).await?;
        if !config.is_some_and(|config| config.labels.keys().any(|key| key.starts_with(UNPACKED_LABEL))) {
            return Ok(None);
        }
        let mut lacking = HashSet::new();
        for layer in &manifest.layers {
            if !self.content.has_blob(namespace, layer.digest).await? {
                lacking.insert(layer.digest);
            }
        }
        if lacking.is_empty() {
            return Ok(None);
        }
        // Docker's own manifests have no `CONFIG_LABEL`.
        let config = self.document(namespace, manifest.config).await?;
        let Some(Document::Config(config)) = config.as_deref() else { return Err(Unresolved::NoImage) };
        let chain_id = chain_ids(&config.diff_ids).pop().ok_or(Unresolved::NoImage)?;
        // The name of an image that was built here is not where its base came from.
        let base = manifest.layers.iter().rev().find_map(|layer| lazy.get(&layer.digest));
        let reference = match base.filter(|_| noted_sources(blob).is_empty()) {
            Some(base) => format!("{}/{}", base.registry, base.repository),
            None => name.to_owned(),
        };
        let hints = Hints { chain_id, manifest: None, layer: None, reference: Some(reference) };
        let mut image = self.image(namespace, blob, &hints).await?.ok_or(Unresolved::NoImage)?;
        for layer in &mut image.layers {
            // A layer that the image has twice is lacking once.
            layer.take_if(|layer| !lacking.remove(&layer.digest));
        }
        Ok(Some(image))
    }

    /// The chain ids of a manifest's config; nothing where that is here and is not understood.
    async fn owned_by(
        &self,
        namespace: &str,
        manifest: &BlobInfo,
    ) -> Result<Option<Vec<Sha256Digest>>, Unresolved> {
        let Some(Ok(config)) = manifest.labels.get(CONFIG_LABEL).map(|config| config.parse()) else {
            return Ok(None);
        };
        Ok(match self.document(namespace, config).await?.as_deref() {
            Some(Document::Config(config)) => Some(chain_ids(&config.diff_ids)),
            Some(_) => None,
            None => self.content.info(namespace, config).await?.is_none().then(Vec::new),
        })
    }

    /// The image of a manifest, if the blob is one and fits the hints.
    async fn image(
        &self,
        namespace: &str,
        blob: &BlobInfo,
        hints: &Hints,
    ) -> Result<Option<Image>, Unresolved> {
        let Some(document) = self.document(namespace, blob.digest).await? else { return Ok(None) };
        let manifest = match &*document {
            Document::Manifest(manifest) => manifest,
            Document::TooManyLayers { config, layers } => {
                let config = self.content.read(namespace, *config, MAX_DOCUMENT_BYTES).await?;
                let diff_ids = config.and_then(|config| diff_ids(&config)).unwrap_or_default();
                return match chain_ids(&diff_ids).contains(&hints.chain_id) {
                    true => Err(Unresolved::TooManyLayers { manifest: blob.digest, layers: *layers }),
                    false => Ok(None),
                };
            }
            Document::Config(_) | Document::Other => return Ok(None),
        };
        let Some(config) = self.document(namespace, manifest.config).await? else { return Ok(None) };
        let Document::Config(config) = &*config else { return Ok(None) };
        if config.diff_ids.len() != manifest.layers.len() {
            return Ok(None);
        }
        let chain_ids = chain_ids(&config.diff_ids);
        let Some(position) = chain_ids.iter().position(|id| *id == hints.chain_id) else { return Ok(None) };
        if hints.layer.is_some_and(|layer| layer != manifest.layers[position].digest) {
            return Ok(None);
        }
        let noted = noted_sources(blob);
        let reference = hints.reference.as_deref().filter(|reference| is_believed(reference, &noted));
        let (is_pulled, sources) = (!noted.is_empty(), sources(reference, noted));
        let source = sources.first().ok_or(Unresolved::NoSource)?;
        let layers = layers(manifest, &config.diff_ids, source, self.soci);
        let Source { registry, repository } = source;
        let reference =
            reference.map_or_else(|| format!("{registry}/{repository}@{}", blob.digest), str::to_owned);
        let unreadable = manifest.layers.iter().find_map(|layer| layer.format.clone().err());
        Ok(Some(Image {
            manifest: blob.digest,
            reference,
            layers,
            unreadable,
            sources,
            is_pulled,
            chain_ids,
            is_32_bit: config.is_32_bit,
        }))
    }

    async fn document(
        &self,
        namespace: &str,
        digest: Sha256Digest,
    ) -> Result<Option<Arc<Document>>, Unresolved> {
        if let Some(known) = self.documents.lock().get(&digest) {
            return Ok(Some(Arc::clone(known)));
        }
        let Some(blob) = self.content.read(namespace, digest, MAX_DOCUMENT_BYTES).await? else {
            return Ok(None);
        };
        if Sha256Digest::of(&blob) != digest {
            return Err(ContentError::Corrupt(digest).into());
        }
        let document = Arc::new(Document::parse(&blob));
        self.documents.lock().put(digest, Arc::clone(&document));
        Ok(Some(document))
    }
}

fn layers(
    manifest: &Manifest,
    diff_ids: &[Sha256Digest],
    Source { registry, repository }: &Source,
    soci: SociIndexes,
) -> Vec<Option<LayerRef>> {
    let layer = |(blob, diff_id): (&LayerBlob, &Sha256Digest)| {
        let (format, compression) = *blob.format.as_ref().ok()?;
        let format = match (format, soci) {
            (Format::Soci { .. }, SociIndexes::Ignore) => Format::Tar,
            _ => format,
        };
        Some(LayerRef {
            registry: registry.clone(),
            repository: repository.clone(),
            digest: blob.digest,
            diff_id: *diff_id,
            size: blob.size,
            compression,
            format,
        })
    };
    manifest.layers.iter().zip(diff_ids).map(layer).collect()
}

/// Where containerd has had the manifest from.
fn noted_sources(blob: &BlobInfo) -> Vec<Source> {
    let noted = blob.labels.iter().filter_map(|(key, value)| Some((key.strip_prefix(SOURCE_LABEL)?, value)));
    let noted = noted.flat_map(|(registry, repositories)| {
        repositories.split(',').map(move |repository| (registry, repository))
    });
    let noted = noted.filter(|(registry, repository)| !registry.is_empty() && !repository.is_empty());
    let mut noted: Vec<Source> = noted.map(Source::new).collect();
    // Labels have no order; their repositories have.
    noted.sort_by(|one, other| one.registry.cmp(&other.registry));
    noted
}

/// containerd passes an image's own annotations on as labels. So the reference may be the image's word, and name somebody else's
/// repository, which this node has a login for.
fn is_believed(reference: &str, noted: &[Source]) -> bool {
    let named = split_reference(reference).map(Source::new);
    noted.is_empty() || named.is_some_and(|named| noted.iter().any(|source| source.is(&named)))
}

/// The reference's, where there is one, then what containerd noted at the manifest.
fn sources(reference: Option<&str>, noted: Vec<Source>) -> Vec<Source> {
    let mut sources = Vec::from_iter(reference.and_then(split_reference).map(Source::new));
    for other in noted {
        if !sources.iter().any(|known| known.is(&other)) {
            sources.push(other);
        }
    }
    sources.truncate(MAX_SOURCES);
    sources
}

#[cfg(test)]
#[path = "resolver_tests.rs"]
mod tests;
