//! The client of the manager's REST API. The flags in `At` name the manager and the user, and `Api` sends the requests.
//!
//! `Refused` is the manager's error response. `kubernetes` reaches the manager through the Kubernetes API server's proxy.

pub mod kubernetes;

use std::fmt;
use std::io::{self, IsTerminal};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use d7y_chassis::config::secret_in;
use d7y_command::http;
use d7y_identity::{Component, Identity, Stream, connect_to_web};
use serde_json::Value;
use tokio::net::TcpStream;

use crate::login::{self, Login};
use crate::node_peer;

/// Where the manager is when nobody says.
pub const DEFAULT: &str = "127.0.0.1:8080";
/// Of a manager's REST API when nobody says.
const PORT: u16 = 8080;
/// Names a file with the CA certificates that are trusted for the manager.
pub const AUTHORITY: &str = "D7Y_MANAGER_CA";
const TOKEN: &str = "D7Y_TOKEN";
/// The manager's gRPC port, which users mistake for its REST port.
const GRPC_PORT: &str = ":65003";
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);
/// Every page of an incomplete list names the cause, which a command prints only once.
static INCOMPLETE_WARNING: Once = Once::new();

/// Where a manager is, and what is spoken with it: HTTPS, and HTTP on this machine, unless the address begins with another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// host:port
    address: String,
    is_encrypted: bool,
}

/// The arguments that say which manager is asked, and as whom.
#[derive(clap::Args, Debug)]
pub struct At {
    /// The manager's address. Default: that of the last `d7y login`, or else 127.0.0.1:8080
    #[arg(long, value_name = "HOST:PORT", env = "D7Y_MANAGER")]
    manager: Option<String>,
    /// File that contains a personal access token. Default: the token in D7Y_TOKEN, or else that of `d7y login`
    #[arg(long, value_name = "PATH")]
    token_file: Option<PathBuf>,
    /// Ask for this user's password and use it instead of a token. Without a terminal, read it from standard input
    #[arg(long, value_name = "NAME", conflicts_with = "token_file")]
    as_user: Option<String>,
}

/// The manager's REST API, as one user.
pub enum Api {
    /// `authority` is a PEM file with the CA certificates to trust instead of the system's.
    Direct {
        manager: Place,
        authorization: String,
        authority: Option<PathBuf>,
    },
    Kubernetes(Box<kubernetes::Proxy>),
}

/// The manager's no, with its sentence.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Refused {
    pub status: u16,
    pub message: String,
}

impl At {
    /// As [`Self::api`], but goes through Kubernetes if `flags` ask for that, or if the user has named no manager and has no login.
    pub fn api_or(&self, flags: &kubernetes::Flags) -> Result<Api> {
        let is_named = self.manager.is_some() || self.token_file.is_some() || self.as_user.is_some();
        let has_login = is_named || login::path_in(TOKEN).is_some() || !matches!(Login::load(), Ok(None));
        match flags.proxy(has_login) {
            Some(proxy) => Ok(Api::Kubernetes(Box::new(proxy))),
            None if has_login => self.api().inspect(|api| {
                if let (Api::Direct { manager, .. }, false, Some(_)) = (api, is_named, flags.proxy(false)) {
                    eprintln!("d7y: using the manager at {manager}; pass --d7y-namespace or --context to use Kubernetes instead");
                }
            }),
            None => self.api().context("found no kubeconfig in KUBECONFIG or ~/.kube/config, and no login"),
        }
    }

    /// What is said here comes before what `d7y login` kept, whose token goes to its own manager only.
    pub fn api(&self) -> Result<Api> {
        let said = match &self.token_file {
            Some(path) => {
                std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?
            }
            None => std::env::var(TOKEN).unwrap_or_default(),
        };
        let said = secret_in(&said).unwrap_or_default().trim();
        let named = self.manager.as_deref().map(Place::parse);
        let kept = match said.is_empty() || named.is_none() {
            true => Login::load()?,
            // Only its CA is of use.
            false => Login::load().ok().flatten(),
        };
        let known = || kept.as_ref().map(|kept| Place::parse(&kept.manager));
        let manager = named.or_else(known).unwrap_or_else(|| Place::parse(DEFAULT));
        let authority = login::path_in(AUTHORITY).or_else(|| kept.as_ref()?.authority_for(&manager));
        if let Some(user) = &self.as_user {
            let password = login::password(&format!("{user} at {manager}"), !io::stdin().is_terminal())?;
            return Ok(Api::with_password(&manager, user, &password, authority));
        }
        let token = Some(said.to_owned()).filter(|token| !token.is_empty());
        let Some(token) = token.or_else(|| kept?.token_for(&manager)) else {
            let is_default = self.manager.is_none() && manager == Place::parse(DEFAULT);
            let manager = is_default.then(manager_of_this_node).flatten().unwrap_or(manager);
            let message = format!(
                "a personal access token is needed; run `d7y login {manager}`, or pass one with --token-file or {TOKEN}"
            );
            return Err(Refused { status: 401, message }.into());
        };
        Ok(Api::with_token(&manager, &token, authority))
    }
}

