//! `Puller` decides for each layer of a pull whether it is lazy, or left to containerd. Nothing is downloaded here.
//!
//! [`crate::resolve`] finds the layer's image. The image is announced to the peer, and the peer opens the layer.

mod history;

use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_peer_client::ClientError;
use d7y_proto::local::Reason;
use d7y_types::{Format, LayerRef, Sha256Digest};
use futures_util::future::OptionFuture;

use self::history::{Pulling, Pulls};
use crate::error::{SnapshotError, blocking};
use crate::images::Images;
use crate::images::blobs::LinkedBlobs;
use crate::layers::starts::{Step, What};
use crate::meta::{Chained, MetaError, NewSnapshot, RemoteLayer, Snapshot};
use crate::metrics::PrepareOutcome;
use crate::parts::Parts;
use crate::report::Reporter;
use crate::report::left::LeftView;
use crate::resolve::{Hints, Image, Unresolved, namespace_of};
use crate::status::chain;

/// How long containerd's content store may take to tell whose layer it is.
const RESOLVE_DEADLINE: Duration = Duration::from_secs(10);
/// How long the layers of a pull together may wait until somebody has shown that he can give them; then containerd pulls
/// what is left. Longer than the peer waits before it reads the origin itself (`fetch.originFallbackAfter`).
const SUPPLY_WAIT: Duration = Duration::from_secs(15);
/// The same for an image that nobody could give a moment ago.
const HOPELESS_WAIT: Duration = Duration::from_secs(1);
/// Every layer may wait this long, even when the image's wait is used up: enough to learn of a refusal.
const MIN_LAYER_WAIT: Duration = Duration::from_millis(50);

/// Why a layer is left to containerd.
struct Fallback {
    outcome: PrepareOutcome,
    why: Why,
}

enum Why {
    Itself(String),
    /// The image was imported or built on the node, so nothing is downloaded.
    Local,
    /// A layer below it was.
    Below,
}

impl Fallback {
    fn view(&self, image: &Image, position: usize) -> LeftView {
        LeftView {
            reference: image.reference.clone(),
            manifest: image.manifest.to_string(),
            layer: image.layers[position].as_ref().map(|layer| layer.task().to_string()),
            outcome: format!("{:?}", self.outcome),
            why: match &self.why {
                Why::Itself(why) => why.clone(),
                Why::Local => "the image was imported or built on this node".to_owned(),
                Why::Below => "a layer below this one is not lazy".to_owned(),
            },
        }
    }
}

enum NotLazy {
    Fallback(Fallback),
    Error(SnapshotError),
}

impl From<SnapshotError> for NotLazy {
    fn from(error: SnapshotError) -> Self {
        Self::Error(error)
    }
}

const LOCAL: NotLazy = NotLazy::Fallback(Fallback { outcome: PrepareOutcome::UnknownImage, why: Why::Local });

fn fallback(outcome: PrepareOutcome, why: impl Into<String>) -> NotLazy {
    NotLazy::Fallback(Fallback { outcome, why: Why::Itself(why.into()) })
}

/// The one that unpacks a layer.
pub enum Unpacker {
    /// The layer is lazy, and its snapshot is durable.
    Peer {
        snapshot: String,
    },
    Containerd,
}

pub struct Puller {
    parts: Arc<Parts>,
    images: Arc<Images>,
    linked_blobs: Option<Arc<LinkedBlobs>>,
    reporter: Arc<Reporter>,
    pulls: Pulls,
}

impl Puller {
    pub fn new(
        parts: &Arc<Parts>,
        images: Arc<Images>,
        reporter: Arc<Reporter>,
        linked_blobs: Option<Arc<LinkedBlobs>>,
    ) -> Self {
        Self { parts: Arc::clone(parts), images, linked_blobs, reporter, pulls: Pulls::default() }
    }

    /// Makes an image's layer lazy if the peer can supply it.
    pub async fn prepare(
        self: &Arc<Self>,
        new: &NewSnapshot,
        hints: &Hints,
    ) -> Result<Unpacker, SnapshotError> {
        match self.prepare_lazily(new, hints).await {
            Ok(snapshot) => {
                self.parts.metrics.prepared(PrepareOutcome::Lazy);
                self.reporter.left().is_lazy(hints.chain_id);
                Ok(Unpacker::Peer { snapshot })
            }
            Err(NotLazy::Fallback(Fallback { outcome, why })) => {
                self.parts.metrics.prepared(outcome);
                let (chain_id, reason) = (hints.chain_id, outcome);
                match why {
                    Why::Local => {
                        tracing::info!(%chain_id, "containerd unpacks this layer of an imported or built image")
                    }
                    Why::Itself(why) => tracing::warn!(
                        %chain_id,
                        ?reason,
                        "this layer and those above it are not lazy, so containerd downloads them in full: {why}"
                    ),
                    Why::Below => {
                        tracing::debug!(%chain_id, ?reason, "this layer is not lazy because a layer below it is not")
                    }
                }
                Ok(Unpacker::Containerd)
            }
            Err(NotLazy::Error(error)) => Err(error),
        }
    }

