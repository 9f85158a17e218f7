//! The index of a layer as an artifact in the layer's repository (`docs/reference/formats/published.md`).
//!
//! | Blob | Media type | Content |
//! |---|---|---|
//! | config | `application/vnd.d7y.index.config.v1+json` | `{"layer": DIGEST}` |
//! | first layer | `application/vnd.d7y.index.v1` | the signed index (`proto/image/src/index.rs`) with segments (`proto/image/src/segments.rs`) or a span table (`proto/image/src/spans.rs`) |
//! | other layers | `application/vnd.d7y.pack.v1` | the compressed chunks of a span table or a start pack, at most 16 MiB per layer |

use d7y_types::{ByteRange, LayerRef, Sha256Digest};
use http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderValue, Method};
use serde_json::json;

use super::documents::Document;
use crate::error::OriginError;
use crate::net::redirect::location;
use crate::net::{Ask, Payload, Reply, RetryPolicy};
use crate::origin::Origin;
use crate::origin::push::Publisher;
use crate::registry::refusal::refusal;
use crate::registry::{Capability, Challenge, Object, Target};

pub(super) const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
/// Of the config, which says the type of an artifact to registries of any age.
const ARTIFACT: &str = "application/vnd.d7y.index.config.v1+json";
const INDEX: &str = "application/vnd.d7y.index.v1";
const PACK: &str = "application/vnd.d7y.pack.v1";
const BLOB: &str = "application/octet-stream";

/// A blob that the registry has.
#[derive(Debug, Clone, Copy)]
pub struct Pushed {
    pub digest: Sha256Digest,
    pub bytes: u64,
}

impl Pushed {
    pub(super) fn of(content: &[u8]) -> Self {
        Self { digest: Sha256Digest::of(content), bytes: content.len() as u64 }
    }
}

/// A layer may be in many images, and a seed is asked for layers: the artifact is found by the layer alone.
fn tag(layer: &LayerRef) -> String {
    format!("d7y-{}", layer.task().to_hex())
}

impl Origin {
    /// The published index of a layer, unverified; nothing where there is none of at most so many bytes.
    ///
    /// # Errors
    /// As [`Self::open_blob`].
    pub async fn published_index(
        &self,
        layer: &LayerRef,
        most_bytes: u64,
    ) -> Result<Option<Vec<u8>>, OriginError> {
        let manifest = match self.manifest(&layer.registry, &layer.repository, &tag(layer)).await {
            Err(OriginError::NoImage { .. }) => return Ok(None),
            manifest => manifest?,
        };
        let Some(Document::Manifest(manifest)) = Document::parse(&manifest) else { return Ok(None) };
        let index = manifest
            .layers
            .iter()
            .find(|blob| blob.media_type == INDEX && (1..=most_bytes).contains(&blob.size));
        let Some(index) = index else { return Ok(None) };
        let blob = LayerRef { digest: index.digest, size: index.size, ..layer.clone() };
        self.read_part(&blob, ByteRange::new(0, blob.size)).await.map(Some)
    }
}

impl Publisher<'_> {
    /// Pushes a blob into the repository of a layer, in one request.
    ///
    /// # Errors
    /// Failures that retrying did not mend; [`OriginError::Unauthorized`] without the right to push.
    pub async fn push_blob(&self, beside: &LayerRef, content: Vec<u8>) -> Result<Pushed, OriginError> {
        let pushed = Pushed::of(&content);
        self.push(beside, Object::Blob(pushed.digest), Payload::Held(content.into())).await.map(|()| pushed)
    }

    /// Pushes the blobs of an index, whose pack has been pushed in these parts. Returns the manifest for [`Self::publish`].
    ///
    /// # Errors
    /// As [`Self::push_blob`].
    pub async fn push_index(
        &self,
        layer: &LayerRef,
        index: Vec<u8>,
        pack: &[Pushed],
    ) -> Result<String, OriginError> {
        let descriptor = |media_type, blob: &Pushed| json!({ "mediaType": media_type, "digest": blob.digest, "size": blob.bytes });
        let config = self.push_blob(layer, json!({ "layer": layer.digest }).to_string().into()).await?;
        let mut layers = vec![descriptor(INDEX, &self.push_blob(layer, index).await?)];
        layers.extend(pack.iter().map(|part| descriptor(PACK, part)));
        let manifest = json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": descriptor(ARTIFACT, &config), "layers": layers });
        Ok(manifest.to_string())
    }

    /// Makes a pushed index that of its layer.
    ///
    /// # Errors
    /// As [`Self::push_blob`].
    pub async fn publish(&self, layer: &LayerRef, manifest: String) -> Result<(), OriginError> {
        self.push(layer, Object::Manifest(&tag(layer)), Payload::Held(manifest.into())).await
    }

    pub(super) async fn push(
        &self,
        beside: &LayerRef,
        object: Object<'_>,
        body: Payload,
    ) -> Result<(), OriginError> {
        let route =
            self.origin.route(&beside.registry, &beside.repository, Capability::Pull).await?.registry_only();
        let push = async |target: Target<'_>, retry_policy: &mut _| {
            self.push_once(target, object, &body, retry_policy).await
        };
        route.run(&beside.repository, push).await
    }

    async fn push_once(
        &self,
        target: Target<'_>,
        object: Object<'_>,
        body: &Payload,
        retry_policy: &mut RetryPolicy,
    ) -> Result<(), OriginError> {
        let (client, mut url) = (&target.endpoint.client, target.endpoint.url(target.repository, object));
        if let Object::Blob(digest) = object {
            let uploads = url.join("uploads/").expect("a relative path");
            let post = Ask { method: Method::POST, ..Ask::get(client, &uploads) };
            let Reply { headers, host, .. } = self.upload(target, post, BLOB, retry_policy).await?;
            url = location(&uploads, &headers).map_err(|fault| OriginError::Redirect { host, fault })?;
            url.query_pairs_mut().append_pair("digest", &digest.to_string());
        }
        let media_type = if matches!(object, Object::Blob(_)) { BLOB } else { MANIFEST };
        let put = Ask { method: Method::PUT, body: body.clone(), ..Ask::get(client, &url) };
        self.upload(target, put, media_type, retry_policy).await.map(drop)
    }

    /// Sends one request of a push (distribution specification, "Push"). Answers one challenge, which names the right to push.
    async fn upload(
        &self,
        target: Target<'_>,
        ask: Ask<'_>,
        media_type: &'static str,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Reply, OriginError> {
        let (tokens, is_registry) = (&self.origin.fetcher.tokens, target.endpoint.owns(ask.url));
        let (mut authorization, mut may_renew) = (tokens.current(target), is_registry);
        loop {
            let mut headers = tokens.own_headers(target);
            headers.extend(authorization.iter().map(|known| (AUTHORIZATION, known.header.clone())));
            if !is_registry {
                headers.clear();
            }
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
            headers.insert(CONTENT_LENGTH, ask.body.bytes().into());
            let reply =
                self.origin.fetcher.transport.send(Ask { headers, ..ask.clone() }, retry_policy).await?;
            match Challenge::of(&reply) {
                _ if reply.status.is_success() => return Ok(reply),
                Some(challenge) if std::mem::take(&mut may_renew) => {
                    drop(reply);
                    authorization =
                        Some(tokens.renew(target, &challenge, authorization.as_ref(), retry_policy).await?);
                }
                _ => return Err(refusal(target, reply, retry_policy).await),
            }
        }
    }
}
