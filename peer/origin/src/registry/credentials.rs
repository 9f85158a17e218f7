use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use serde::Deserialize;
use tokio::io::AsyncReadExt;

use crate::error::CredentialError;
use crate::registry::helper::{HelperName, Helpers};

/// The longest `config.json` or `hosts.toml`. A file with a thousand registries has some 200 KiB.
pub(super) const MAX_SETTINGS_BYTES: u64 = 1 << 20;

/// `docker login` has sometimes left the padding out.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Docker Hub's server name in files and helpers, and the hosts that mean it.
const HUB_SERVER: &str = "https://index.docker.io/v1/";
const HUB_HOSTS: [&str; 3] = ["index.docker.io", "docker.io", "registry-1.docker.io"];

/// A way to log in to a registry.
#[derive(Clone, PartialEq, Eq)]
pub enum Login {
    Password {
        user: String,
        password: String,
    },
    /// An OAuth2 refresh token, for the registry's token service.
    IdentityToken(String),
    /// The value of an Authorization header, such as a token that is good for one repository.
    Authorization(String),
}

impl Login {
    /// The login in one entry of a Docker configuration's `auths`.
    pub fn of_docker_entry(entry: &serde_json::Value) -> Option<Self> {
        AuthEntry::deserialize(entry).ok()?.credentials().ok()?
    }

    /// The login in a client's `Authorization`. A password (RFC 7617) is taken out of it, so that a token service can be shown it.
    pub fn shown(authorization: &str) -> Self {
        let password = || {
            let (_, encoded) =
                authorization.split_once(' ').filter(|it| it.0.eq_ignore_ascii_case("basic"))?;
            let pair = String::from_utf8(BASE64.decode(encoded.trim()).ok()?).ok()?;
            let (user, password) = pair.split_once(':')?;
            Some(Self::Password { user: user.to_owned(), password: password.to_owned() })
        };
        password().unwrap_or_else(|| Self::Authorization(authorization.to_owned()))
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[secret]")
    }
}

/// Finds the credentials of a registry. Nothing is kept: the file may be rewritten at any time, and helpers hand out
/// passwords that live for hours.
#[derive(Debug)]
pub(crate) struct CredentialStore {
    path: Option<PathBuf>,
    helpers: Helpers,
    given: Option<(String, Login)>,
}

impl CredentialStore {
    pub fn new(path: Option<PathBuf>, helpers: Helpers) -> Self {
        Self { path, helpers, given: None }
    }

    /// One that has no credentials.
    pub fn of_nobody(&self) -> Self {
        Self { path: None, helpers: self.helpers.clone(), given: None }
    }

    /// The same with a login for one registry that comes before what the file says.
    pub fn with(&self, registry: &str, credentials: Login) -> Self {
        let given = Some((registry.to_ascii_lowercase(), credentials));
        Self { path: self.path.clone(), helpers: self.helpers.clone(), given }
    }

    /// The place where [`Self::find`] looks, described for people; never the credentials that it finds.
    pub async fn source(&self, registry: &str) -> String {
        let Some(path) = &self.path else { return "none".to_owned() };
        let shown = path.display();
        match read(path).await {
            Err(error) => error.to_string(),
            Ok(None) => format!("none ({shown} is not there)"),
            Ok(Some(file)) => match file.helper(registry).filter(|name| HelperName::new(name).is_some()) {
                Some(name) => format!("docker-credential-{name}, named in {shown}"),
                None if file.entry(registry).is_some() => format!("{shown}"),
                None => format!("none ({shown} has no entry for it)"),
            },
        }
    }

    /// None: nobody is logged in to `registry`, and requests go without.
    pub async fn find(&self, registry: &str) -> Result<Option<Login>, CredentialError> {
        if let Some((given, credentials)) = &self.given
            && (given == registry || (is_hub(given) && is_hub(registry)))
        {
            return Ok(Some(credentials.clone()));
        }
        let Some(path) = &self.path else { return Ok(None) };
        let Some(file) = read(path).await? else { return Ok(None) };
        if let Some(helper) = file.helper(registry) {
            let name = HelperName::new(helper).ok_or_else(|| CredentialError::HelperName {
                path: path.clone(),
                host: registry.to_owned(),
            })?;
            if let Some(found) = self.helpers.get(&name, server_name(registry)).await? {
                return Ok(Some(found));
            }
        }
        let Some(entry) = file.entry(registry) else { return Ok(None) };
        entry
            .credentials()
            .map_err(|BrokenEntry| CredentialError::Entry { path: path.clone(), host: registry.to_owned() })
    }
}

