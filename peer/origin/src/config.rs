use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use d7y_chassis::config::HumanDuration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Where layers come from and how patiently they are asked for. All keys are optional: without any of them d7y pulls
/// like `docker` does, with the credentials of the user that it runs as.
#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct OriginConfig {
    /// Settings for individual registries. Unlisted registries use HTTPS, or HTTP on loopback. List each registry with a port
    /// other than 5000 on nodes and seeds, because containerd records registry names without their ports.
    pub registries: Vec<RegistryConfig>,
    /// File with registry credentials in the format of `docker login`. Default: `$DOCKER_CONFIG/config.json`, else
    /// `~/.docker/config.json`. Read again each time that credentials are needed; a missing file means none.
    pub docker_config: Option<PathBuf>,
    /// containerd's directory of `hosts.toml` files, which configure mirrors, CAs, client certificates and headers. Separate
    /// several directories with colons; the first that has the registry applies. Changed files are reloaded. An entry in
    /// `registries` takes precedence.
    pub certs_directory: PathBuf,
    /// HTTP proxy for all registries, token services and blob storage, as `http://host:port`. Default: `HTTPS_PROXY` and
    /// `HTTP_PROXY`, in upper or lower case; use those if the proxy needs a password. Hosts in `NO_PROXY` and this machine are
    /// reached directly.
    pub proxy: Option<String>,
    /// Environment variables that credential helpers may see besides `PATH`, `HOME` and `DOCKER_CONFIG`.
    pub credential_helper_env: Vec<String>,
    /// Directories under which `file://` URLs may be read, such as NFS mounts. Every member of the cluster can download any file
    /// under them that this peer can read. Default: none.
    pub file_roots: Vec<PathBuf>,
    /// Hosts that do or do not get parallel ranges, such as `registry.example:5000: true`. A host without a port stands for all its
    /// ports. By default only object storage and CDNs get ranges, and every other server gets one request for each blob or file.
    pub parallel_ranges: BTreeMap<String, bool>,
    pub timeouts: Timeouts,
    pub retry: RetryConfig,
    /// Maximum number of connections for downloads from one host. Parallel ranges use up to 64, or one for each download. Further
    /// downloads wait for up to `timeouts.queue`. Short requests have 4 additional connections. Default: 96.
    pub max_connections_per_host: NonZeroU32,
    /// The address of this process's own mirror, if it has one: never asked, whatever `certs_directory` says.
    #[serde(skip)]
    pub own_mirror: Option<SocketAddr>,
    /// The same as a proxy, whatever the environment says.
    #[serde(skip)]
    pub own_proxy: Option<SocketAddr>,
    /// See [`Self::for_tenant`].
    #[serde(skip)]
    pub is_for_tenant: bool,
    /// Only the peer may use the logins of the kubelet's credential providers.
    #[serde(skip)]
    pub uses_kubelet_providers: bool,
}

impl Default for OriginConfig {
    fn default() -> Self {
        Self {
            registries: Vec::new(),
            docker_config: None,
            certs_directory: "/etc/containerd/certs.d:/etc/docker/certs.d".into(),
            proxy: None,
            credential_helper_env: Vec::new(),
            file_roots: Vec::new(),
            parallel_ranges: BTreeMap::new(),
            timeouts: Timeouts::default(),
            retry: RetryConfig::default(),
            max_connections_per_host: NonZeroU32::new(96).expect("96 is not zero"),
            own_mirror: None,
            own_proxy: None,
            is_for_tenant: false,
            uses_kubelet_providers: false,
        }
    }
}

/// What differs for one registry.
#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RegistryConfig {
    /// The registry's host as it appears in image names, including any port: `registry.example:5000`.
    pub host: String,
    /// URL scheme of the registry. Default: `http` for loopback hosts, `https` for all others.
    #[serde(default)]
    pub scheme: Option<Scheme>,
    /// PEM file with CA certificates, or the registry's own certificate, to trust in addition to the system's CAs. It applies to
    /// the registry, its token service and the storage that it redirects to.
    #[serde(default)]
    pub ca_file: Option<PathBuf>,
    /// Hosts to ask first, in this order. Each may have an entry of its own in `registries`, and uses its own
    /// credentials, never those of the registry that it mirrors.
    #[serde(default)]
    pub mirrors: Vec<String>,
}