    /// Returns the name of the layer's snapshot.
    async fn prepare_lazily(self: &Arc<Self>, new: &NewSnapshot, hints: &Hints) -> Result<String, NotLazy> {
        let parents = self.parts.store.parents(&new.parent).map_err(SnapshotError::from)?;
        let began = Instant::now();
        // It would not answer for each layer anew.
        if let Some(outcome @ PrepareOutcome::ContentStore) = self.reporter.left().unknown_below(&new.parent)
        {
            return Err(self.left_unknown(new, hints, Fallback { outcome, why: Why::Below }));
        }
        let image = match self.image(&new.name, hints, &parents).await {
            Err(NotLazy::Fallback(fallback)) => return Err(self.left_unknown(new, hints, fallback)),
            found => found?,
        };
        self.note(&image, None, What::Resolve, began);
        let position = position(&image, hints, &parents).ok_or_else(|| {
            fallback(
                PrepareOutcome::UnknownImage,
                "its parent snapshot is not the layer below it in the image",
            )
        })?;
        let pulling = self.pulls.asked(image.manifest, position, Instant::now());
        if let Some(outcome) = pulling.left {
            return Err(NotLazy::Fallback(Fallback { outcome, why: Why::Below }));
        }
        let (layer, proven) = match self.find_layer(&new.name, &image, position, pulling).await {
            Err(NotLazy::Fallback(fallback)) => {
                let format = image.layers[position].as_ref().map(|layer| layer.format);
                if let (Some(format), Why::Itself(why)) =
                    (format.filter(|format| !format.unpacks()), &fallback.why)
                {
                    self.parts.metrics.prepared(fallback.outcome);
                    return Err(SnapshotError::Foreign(format, why.clone()).into());
                }
                if let Some(blobs) =
                    self.linked_blobs.as_ref().filter(|_| fallback.outcome == PrepareOutcome::PeerUnavailable)
                {
                    // containerd now fetches this layer and all above it.
                    let left: Vec<_> =
                        image.layers[position..].iter().flatten().map(|layer| layer.digest).collect();
                    blobs.unlink_until_peer_returns(&left).await;
                }
                self.pulls.left(image.manifest, fallback.outcome);
                self.reporter.left().add(hints.chain_id, fallback.view(&image, position));
                return Err(NotLazy::Fallback(fallback));
            }
            found => found?,
        };
        tracing::debug!(chain_id = %hints.chain_id, layer = %layer.task(), image = image.reference, proven, "lazy");
        let remote = RemoteLayer {
            layer,
            chain_id: hints.chain_id,
            manifest: image.manifest,
            reference: image.reference,
            proven,
            unchecked: false,
            is_32_bit: image.is_32_bit,
        };
        let name = remote_name(hints.chain_id, parents.first().map(|row| &**row));
        let row = NewSnapshot { name: name.clone(), parent: new.parent.clone(), labels: new.labels.clone() };
        let (this, layer) = (Arc::clone(self), remote.layer.clone());
        let link = self.linked_blobs.as_ref().zip(namespace_of(&new.name));
        let link = OptionFuture::from(link.map(|(blobs, namespace)| blobs.link(namespace, &layer)));
        tokio::join!(blocking(move || this.store_remote(row, remote)), link).0?;
        self.images.add_layer(layer.task());
        Ok(name)
    }

    /// Remembers a layer of which nobody could tell whose it is: it is said of the first one of an image.
    fn left_unknown(&self, new: &NewSnapshot, hints: &Hints, fallback: Fallback) -> NotLazy {
        let Fallback { outcome, why } = fallback;
        let is_below = self.reporter.left().is_unknown(hints.chain_id, &new.parent, outcome);
        let why = if is_below { Why::Below } else { why };
        if let Why::Itself(why) = &why {
            let left = LeftView {
                reference: hints.reference.clone().unwrap_or_default(),
                manifest: hints.manifest.map(|manifest| manifest.to_string()).unwrap_or_default(),
                layer: hints.layer.map(|layer| layer.to_string()),
                outcome: format!("{outcome:?}"),
                why: why.clone(),
            };
            self.reporter.left().add(hints.chain_id, left);
        }
        NotLazy::Fallback(Fallback { outcome, why })
    }

