//! [`Logins`]: the registry login that each image's job brings to the manager.
//!
//! A job brings one login, so the command first asks the registry whether the image needs one, and which one it accepts.
//! The manager's own logins come after it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use d7y_origin::image::ImageName;
use d7y_origin::{Login, Origin, OriginConfig, OriginError};
use futures_util::future::join_all;

use super::args::Args;
use super::files;
use crate::manager::Api;
use crate::source;

/// The wait for a registry's answer. A runner may have no route to a registry that the cluster reaches.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// The logins that are tried for one image. Registries lock out clients that keep failing.
const MAX_LOGINS: usize = 8;
/// The user name that marks an identity token, for Docker's credential helpers and for the manager.
const TOKEN_USER: &str = "<token>";
const FLAG: &str = "--username";

/// By the name of the image.
#[derive(Default)]
pub struct Logins(BTreeMap<String, Login>);

/// A login that may open the images that `key` matches.
pub struct Candidate {
    pub key: String,
    pub login: Login,
    /// The flag, file or Secret that it comes from.
    pub source: String,
}

/// The registry's answer to a request for an image's manifest.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Answer {
    Granted,
    Refused,
    /// Another lasting error, such as 404. Some registries hide an image in that way.
    Other,
    Unavailable,
}

impl Logins {
    /// Tries `--username`, the user's Docker login and the pull secrets, in that order.
    pub async fn choose(
        api: &Api,
        args: &Args,
        names: &[&str],
        secrets: Vec<Candidate>,
        password: Option<&str>,
    ) -> Result<Self> {
        let names = names.iter().copied().filter(|name| !files::are_meant(name));
        let images: BTreeMap<&str, ImageName> =
            names.filter_map(|name| Some((name, name.parse().ok()?))).collect();
        let registries = BTreeSet::from_iter(images.values().map(|image| image.registry.clone()));
        let (origin, mut candidates) = (&origin(args)?, Vec::new());
        if let Some((user, password)) = args.username.clone().zip(password.map(str::to_owned))
            && let Some(key) = registry_of_flag(args.registry.as_deref(), &registries)?
        {
            let login = Login::Password { user, password };
            candidates.push(Candidate { key, login, source: FLAG.to_owned() });
        }
        for key in registries {
            match origin.configured_login(&key).await {
                Ok(Some((login, source))) => candidates.push(Candidate { key, login, source }),
                Ok(None) => {}
                Err(error) => eprintln!("d7y: cannot read your Docker login for {key}: {error}"),
            }
        }
        candidates.extend(secrets);
        candidates.retain(|it| user_and_password(&it.login).is_some());
        if !api.is_protected() {
            for Candidate { source, .. } in candidates.extract_if(.., |it| it.source != FLAG) {
                eprintln!(
                    "d7y: not using the login from {source}, because the connection to the manager has no TLS"
                );
            }
        }
        let chosen = join_all(images.values().map(|image| choose_for(origin, image, &candidates))).await;
        let chosen =
            images.keys().zip(chosen).filter_map(|(name, it)| Some(((*name).to_owned(), it?.login.clone())));
        Ok(Self(chosen.collect()))
    }

    /// The user name and the password for an image's job.
    pub fn of(&self, name: &str) -> Option<(&str, &str)> {
        user_and_password(self.0.get(name)?)
    }
}

/// Returns the first login that the registry accepts, or else one that may still work in the cluster.
async fn choose_for<'a>(origin: &Origin, image: &ImageName, all: &'a [Candidate]) -> Option<&'a Candidate> {
    let mut candidates = Vec::from_iter(all.iter().filter(|it| image.matches_key(&it.key)));
    let named = Some(*candidates.first()?).filter(|it| it.source == FLAG);
    let (anonymous, mut chosen) = (ask(origin, image, None).await, None);
    // The user may have named a login for its higher rate limit.
    candidates.retain(|it| it.source == FLAG || anonymous != Answer::Granted);
    if candidates.len() > MAX_LOGINS {
        eprintln!(
            "d7y: {image}: trying only {MAX_LOGINS} of {} logins; run `docker login` to put one first",
            candidates.len()
        );
    }
    for candidate in candidates.into_iter().take(MAX_LOGINS) {
        let answer = match anonymous {
            Answer::Unavailable => anonymous,
            _ => ask(origin, image, Some(&candidate.login)).await,
        };
        if answer == Answer::Refused {
            eprintln!(
                "d7y: {image}: the registry refuses the login from {}; check its user name and password",
                candidate.source
            );
        } else if answer == Answer::Granted || chosen.is_none() {
            chosen = Some(candidate);
        }
        if answer == Answer::Granted {
            break;
        }
    }
    // A firewall may refuse only this machine, so the manager still tries the login that the user has named.
    chosen.inspect(|it| eprintln!("d7y: {image}: using the login from {}", it.source)).or(named)
}

/// The registry that `--username` is meant for. Neither a registry's refusal nor an equal user name shows that a password belongs to it.
fn registry_of_flag(named: Option<&str>, registries: &BTreeSet<String>) -> Result<Option<String>> {
    let all = Vec::from_iter(registries.iter().map(String::as_str)).join(", ");
    let Some(named) = named else {
        ensure!(
            registries.len() <= 1,
            "cannot tell which registry --username is meant for; add --registry with one of {all}, or run `docker login` instead"
        );
        return Ok(registries.first().cloned());
    };
    ensure!(
        registries.contains(named),
        "no image is from the --registry {named}; the images are from: {all}"
    );
    Ok(Some(named.to_owned()))
}

async fn ask(origin: &Origin, image: &ImageName, login: Option<&Login>) -> Answer {
    let (origin, version) = (origin.for_visitor(&image.registry, login.cloned()), image.version.to_string());
    let asked = origin.check_login(&image.registry, &image.repository, &version);
    match tokio::time::timeout(CHECK_TIMEOUT, asked).await {
        Ok(Ok(())) => Answer::Granted,
        Ok(Err(OriginError::Unauthorized { .. })) => Answer::Refused,
        Ok(Err(error)) if !error.is_transient() => Answer::Other,
        _ => Answer::Unavailable,
    }
}

/// Credential helpers get the whole environment, as from Docker. A user may be unable to read the files that a local peer's settings name.
fn origin(args: &Args) -> Result<Origin> {
    let open = |config: OriginConfig| {
        let credential_helper_env =
            std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()).collect();
        source::origin(OriginConfig { credential_helper_env, ..config })
    };
    let configured = args.choice.peer.config_for_downloads().and_then(|config| open(config.origins()));
    configured.or_else(|_| open(OriginConfig::default())).map(Origin::hurried)
}

fn user_and_password(login: &Login) -> Option<(&str, &str)> {
    let (user, password) = match login {
        Login::Password { user, password } => (user.as_str(), password.as_str()),
        Login::IdentityToken(token) => (TOKEN_USER, token.as_str()),
        Login::Authorization(_) => return None,
    };
    (!user.is_empty() && !password.is_empty()).then_some((user, password))
}