impl RegistryConfig {
    /// A registry with nothing but defaults.
    pub fn new(host: impl Into<String>) -> Self {
        Self { host: host.into(), scheme: None, ca_file: None, mirrors: Vec::new() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scheme {
    Https,
    Http,
}

/// How long to wait for what. Written as `30s`, `2m`.
#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Timeouts {
    /// Timeout for opening a TCP connection. Default: 10s.
    pub connect: HumanDuration,
    /// Timeout for receiving the response headers, including connection setup and TLS. Default: 30s, or `noProgress` for the
    /// download of a file in one response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response: Option<HumanDuration>,
    /// Timeout for receiving the next bytes of a response body. Default: 30s. A download in one response gets `noProgress`
    /// after its first timeout, or if it cannot be resumed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle: Option<HumanDuration>,
    /// Maximum total time that a read waits for the network without receiving a byte, including retries. Default: 5m.
    pub no_progress: HumanDuration,
    /// Maximum time to wait for one of the `maxConnectionsPerHost` connections to become free. Default: 10m.
    pub queue: HumanDuration,
    /// Timeout for running a credential helper. Default: 15s.
    pub credential_helper: HumanDuration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            connect: HumanDuration::from_secs(10),
            response: None,
            idle: None,
            // containerd cancels a pull after as long.
            no_progress: HumanDuration::from_secs(300),
            queue: HumanDuration::from_secs(600),
            credential_helper: HumanDuration::from_secs(15),
        }
    }
}

impl Timeouts {
    /// containerd waits as long for the head of a response.
    const SHORT: Duration = Duration::from_secs(30);

    /// `response` for every request but the download of a file.
    pub(crate) fn short_response(&self) -> Duration {
        self.response.map_or(Self::SHORT, HumanDuration::get)
    }

    /// `idle` for every request but an HTTP download in one response.
    pub(crate) fn short_idle(&self) -> Duration {
        self.idle.map_or(Self::SHORT, HumanDuration::get)
    }
}

/// How often to ask again. The delay doubles from `initialDelay` to `maxDelay`, with jitter.
#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RetryConfig {
    /// Number of consecutive failed attempts without progress after which a read fails. Default: 6.
    pub attempts: NonZeroU32,
    /// Delay before the first retry. It doubles with each retry, with jitter. Default: 200ms.
    pub initial_delay: HumanDuration,
    /// Maximum delay between retries. Default: 10s.
    pub max_delay: HumanDuration,
    /// Maximum time to wait for a `Retry-After` header that `maxQuotaWait` does not cover. Longer values are reduced to this. Default: 30s.
    pub max_retry_after: HumanDuration,
    /// Maximum time to wait for the reset that a 429 announces. A read waits for twice this in all, which does not count towards `timeouts.noProgress`. Default: 6m.
    pub max_quota_wait: HumanDuration,
}

impl Default for RetryConfig {
    fn default() -> Self {
        Self {
            attempts: NonZeroU32::new(6).expect("6 is not zero"),
            initial_delay: HumanDuration::from_millis(200),
            max_delay: HumanDuration::from_secs(10),
            max_retry_after: HumanDuration::from_secs(30),
            // Hugging Face counts requests in windows of five minutes.
            max_quota_wait: HumanDuration::from_secs(360),
        }
    }
}

impl RetryConfig {
    /// The time that one read may wait for resets. Other clients can use up the next window before the read has its turn.
    pub fn all_quota_waits(&self) -> Duration {
        self.max_quota_wait.get().saturating_mul(2)
    }
}

/// Everything that is wrong with an [`OriginConfig`].
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(ConfigFault::line).collect::<Vec<_>>().join("; "))]
pub struct ConfigError(pub Vec<ConfigFault>);