    async fn image(&self, key: &str, hints: &Hints, parents: &Chained) -> Result<Image, NotLazy> {
        let (Some(resolver), Some(namespace)) = (&self.parts.resolver, namespace_of(key)) else {
            return Err(fallback(PrepareOutcome::UnknownImage, "containerd.socket is not configured"));
        };
        let likely = parents.first().and_then(|row| row.remote.as_ref()).map(|remote| remote.manifest);
        match tokio::time::timeout(RESOLVE_DEADLINE, resolver.resolve(namespace, hints, likely)).await {
            Ok(Ok(image)) => Ok(image),
            Ok(Err(error @ Unresolved::TooManyLayers { manifest, .. })) => {
                // Said once for the image, not for each of its layers.
                let outcome = PrepareOutcome::TooManyLayers;
                if self.pulls.asked(manifest, parents.len(), Instant::now()).left.is_some() {
                    return Err(NotLazy::Fallback(Fallback { outcome, why: Why::Below }));
                }
                self.pulls.left(manifest, outcome);
                Err(fallback(outcome, chain(&error)))
            }
            Ok(Err(error @ Unresolved::Content(_))) => {
                Err(fallback(PrepareOutcome::ContentStore, chain(&error)))
            }
            Ok(Err(Unresolved::NoSource)) => Err(LOCAL),
            Ok(Err(error)) => Err(fallback(PrepareOutcome::UnknownImage, chain(&error))),
            Err(_) => {
                Err(fallback(PrepareOutcome::ContentStore, "containerd's content store does not answer"))
            }
        }
    }

    /// containerd also asks for remote snapshots when a container starts from a preloaded image, which no registry may have.
    async fn is_local(&self, key: &str, image: &Image) -> bool {
        let (Some(resolver), Some(namespace)) = (&self.parts.resolver, namespace_of(key)) else {
            return false;
        };
        let asked = tokio::time::timeout(RESOLVE_DEADLINE, resolver.is_local(namespace, image));
        matches!(asked.await, Ok(Ok(true)))
    }

    /// The layer, if the peer can supply it. One that is still being read counts as supplied, one that nobody has shown to
    /// have does not: once containerd is told that the layer is here, it never downloads it. Tells also whether its index,
    /// and with it its diff id, is known.
    async fn find_layer(
        &self,
        key: &str,
        image: &Image,
        position: usize,
        pulling: Pulling,
    ) -> Result<(LayerRef, bool), NotLazy> {
        let Some(layer) = &image.layers[position] else {
            let why = image.unreadable.as_ref().map(ToString::to_string);
            return Err(fallback(PrepareOutcome::MediaType, why.unwrap_or_default()));
        };
        if self.is_local(key, image).await {
            return Err(LOCAL);
        }
        let mut layers: Vec<_> = image.layers.iter().flatten().cloned().collect();
        layers.drain(..layers.iter().rposition(|layer| layer.format == Format::NydusBootstrap).unwrap_or(0));
        if layers.iter().any(|layer| layer.format == Format::NydusBlob) {
            return Err(fallback(
                PrepareOutcome::MediaType,
                "it has Nydus blobs without a bootstrap above them",
            ));
        }
        // The bootstrap's own Prepare finds out whether it can be had. Whatever lies below it is never mounted on this image's word.
        if !layers.contains(layer) {
            return Ok((LayerRef { format: Format::NydusBlob, ..layer.clone() }, false));
        }
        // The peer downloads every announced layer, also one that containerd has already unpacked.
        let is_coming = |one: &LayerRef| image.layers[position..].iter().flatten().any(|it| it == one);
        layers.retain(|one| is_coming(one) || self.parts.store.lazy_layer(one.task()).is_some());
        let note_pull =
            || self.parts.starting.note_pull(image.manifest, layers.iter().map(LayerRef::task).collect());
        note_pull();
        let began = Instant::now();
        let announced =
            self.parts.announcer.announce(image.manifest, &image.reference, &layers, namespace_of(key)).await;
        let announced = announced.map_err(|error| refused(&error))?;
        self.note(image, None, What::Announce { has_trace: announced.has_trace }, began);
        let began = Instant::now();
        let opened = self.open(image, layer, pulling).await;
        self.note(image, Some(layer.task()), What::Index, began);
        note_pull();
        opened.map_err(|error| refused(&error))
    }