/// The host that this node's peer has as its manager, with the usual REST port.
fn manager_of_this_node() -> Option<Place> {
    let config = node_peer::config_of(Some(&std::fs::read_to_string(node_peer::USUAL).ok()?)).ok()?;
    let (host, _) = config.manager.address.split(',').next()?.rsplit_once(':')?;
    Some(Place::parse(host))
}

impl Place {
    pub fn parse(text: &str) -> Self {
        let (scheme, rest) =
            text.split_once("://").map_or((None, text), |(scheme, rest)| (Some(scheme), rest));
        let port = match scheme {
            Some("https") => 443,
            Some(_) => 80,
            None => PORT,
        };
        let address = with_port(rest.trim_end_matches('/'), port);
        let is_encrypted = scheme.map_or_else(|| !is_here(&address), |scheme| scheme != "http");
        Self { address, is_encrypted }
    }

    /// The address with its scheme, which is unambiguous.
    pub fn url(&self) -> String {
        format!("{}://{}", if self.is_encrypted { "https" } else { "http" }, self.address)
    }

    pub fn without_tls(&self) -> Self {
        Self { address: self.address.clone(), is_encrypted: false }
    }

    /// Fails if the manager cannot be reached, or its certificate is not trusted.
    pub async fn probe(&self, authority: Option<&Path>) -> Result<()> {
        let connected = tokio::time::timeout(PROBE_TIMEOUT, self.connect(authority)).await;
        connected.context("the connection timed out").flatten().map(drop).with_context(|| self.unreachable())
    }

    /// The value of the header `Host`. Some proxies find no route for a name with the default port.
    fn host_header(&self) -> &str {
        self.address.strip_suffix(if self.is_encrypted { ":443" } else { ":80" }).unwrap_or(&self.address)
    }

    fn unreachable(&self) -> String {
        match self.address.strip_suffix(GRPC_PORT) {
            Some(host) => {
                format!("{self} is usually the manager's gRPC port; try {host}:{PORT}. The request failed")
            }
            None => format!("the request to the manager at {self} failed"),
        }
    }

    async fn connect(&self, authority: Option<&Path>) -> Result<Stream> {
        let dial = || TcpStream::connect(&*self.address);
        if !self.is_encrypted {
            return Ok(Stream::Plain(dial().await?));
        }
        if authority.is_none()
            && let Some(member) = member()
            && let Ok(stream) = member.connect(Component::Manager, dial).await
        {
            return Ok(stream);
        }
        let connected = connect_to_web(host_of(&self.address), Component::Manager, authority, dial).await;
        connected.map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => anyhow::anyhow!(
                "{error}. On the manager run `sudo d7y cluster authority > ca.pem`, copy that file here, and run \
                 `d7y login {self} --ca-file ca.pem` or set {AUTHORITY}=ca.pem"
            ),
            // A manager without TLS answers the handshake in HTTP, or closes the connection.
            io::ErrorKind::InvalidData | io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof => {
                let url = self.without_tls().url();
                anyhow::anyhow!(
                    "the TLS handshake failed ({error}); if this manager runs without TLS, run `d7y login {url}`, or pass \
                     `--manager {url}` to use your token unencrypted"
                )
            }
            _ => error.into(),
        })
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match (self.is_encrypted, is_here(&self.address)) {
            (true, false) | (false, true) => "",
            (true, true) => "https://",
            (false, false) => "http://",
        };
        write!(f, "{scheme}{}", self.address)
    }
}

/// With this port where it has none.
fn with_port(address: &str, port: u16) -> String {
    let is_bare = match address.rsplit_once(']') {
        Some((_, rest)) => !rest.starts_with(':'),
        None => !address.contains(':'),
    };
    if is_bare { format!("{address}:{port}") } else { address.to_owned() }
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// What only this machine hears.
fn is_here(address: &str) -> bool {
    let host = host_of(address).trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|host| host.is_loopback())
}

