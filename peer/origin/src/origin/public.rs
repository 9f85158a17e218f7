//! Blobs that anybody may read, and those that this process may have read by a login.

use std::num::NonZeroU32;
use std::time::Duration;

use d7y_types::{ByteRange, LayerRef};
use http::StatusCode;

use crate::config::RetryConfig;
use crate::error::OriginError;
use crate::net::{Want, content_length, content_range};
use crate::origin::Origin;
use crate::registry::{Capability, Object, ObjectAsk, Target};

/// True when this host's settings name a mirror for the blob's registry.
pub fn has_mirror(origin: &Origin, blob: &LayerRef) -> bool {
    let registries = &origin.registries;
    let endpoints = registries.endpoints(&blob.registry).unwrap_or_default();
    endpoints.iter().any(|endpoint| endpoint.mirror_of.is_some())
}

impl Origin {
    /// True when all that this process has read of the blob's repository so far was given to it as to anybody. Asks nobody.
    pub fn was_anonymous(&self, blob: &LayerRef) -> bool {
        self.was_anonymous_at(&blob.registry, &blob.repository)
    }

    /// The same for a repository by its name.
    pub fn was_anonymous_at(&self, registry: &str, repository: &str) -> bool {
        let is_bare = self.registries.endpoints(registry).is_ok_and(|endpoints| {
            endpoints
                .iter()
                .all(|endpoint| endpoint.headers.is_empty() && endpoint.without_identity.is_none())
        });
        is_bare && !self.fetcher.tokens.logged_in.has(repository)
    }

    /// True when the registry gives a byte of the blob to somebody without a login. No HEAD: its redirect may lead to a page for
    /// logging in. False where this host is known by a certificate, which every request shows. One attempt, whose `Retry-After` holds
    /// nobody up: limits for strangers are not those of a login.
    ///
    /// # Errors
    /// Only those that may pass, and a failed TLS handshake, which says nothing about the blob either.
    pub async fn is_public(&self, blob: &LayerRef) -> Result<bool, OriginError> {
        let endpoints = self.registries.endpoints(&blob.registry).unwrap_or_default();
        if endpoints.iter().any(|endpoint| endpoint.without_identity.is_some()) {
            return Ok(false);
        }
        let (attempts, [max_retry_after, max_quota_wait]) = (NonZeroU32::MIN, [Duration::ZERO.into(); 2]);
        let retry = RetryConfig { attempts, max_retry_after, max_quota_wait, ..self.retry.clone() };
        match (Self { retry, ..self.for_visitor(&blob.registry, None) }).gives_first_byte(blob).await {
            // Also a token that is refused: so registries answer a stranger.
            Err(OriginError::Unauthorized { .. }) => Ok(false),
            Err(error @ OriginError::Tls { .. }) => Err(error),
            Err(error) if !error.is_transient() => Ok(false),
            known => known,
        }
    }

    /// True when the registry gives this client a byte of the blob, and says that it has this length.
    ///
    /// # Errors
    /// A refusal too.
    pub async fn gives_first_byte(&self, blob: &LayerRef) -> Result<bool, OriginError> {
        let route = self.route(&blob.registry, &blob.repository, Capability::Pull).await?;
        let ask = ObjectAsk { object: Object::Blob(blob.digest), want: Want::Part(ByteRange::new(0, 1)) };
        let get = async |target: Target<'_>, retry_policy: &mut _| {
            self.fetcher.get(target, ask, retry_policy).await
        };
        let reply = route.run(&blob.repository, get).await?;
        let bytes = match reply.status {
            StatusCode::PARTIAL_CONTENT => content_range(&reply.headers).and_then(|range| range.total),
            _ => content_length(&reply.headers),
        };
        Ok(bytes == Some(blob.size))
    }
}
