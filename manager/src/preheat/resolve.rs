//! Resolves an image's name with the logins that a job may use. They are tried in turn, so a refused one hides none that works.

use std::io;
use std::path::Path;
use std::sync::Arc;

use d7y_manager_db::{ANY_JOB, DbError, ExposedLogin, RegistryLogin};
use d7y_origin::image::{Image, ImageError, ImageName, Platform};
use d7y_origin::{Login, Origin, OriginError, PullAccess};
use d7y_types::Sha256Digest;
use serde::{Deserialize, Serialize};

use super::node_logins::NodeLogins;
use super::order::Keyring;
use crate::channels::chain;
use crate::manager::Manager;

pub(super) const LOGIN_ADVICE: &str = "d7y lacks a login that the registry accepts: store or correct one on the console's Registries page \
    or with `d7y registry-credential create`, or name a pull secret in the chart's value pullSecrets; `d7y preheat` also sends your own \
    login from `docker login`, and a tenant can use no other";

/// The one for whom a registry is asked.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Reader {
    pub job: i64,
    pub keyring: Keyring,
    /// The job's cluster, if no user has started the job. Such a job may use the cluster's logins, whatever its keyring is.
    pub started_by: Option<i64>,
}

impl Reader {
    /// The reader for a job or a request of a user.
    pub fn of_user(job: i64, keyring: Keyring) -> Self {
        Self { job, keyring, started_by: None }
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ResolveError {
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error("the registry's stored credential cannot be used")]
    Credential(#[source] DbError),
}

impl ResolveError {
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Image(error) => error.is_transient(),
            Self::Credential(error) => matches!(error, DbError::Unavailable(..)),
        }
    }

    /// One sentence for whoever asked for the preheat: what is wrong, and what to do.
    pub fn sentence(&self) -> String {
        match self {
            Self::Image(ImageError::Origin(OriginError::Unauthorized {
                registry,
                repository,
                status,
                ..
            })) => {
                format!("{registry} refused access to {repository} ({status}); {LOGIN_ADVICE}")
            }
            Self::Image(ImageError::Origin(error)) => chain(&error.clone().classified()),
            other => chain(other),
        }
    }
}

impl Manager {
    pub(crate) async fn resolve(
        &self,
        reader: Reader,
        name: &ImageName,
        platform: &Platform,
    ) -> Result<Image, ResolveError> {
        let origins = self.origins_for(reader, name).await?;
        first_accepted(origins, |origin| async move { origin.image_or_files(name, platform).await }).await
    }

    /// The access that others need to read the layers of the image, and the origin whose login it comes from.
    /// Without `asks_nodes`, that is never a node's login.
    pub(super) async fn pull_access(
        &self,
        reader: Reader,
        name: &ImageName,
        manifest: Sha256Digest,
        asks_nodes: bool,
    ) -> Result<(PullAccess, Origin), ResolveError> {
        let mut origins = self.origins_for(reader, name).await?;
        origins.retain(|origin| asks_nodes || !origin.is_delegated());
        let has_choice = origins.len() > 1;
        let attempt = |origin: Origin| async move {
            let access = origin.pull_access(&name.registry, &name.repository, manifest).await?;
            // Only a token has been tried at the registry.
            if has_choice && !matches!(access, PullAccess::Token(_)) {
                origin.check_login(&name.registry, &name.repository, &manifest.to_string()).await?;
            }
            Ok::<_, ImageError>((access, origin))
        };
        first_accepted(origins, attempt).await
    }

    /// One origin for each login that the job may use, in the order in which they are tried. Never empty.
    pub(super) async fn origins_for(
        &self,
        reader: Reader,
        name: &ImageName,
    ) -> Result<Vec<Origin>, ResolveError> {
        let (registry, has_all) = (name.registry.to_ascii_lowercase(), reader.keyring == Keyring::All);
        let mut owners = vec![reader.job, ANY_JOB];
        owners.retain(|owner| has_all || *owner != ANY_JOB);
        owners.dedup();
        let mut logins = Vec::new();
        for owner in owners {
            match self.db.credential(&self.vault, &registry, owner).await {
                Ok(login) => logins.extend(login.as_ref().map(origin_login)),
                Err(DbError::Vault(_)) if !logins.is_empty() => {}
                Err(error) => return Err(ResolveError::Credential(error)),
            }
        }
        if has_all || reader.started_by.is_some() {
            for file in &self.config.pull_secrets {
                match logins_in(file, name).await {
                    Ok(found) => logins.extend(found),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => tracing::warn!("skipping the pull secret {}: {error}", file.display()),
                }
            }
        }
        let nodes = match reader.started_by {
            Some(cluster) => NodeLogins::of(self, cluster).await.map_err(ResolveError::Credential)?,
            None => None,
        };
        let through_nodes = nodes.map(|nodes| self.origin.through(&registry, Arc::new(nodes)));
        let with = |login: Option<Login>| match (has_all, login) {
            (true, Some(login)) => self.origin.logged_in(&registry, login),
            (true, None) => self.origin.clone(),
            // Without the manager's files, and the tokens that it has got with them.
            (false, login) => self.origin.for_visitor(&registry, login),
        };
        Ok(logins.into_iter().map(Some).chain([None]).map(with).chain(through_nodes).collect())
    }
}

/// The first outcome that is no refusal, or else the first refusal. Some registries hide a repository behind 404.
async fn first_accepted<T, F>(origins: Vec<Origin>, attempt: impl Fn(Origin) -> F) -> Result<T, ResolveError>
where
    F: Future<Output = Result<T, ImageError>>,
{
    use OriginError::{Credentials, NoImage, Unauthorized};
    let mut refusal = None;
    for origin in origins {
        match attempt(origin).await {
            Err(ImageError::Origin(error @ (Unauthorized { .. } | Credentials { .. } | NoImage { .. }))) => {
                refusal.get_or_insert(error);
            }
            outcome => return Ok(outcome?),
        }
    }
    Err(ImageError::Origin(refusal.expect("there is at least one origin")).into())
}

pub(crate) fn origin_login(login: &RegistryLogin) -> Login {
    match login.expose().clone() {
        // Docker's credential helpers and `d7y preheat` mark an identity token with this user name.
        ExposedLogin::Password { username, password } if username == "<token>" => {
            Login::IdentityToken(password)
        }
        ExposedLogin::Password { username, password } => Login::Password { user: username, password },
        ExposedLogin::Authorization(header) => Login::shown(&header),
    }
}

/// The logins that a pull secret has for the image now. As in the kubelet, the most specific key comes first.
async fn logins_in(file: &Path, image: &ImageName) -> io::Result<Vec<Login>> {
    let secret: serde_json::Value = serde_json::from_slice(&tokio::fs::read(file).await?)?;
    let mut entries = Vec::from_iter(secret["auths"].as_object().into_iter().flatten());
    entries.retain(|(key, _)| image.matches_key(key));
    entries.sort_by_key(|entry| entry.0);
    Ok(entries.into_iter().rev().filter_map(|(_, entry)| Login::of_docker_entry(entry)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_token_comes_under_a_reserved_user_name() {
        assert_eq!(origin_login(&RegistryLogin::password("<token>", "t")), Login::IdentityToken("t".into()));
    }
}