/// On a host of the cluster its manager is known by the secret, for who may read that.
fn member() -> Option<Identity> {
    let config = d7y_peer::Config::default();
    let found = config.cluster.secret_file.exists().then(|| config.identity("d7y").ok());
    found.flatten().filter(|member| !member.is_open())
}

impl Api {
    pub fn with_token(manager: &Place, token: &str, authority: Option<PathBuf>) -> Self {
        Self::Direct { manager: manager.clone(), authorization: format!("Bearer {token}"), authority }
    }

    pub fn with_password(manager: &Place, user: &str, password: &str, authority: Option<PathBuf>) -> Self {
        let login = BASE64_STANDARD.encode(format!("{user}:{password}"));
        Self::Direct { manager: manager.clone(), authorization: format!("Basic {login}"), authority }
    }

    /// False if other hosts could read the requests.
    pub fn is_protected(&self) -> bool {
        !matches!(self, Self::Direct { manager, .. } if !manager.is_encrypted && !is_here(&manager.address))
    }

    pub async fn get(&self, path: &str) -> Result<Value> {
        self.ask("GET", path, None).await
    }

    pub async fn post(&self, path: &str, body: &Value) -> Result<Value> {
        self.ask("POST", path, Some(body.to_string())).await
    }

    pub async fn ask(&self, method: &str, path: &str, body: Option<String>) -> Result<Value> {
        let answer = match self {
            Self::Kubernetes(proxy) => proxy.send(method, path, body.as_deref()).await?,
            Self::Direct { manager, authorization, authority } => {
                let request = http::Request {
                    method,
                    path,
                    headers: &[("Authorization", authorization)],
                    json: body.as_deref(),
                };
                let sent =
                    http::send_over(manager.connect(authority.as_deref()), manager.host_header(), &request);
                sent.await.with_context(|| manager.unreachable())?
            }
        };
        if let Some(cause) = &answer.incomplete {
            INCOMPLETE_WARNING.call_once(|| eprintln!("d7y: this list may be wrong or incomplete: {cause}"));
        }
        let body: Value = serde_json::from_str(&answer.body).unwrap_or_default();
        let is_page = answer.body.trim_start().starts_with('<');
        match (answer.status, body["message"].as_str(), self) {
            (status, None, Self::Direct { manager, .. }) if status != 200 || is_page => bail!(
                "the server at {manager} answered with status {status}, but not as a manager does; check the address and its \
                 scheme, and that any Ingress or proxy reaches the manager"
            ),
            (200, ..) if body.is_null() && (method == "GET" || !answer.body.is_empty()) => {
                bail!("the manager's response is incomplete")
            }
            (200, ..) => Ok(body),
            (status, Some(message), _) => Err(Refused { status, message: message.to_owned() }.into()),
            (status, None, _) => bail!("the Kubernetes API answered with status {status}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_header_has_no_default_port() {
        for (written, host) in [
            ("https://d7y.example", "d7y.example"),
            ("d7y.example:443", "d7y.example"),
            ("http://d7y.example", "d7y.example"),
            ("http://d7y.example:443", "d7y.example:443"),
            ("d7y.example", "d7y.example:8080"),
            ("https://[::1]", "[::1]"),
        ] {
            assert_eq!(Place::parse(written).host_header(), host, "{written}");
        }
    }

    #[test]
    fn one_manager_has_one_name_however_it_is_written() {
        for (written, shown, is_encrypted) in [
            ("manager.example:8080", "manager.example:8080", true),
            ("https://manager.example:8080/", "manager.example:8080", true),
            ("http://manager.example:8080", "http://manager.example:8080", false),
            ("127.0.0.1:8080", "127.0.0.1:8080", false),
            ("manager.example", "manager.example:8080", true),
            ("https://manager.example/", "manager.example:443", true),
            ("[::1]", "[::1]:8080", false),
            ("http://[::1]:8080", "[::1]:8080", false),
            ("https://localhost:8080", "https://localhost:8080", true),
        ] {
            let place = Place::parse(written);
            assert_eq!((place.to_string().as_str(), place.is_encrypted), (shown, is_encrypted), "{written}");
            assert_eq!(Place::parse(shown), place);
            assert_eq!(Place::parse(&place.url()), place);
        }
    }
}
