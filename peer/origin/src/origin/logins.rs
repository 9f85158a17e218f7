//! Finds a login, and checks it at its registry.

use http::HeaderMap;
use http::header::AUTHORIZATION;

use crate::error::{CredentialError, OriginError};
use crate::net::{Ask, RetryPolicy};
use crate::origin::Origin;
use crate::registry::credentials::Login;
use crate::registry::refusal::refusal;
use crate::registry::{Capability, Challenge, Object, Target};

impl Origin {
    /// This process's own login for `registry`, with the file or credential helper that it comes from.
    ///
    /// # Errors
    /// The file cannot be read or is malformed, or its helper has failed.
    pub async fn configured_login(&self, registry: &str) -> Result<Option<(Login, String)>, CredentialError> {
        let store = &self.fetcher.tokens.store;
        Ok(store.find(registry).await?.zip(Some(store.source(registry).await)))
    }

    /// Calls [`Self::log_in`] only if the registry gives the manifest `version` to this login, and returns whether it has.
    /// Reads that need a new token wait for the result. All others continue with the earlier login.
    pub async fn log_in_if_accepted(
        &self,
        registry: &str,
        repository: &str,
        version: &str,
        login: Login,
    ) -> bool {
        let candidate = self.logged_in(registry, login.clone()).hurried();
        let Ok(route) = candidate.route(registry, repository, Capability::Pull).await else { return false };
        let check = async |target: Target<'_>, retry_policy: &mut _| {
            let _turn = self.fetcher.tokens.turn(target).lock_owned().await;
            let checked =
                candidate.fetcher.check_login(target, Object::Manifest(version), retry_policy).await;
            checked.map(|()| self.log_in(registry, repository, login.clone()))
        };
        route.registry_only().run(repository, check).await.is_ok()
    }

    /// Checks that the registry or one of its mirrors gives the manifest `version` to this origin.
    ///
    /// # Errors
    /// As [`Self::probe`].
    pub async fn check_login(
        &self,
        registry: &str,
        repository: &str,
        version: &str,
    ) -> Result<(), OriginError> {
        let route = self.route(registry, repository, Capability::Pull).await?;
        let check = async |target: Target<'_>, retry_policy: &mut _| {
            self.fetcher.check_login(target, Object::Manifest(version), retry_policy).await
        };
        route.run(repository, check).await
    }

    /// Requests a manifest by its repository and version, or else `/v2/`, as `docker login` does. No mirror is asked.
    ///
    /// # Errors
    /// As [`Self::probe`].
    pub async fn try_login(&self, registry: &str, manifest: Option<(&str, &str)>) -> Result<(), OriginError> {
        // A route needs a valid repository name, which is not sent for `/v2/`.
        let repository = manifest.map_or("none", |(repository, _)| repository);
        let route = self.route(registry, repository, Capability::Pull).await?.registry_only();
        let check = async |target: Target<'_>, retry_policy: &mut _| match manifest {
            Some((_, version)) => {
                self.fetcher.check_login(target, Object::Manifest(version), retry_policy).await
            }
            None => self.request_root(target, retry_policy).await,
        };
        route.run(repository, check).await
    }

    async fn request_root(
        &self,
        target: Target<'_>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<(), OriginError> {
        let (client, url) = (&target.endpoint.client, target.endpoint.url_below("", None));
        let mut reply = self.fetcher.transport.send(Ask::get(client, &url), retry_policy).await?;
        if let Some(mut challenge) = Challenge::of(&reply) {
            reply.body.drain(retry_policy).await;
            if let Challenge::Bearer(bearer) = &mut challenge {
                bearer.scope.get_or_insert_default();
            }
            let authorization = self.fetcher.tokens.renew(target, &challenge, None, retry_policy).await?;
            let headers = HeaderMap::from_iter([(AUTHORIZATION, authorization.header)]);
            reply =
                self.fetcher.transport.send(Ask { headers, ..Ask::get(client, &url) }, retry_policy).await?;
        }
        if reply.status.is_success() {
            return Ok(());
        }
        Err(refusal(target, reply, retry_policy).await)
    }
}
