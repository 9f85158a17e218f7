//! Tries a login at its registry, and never at a mirror.

use http::header::AUTHORIZATION;
use http::{HeaderMap, StatusCode};

use crate::error::{OriginError, Speaker};
use crate::net::{Ask, Patience};
use crate::origin::Origin;
use crate::registry::challenge::Challenge;
use crate::registry::refusal::refusal;
use crate::registry::token::Target;
use crate::registry::{Capability, Object};

impl Origin {
    /// Requests a manifest by its repository and version, or else `/v2/`, as `docker login` does.
    ///
    /// # Errors
    /// As [`Self::probe`].
    pub async fn try_login(&self, registry: &str, manifest: Option<(&str, &str)>) -> Result<(), OriginError> {
        // A route needs a valid repository name, which is not sent for `/v2/`.
        let repository = manifest.map_or("none", |(repository, _)| repository);
        let route = self.route(registry, repository, Capability::Pull).await?.registry_only();
        let check = async |target: Target<'_>, patience: &mut _| match manifest {
            Some((_, version)) => self.fetcher.check_login(target, Object::Manifest(version), patience).await,
            None => self.request_root(target, patience).await,
        };
        route.run(repository, check).await
    }

    async fn request_root(&self, target: Target<'_>, patience: &mut Patience) -> Result<(), OriginError> {
        let (client, url) = (&target.endpoint.client, target.endpoint.url_below("", None));
        let mut reply = self.fetcher.transport.send(Ask::get(client, &url), patience).await?;
        if reply.status == StatusCode::UNAUTHORIZED
            && let Some(mut challenge) = Challenge::choose(&reply.headers)
        {
            reply.body.drain(patience).await;
            if let Challenge::Bearer(bearer) = &mut challenge {
                bearer.scope.get_or_insert_default();
            }
            let authorization = self.fetcher.tokens.renew(target, &challenge, None, patience).await?;
            let headers = HeaderMap::from_iter([(AUTHORIZATION, authorization.header)]);
            reply = self.fetcher.transport.send(Ask { headers, ..Ask::get(client, &url) }, patience).await?;
        }
        if reply.status.is_success() {
            return Ok(());
        }
        Err(refusal(target, Speaker::Registry, reply, patience).await)
    }
}