/// The credentials that the file holds for a registry, without asking a helper.
#[cfg(feature = "fuzzing")]
pub(crate) fn said_of(text: &[u8], registry: &str) -> Option<Login> {
    let file = DockerFile::parse(text, Path::new("config.json")).ok()?;
    let _ = file.helper(registry).and_then(HelperName::new);
    file.entry(registry)?.credentials().unwrap_or_default()
}

/// A function that looks up environment variables.
pub type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The file that `docker` would use: `$DOCKER_CONFIG/config.json`, else `~/.docker/config.json`.
pub(crate) fn default_docker_config(variable: Environment<'_>) -> Option<PathBuf> {
    let directory = match variable("DOCKER_CONFIG") {
        Some(directory) if !directory.is_empty() => PathBuf::from(directory),
        _ => variable("HOME").map(PathBuf::from).or_else(std::env::home_dir)?.join(".docker"),
    };
    Some(directory.join("config.json"))
}

async fn read(path: &Path) -> Result<Option<DockerFile>, CredentialError> {
    let fault = |error: io::Error| CredentialError::Read { path: path.to_owned(), kind: error.kind() };
    let file = match tokio::fs::File::open(path).await {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(fault(error)),
    };
    let mut text = Vec::new();
    file.take(MAX_SETTINGS_BYTES + 1).read_to_end(&mut text).await.map_err(fault)?;
    if text.len() as u64 > MAX_SETTINGS_BYTES {
        return Err(CredentialError::TooLarge(path.to_owned()));
    }
    DockerFile::parse(&text, path).map(Some)
}

/// The parts of docker's `config.json` that d7y reads; all else in it is docker's own business.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct DockerFile {
    auths: Option<BTreeMap<String, Option<AuthEntry>>>,
    cred_helpers: Option<BTreeMap<String, String>>,
    creds_store: Option<String>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct AuthEntry {
    auth: Option<String>,
    username: Option<String>,
    password: Option<String>,
    identitytoken: Option<String>,
}

impl fmt::Debug for AuthEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[secret]")
    }
}

struct BrokenEntry;

impl DockerFile {
    /// serde's own message would quote the value that it did not expect, which may be a password.
    fn parse(text: &[u8], path: &Path) -> Result<Self, CredentialError> {
        if text.trim_ascii().is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_slice(text).map_err(|error| CredentialError::Syntax {
            path: path.to_owned(),
            line: error.line(),
            column: error.column(),
        })
    }

    fn helper(&self, registry: &str) -> Option<&str> {
        let own = self.cred_helpers.as_ref().and_then(|helpers| find(helpers, registry));
        own.or(self.creds_store.as_ref()).map(String::as_str).filter(|name| !name.is_empty())
    }

    fn entry(&self, registry: &str) -> Option<&AuthEntry> {
        self.auths.as_ref().and_then(|auths| find(auths, registry))?.as_ref()
    }
}

impl AuthEntry {
    fn credentials(&self) -> Result<Option<Login>, BrokenEntry> {
        let text = |value: &Option<String>| value.clone().filter(|value| !value.is_empty());
        if let Some(token) = text(&self.identitytoken) {
            return Ok(Some(Login::IdentityToken(token)));
        }
        if let Some(auth) = text(&self.auth) {
            let plain = BASE64.decode(auth.trim()).map_err(|_| BrokenEntry)?;
            let plain = String::from_utf8(plain).map_err(|_| BrokenEntry)?;
            let (user, password) = plain.split_once(':').ok_or(BrokenEntry)?;
            let password = password.trim_end_matches('\0').to_owned();
            return Ok(Some(Login::Password { user: user.to_owned(), password }));
        }
        Ok(text(&self.username)
            .zip(text(&self.password))
            .map(|(user, password)| Login::Password { user, password }))
    }
}

/// The value for a registry, by its very name first, then by the host of a key that is a URL.
fn find<'a, V>(map: &'a BTreeMap<String, V>, registry: &str) -> Option<&'a V> {
    let names: &[&str] = if is_hub(registry) { &HUB_HOSTS } else { &[registry] };
    map.get(server_name(registry)).or_else(|| {
        names
            .iter()
            .find_map(|name| map.iter().find(|(key, _)| host_of(key).eq_ignore_ascii_case(name)))
            .map(|(_, value)| value)
    })
}

fn host_of(key: &str) -> &str {
    let rest = key.strip_prefix("https://").or_else(|| key.strip_prefix("http://")).unwrap_or(key);
    rest.split('/').next().unwrap_or(rest)
}

fn is_hub(registry: &str) -> bool {
    HUB_HOSTS.contains(&registry)
}

fn server_name(registry: &str) -> &str {
    if is_hub(registry) { HUB_SERVER } else { registry }
}

#[cfg(test)]
mod tests;
