//! Finds a login, and checks it at its registry.

use crate::error::{CredentialError, OriginError};
use crate::origin::Origin;
use crate::registry::credentials::Login;
use crate::registry::{Capability, Object, Target};

impl Origin {
    /// This process's own login for `registry`, with the file or credential helper that it comes from.
    ///
    /// # Errors
    /// The file cannot be read or is malformed, or its helper has failed.
    pub async fn configured_login(&self, registry: &str) -> Result<Option<(Login, String)>, CredentialError> {
        let store = self.fetcher.tokens.store();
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
        let check = async |target: Target<'_>, patience: &mut _| {
            let _turn = self.fetcher.tokens.turn(target).acquire_owned().await;
            let checked = candidate.fetcher.check_login(target, Object::Manifest(version), patience).await;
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
        let check = async |target: Target<'_>, patience: &mut _| {
            self.fetcher.check_login(target, Object::Manifest(version), patience).await
        };
        route.run(repository, check).await
    }
}