    /// Has the peer open the layer from the first source that does not refuse. What fails is what the first one said.
    async fn open(
        &self,
        image: &Image,
        layer: &LayerRef,
        pulling: Pulling,
    ) -> Result<(LayerRef, bool), ClientError> {
        let supply_wait = if pulling.hopeless { HOPELESS_WAIT } else { SUPPLY_WAIT };
        let (mut number, mut refusal) = (pulling.refused, None);
        loop {
            let began = Instant::now();
            let left =
                |wait: Duration| (pulling.began + wait).saturating_duration_since(began).max(MIN_LAYER_WAIT);
            let (index, supply) =
                (left(self.parts.config.prepare_wait.get().min(supply_wait)), left(supply_wait));
            let layer = image.sources[number].of(layer);
            let error = match self.parts.peer.open_if_supplied(&layer, index, supply).await {
                Ok(_) => return Ok((layer.clone(), layer.format.proves_diff_id())),
                Err(ClientError::Refused { reason: Reason::Deadline, .. }) => return Ok((layer, false)),
                Err(error) => error,
            };
            let elsewhere = is_of_source(&error).then(|| image.sources.get(number + 1)).flatten();
            let error = refusal.unwrap_or(error);
            let Some(next) = elsewhere else { return Err(error) };
            tracing::info!(layer = %layer.task(), at = layer.registry, next = next.registry, "a registry refused the layer; trying the next registry: {}", chain(&error));
            number += 1;
            self.pulls.refused(image.manifest, number);
            refusal = Some(error);
        }
    }

    fn note(&self, image: &Image, layer: Option<Sha256Digest>, what: What, began: Instant) {
        let step = Step { what, layer, began, took: began.elapsed() };
        self.parts.starts.pulling(image.manifest, step);
    }

    /// The same layer may be there already, brought by another namespace; or another layer, whose image claims the same
    /// chain id: the first of them that is proven stays.
    fn store_remote(&self, row: NewSnapshot, remote: RemoteLayer) -> Result<(), SnapshotError> {
        let (name, parent, chain_id) = (row.name.clone(), row.parent.clone(), remote.chain_id);
        match self.parts.store.create_remote(row, remote.clone()) {
            Ok(_) => Ok(()),
            Err(MetaError::AlreadyExists(_)) => {
                let there = match remote.proven {
                    true => self.parts.store.prove(&name, remote)?,
                    false => self.parts.store.get(&name)?,
                };
                let same = there.remote.as_ref().is_some_and(|remote| remote.chain_id == chain_id);
                match same && there.parent == parent {
                    true => Ok(()),
                    false => Err(MetaError::AlreadyExists(name).into()),
                }
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Where the layer is in its image; nothing when the parent is not what lies below it there.
fn position(image: &Image, hints: &Hints, parents: &Chained) -> Option<usize> {
    let position = image.position(hints.chain_id)?;
    let fits = match (position.checked_sub(1), parents.first()) {
        (None, parent) => parent.is_none(),
        (Some(_), None) => false,
        (Some(below), Some(parent)) => {
            parent.remote.as_ref().is_none_or(|remote| remote.chain_id == image.chain_ids[below])
        }
    };
    fits.then_some(position)
}

/// Whether another registry may give what this one did not.
fn is_of_source(error: &ClientError) -> bool {
    let ClientError::Refused { reason, .. } = error else { return false };
    matches!(
        reason,
        Reason::Unauthorized | Reason::NotFound | Reason::BadReply | Reason::Unavailable | Reason::Unsupplied
    )
}

/// Whatever the peer says of the layer, containerd decides: it checks digest and diff id itself, so that no container is less
/// safe for it, and what d7y does not take may well be an image to it.
fn refused(error: &ClientError) -> NotLazy {
    let outcome = match error {
        ClientError::Refused { reason, .. } => match reason {
            Reason::BadReply => PrepareOutcome::BadReply,
            Reason::Misnamed => PrepareOutcome::Misnamed,
            Reason::NotTaken => PrepareOutcome::NotTaken,
            Reason::Unauthorized => PrepareOutcome::Unauthorized,
            Reason::Unsupplied | Reason::Unavailable => PrepareOutcome::Unsupplied,
            _ => PrepareOutcome::PeerRefused,
        },
        ClientError::Deadline(_) => PrepareOutcome::PeerUnavailable,
        _ => PrepareOutcome::PeerRefused,
    };
    fallback(outcome, chain(error))
}

/// The chain id, which all namespaces share; on a parent that containerd unpacked, one name for each parent.
fn remote_name(chain_id: Sha256Digest, parent: Option<&Snapshot>) -> String {
    match parent {
        Some(parent) if parent.name.parse::<Sha256Digest>().is_err() => format!("{chain_id}@{}", parent.id),
        _ => chain_id.to_string(),
    }
}