#[derive(Debug, thiserror::Error)]
pub enum ConfigFault {
    #[error("{0:?} is not a registry host; write host or host:port, without a scheme or a path")]
    Host(String),
    #[error("{0:?} is not a host; write host or host:port, without a scheme or a path")]
    RangesHost(String),
    #[error("the registry {0} has two entries; merge them")]
    Duplicate(String),
    #[error("the caFile of {host} cannot be used")]
    CaFile { host: String, source: CaFileError },
    #[error("is not of the form http://host:port; a user and a password belong in HTTPS_PROXY")]
    Proxy,
    #[error("{0:?} must be an absolute path of a directory other than /, without `..`")]
    FileRoot(PathBuf),
    #[error("must not be zero; omit it to use the default")]
    ZeroTimeout(&'static str),
    #[error("failed to initialise the TLS library")]
    Tls(#[source] rustls::Error),
}

#[derive(Debug, thiserror::Error)]
pub enum CaFileError {
    #[error("{path} cannot be read; check its name and mode")]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{0} is larger than 4 MiB; name a PEM file of certificates")]
    TooLarge(PathBuf),
    #[error("{0} holds no usable certificate in PEM form")]
    NoCertificate(PathBuf),
}

impl ConfigFault {
    /// The key at fault, below the one that holds the [`OriginConfig`].
    pub fn key(&self) -> &'static str {
        match self {
            Self::Host(_) | Self::Duplicate(_) | Self::CaFile { .. } | Self::Tls(_) => "registries",
            Self::RangesHost(_) => "parallelRanges",
            Self::Proxy => "proxy",
            Self::FileRoot(_) => "fileRoots",
            Self::ZeroTimeout(key) => key,
        }
    }

    /// The text of the fault, followed by its causes.
    pub fn problem(&self) -> String {
        d7y_types::chain(self)
    }

    fn line(&self) -> String {
        format!("{}: {}", self.key(), self.problem())
    }
}

impl OriginConfig {
    /// The same for URLs that a pod's author chooses: without the node's logins, client certificates and files, and with no way to
    /// this machine or to a cloud's metadata.
    #[must_use]
    pub fn for_tenant(self) -> Self {
        let none = PathBuf::from("/proc/none");
        let (docker_config, file_roots) = (Some(none.clone()), Vec::new());
        Self { docker_config, certs_directory: none, file_roots, is_for_tenant: true, ..self }
    }

    /// All hosts that it names, in lower case.
    pub(crate) fn hosts(&self) -> Arc<BTreeSet<String>> {
        let named =
            self.registries.iter().flat_map(|entry| std::iter::once(&entry.host).chain(&entry.mirrors));
        Arc::new(named.map(|host| host.to_ascii_lowercase()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_defaults_and_unknown_keys() {
        let parse = |text: &str| serde_json::from_str::<OriginConfig>(text);
        assert_eq!(parse("{}").unwrap(), OriginConfig::default());
        let text = r#"{"registries":[{"host":"a:5000","scheme":"http","mirrors":["b"]}],"dockerConfig":"c",
            "credentialHelperEnv":["D"],"timeouts":{"noProgress":"3m"},"retry":{"maxRetryAfter":"1s"},
            "maxConnectionsPerHost":3}"#;
        let config = parse(text).unwrap();
        assert_eq!(config.timeouts.no_progress.get(), Duration::from_secs(180));
        assert_eq!(config.timeouts.idle, Timeouts::default().idle);
        assert_eq!(parse(&serde_json::to_string(&config).unwrap()).unwrap(), config);
        let bad = [
            r#"{"registry":[]}"#,
            r#"{"registries":[{}]}"#,
            r#"{"registries":[{"host":"a","insecure":true}]}"#,
            r#"{"registries":[{"host":"a","scheme":"ftp"}]}"#,
            r#"{"timeouts":{"idle":5}}"#,
            r#"{"timeouts":{"idle":"soon"}}"#,
            r#"{"retry":{"attempts":0}}"#,
            r#"{"maxConnectionsPerHost":0}"#,
        ];
        for text in bad {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
