//! Keeps the manifests and configs that pass through the mirror, and serves those of the whole cluster when the registry fails.

use std::io;
use std::time::Instant;

use bytes::Bytes;
use d7y_origin::MAX_LIFE;
use d7y_origin::image::{ImageName, Outline, Version};
use d7y_peer_engine::documents::{MAX_DOCUMENT_BYTES, age_of};
use d7y_types::{LayerRef, Sha256Digest};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use http::StatusCode;

use super::Mirror;
use super::admission::Client;
use super::manifests::{ConfigSource, Manifest};
use crate::endpoints::outage;

impl Mirror {
    pub(super) fn keep_manifest(&self, client: &Client, body: &[u8]) {
        if let Some(outline) = Outline::of(body) {
            self.expect_config(&outline, ConfigSource::Registry);
            self.keeper(client)(body.to_vec());
        }
    }

    /// The manifest for a client that the registry has answered with `status`, which is 404 or an outage.
    pub(super) async fn kept_manifest(
        &self,
        client: &Client,
        name: &str,
        status: StatusCode,
    ) -> Option<Manifest> {
        let version = name.parse().map_or_else(|_| Version::Tag(name.to_owned()), Version::Digest);
        let name = client.image(version);
        let found = outage::find(&self.services, &name, self.config.offline.public_for.get()).await?;
        let outline = Outline::of(&found.body)?;
        let is_public = found.is_public && !self.admissions.needs_login(client);
        // During an outage nothing can check a login that this mirror has not seen before.
        let is_allowed = match status {
            StatusCode::NOT_FOUND => {
                outage::is_deleted(&client.origin(&self.services.origin), &name, is_public).await
            }
            _ => is_public,
        };
        if !is_allowed {
            return None;
        }
        match is_public {
            // This is no admission, because another peer may have made the manifest up.
            true => _ = self.kept_public.lock().put(client.place(), Instant::now()),
            false => self.admit(client),
        }
        self.expect_config(&outline, ConfigSource::Kept);
        self.services.metrics.offline_answers.inc();
        let given = Instant::now().checked_sub(age_of(&found)).unwrap_or_else(Instant::now);
        let (digest, length) = (Sha256Digest::of(&found.body), found.body.len() as u64);
        Some(Manifest {
            digest,
            media_type: outline.media_type,
            length,
            body: Some(found.body.into()),
            given,
        })
    }

    /// The length of a blob that any client may have, because a kept public manifest has just named it and it is not private.
    pub(super) async fn public_size(&self, client: &Client, digest: Sha256Digest) -> Option<u64> {
        let served = self.kept_public.lock().get(&client.place()).copied()?;
        if served.elapsed() >= MAX_LIFE || self.admissions.needs_login(client) {
            return None;
        }
        let (size, name) =
            (self.admissions.noted_size(client, digest)?, client.image(Version::Digest(digest)));
        let is_open = self.kept_config(client, digest).await.is_some()
            || self.services.engine.documents.is_blob_open(&name, digest).await;
        is_open.then_some(size)
    }

    /// The config of a kept manifest. A private one needs the registry's admission of the client.
    pub(super) async fn kept_config(&self, client: &Client, digest: Sha256Digest) -> Option<Bytes> {
        let source = self.configs.lock().get(&digest).copied();
        source.filter(|source| *source == ConfigSource::Kept)?;
        let name = client.image(Version::Digest(digest));
        let found = outage::find(&self.services, &name, self.config.offline.public_for.get()).await?;
        (found.is_public || self.admissions.size(client, digest).is_some()).then(|| found.body.into())
    }

    /// Passes on the parts of a blob, and keeps the blob if it is a config and passes as a whole.
    pub(super) fn keeping_config(
        &self,
        client: &Client,
        blob: &LayerRef,
        parts: BoxStream<'static, io::Result<Bytes>>,
    ) -> BoxStream<'static, io::Result<Bytes>> {
        if blob.size > MAX_DOCUMENT_BYTES as u64 || !self.configs.lock().contains(&blob.digest) {
            return parts;
        }
        let (keep, size, mut body) = (self.keeper(client), blob.size, Vec::new());
        let collect = move |part: &Bytes| {
            body.extend_from_slice(part);
            if body.len() as u64 == size {
                keep(std::mem::take(&mut body));
            }
        };
        parts.inspect_ok(collect).boxed()
    }

    fn expect_config(&self, outline: &Outline, source: ConfigSource) {
        if let Some(config) = outline.config {
            self.configs.lock().put(config, source);
        }
    }

    /// A function that keeps a document of the client's repository in the background.
    fn keeper(&self, client: &Client) -> impl Fn(Vec<u8>) + Send + use<> {
        let (services, Client { registry, repository, authorization }) = (self.services.clone(), client);
        let is_public =
            authorization.is_none() && client.origin(&services.origin).was_anonymous_at(registry, repository);
        let repository = format!("{registry}/{repository}");
        move |body| {
            let (documents, repository) = (services.engine.documents.clone(), repository.clone());
            let keep = async move { documents.keep(repository, body, is_public).await };
            services.tasks.background("keep a document", keep);
        }
    }
}

impl Client {
    fn place(&self) -> (String, String) {
        (self.registry.clone(), self.repository.clone())
    }

    fn image(&self, version: Version) -> ImageName {
        ImageName { registry: self.registry.clone(), repository: self.repository.clone(), version }
    }
}
