use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use d7y_chassis::{Fault, HumanDuration, LogConfig, Secret, ShutdownConfig, TracingConfig, Validate};
use d7y_identity::ClusterConfig;
use d7y_manager_db::{Location, Vault};
use d7y_origin::OriginConfig;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ldap::LdapConfig;

/// Shorter, and staying alive is the load; longer, and the dead are recommended for minutes.
const INTERVAL_LIMITS: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(60));
/// A certificate's end is said in whole seconds; and one that lives for longer is not short-lived.
const LIFE_LIMITS: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(90 * 24 * 3600));
/// The configuration key of the database's place.
pub(crate) const DIRECTORY: &str = "directory";
pub(crate) const MIN_PASSWORD_CHARS: usize = 8;
/// Each image of a cluster's list is a job for every wave of new nodes.
pub(crate) const MAX_WARM_UP_IMAGES: usize = 32;

#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Config {
    /// The REST API and the console. They speak HTTPS, and HTTP to clients on this host.
    pub rest: RestConfig,
    /// The gRPC port for schedulers, seeds and nodes.
    pub grpc: ListenConfig,
    /// Where `/metrics` and `/healthy` are served.
    pub metrics: ListenConfig,
    /// Directory for the SQLite database `manager.db` and the encryption key `secrets.key`, unless `database` and `secrets` name other places.
    pub directory: PathBuf,
    pub database: DatabaseConfig,
    pub secrets: SecretsConfig,
    /// Password for the user `root`, who is created at the first start. If empty, a random password is generated and printed once.
    pub initial_root_password: Secret,
    /// The LDAP directory that checks the passwords of users without a local account.
    pub ldap: LdapConfig,
    pub keep_alive: KeepAliveConfig,
    pub discovery: DiscoveryConfig,
    pub peers: PeersConfig,
    pub jobs: JobsConfig,
    /// Preheats for Kubernetes pods that wait for a node.
    pub pending_pods: PendingPodsConfig,
    /// Startup taints of Kubernetes Nodes. The Helm chart sets these keys.
    pub new_nodes: NewNodesConfig,
    pub warm_up: WarmUpConfig,
    /// JSON file with up to 32 repositories, tags or tag patterns whose new releases a seed of the default cluster gets. Its format is
    /// that of the Helm chart's value `follow`. A changed file is loaded without a restart.
    pub follow_file: Option<PathBuf>,
    pub hub: HubConfig,
    pub hosts: HostsConfig,
    /// Authentication between the cluster's daemons.
    pub cluster: ClusterConfig,
    /// How the manager connects to registries to resolve image names.
    pub origin: OriginConfig,
    /// Files in the format of a pull secret's `.dockerconfigjson`, for all preheats except those of tenants. They are read for each
    /// job, and a missing file is skipped. The Helm chart sets this key.
    pub pull_secrets: Vec<PathBuf>,
    pub log: LogConfig,
    pub tracing: TracingConfig,
    pub shutdown: ShutdownConfig,
}

#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ListenConfig {
    /// IP address and port to listen on. Port 0 picks a free port.
    pub listen: SocketAddr,
}

#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct RestConfig {
    /// IP address and port of the REST API and the console. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// PEM file with the HTTPS certificate and its chain. A renewed file is loaded without a restart. If empty, the certificate is signed by
    /// the cluster's own CA, which `d7y cluster authority` prints.
    pub certificate: PathBuf,
    /// PEM file with the certificate's private key.
    pub key: PathBuf,
    /// Accept plain HTTP from other hosts too. Use it only behind a proxy that terminates TLS.
    pub plaintext: bool,
}

#[derive(Debug, Clone, Default, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct DatabaseConfig {
    /// URL of a database server that several managers can share: `postgres://USER:PASSWORD@HOST/DATABASE?sslmode=verify-full` or
    /// `mysql://...?ssl-mode=verify_identity`. If empty, the manager uses SQLite in `directory`.
    pub url: Secret,
    /// File that contains the database's URL, as an alternative to `url`.
    pub url_file: Option<PathBuf>,
}

#[derive(Debug, Clone, Default, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct SecretsConfig {
    /// Key that encrypts stored registry credentials: 32 bytes in hex.
    pub key: Secret,
    /// File that contains that encryption key. Without it and `key`, the first start creates `secrets.key` in `directory`.
    pub key_file: Option<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct KeepAliveConfig {
    /// Interval between heartbeats of schedulers and seeds. After three missed heartbeats, the daemon counts as disconnected.
    pub interval: HumanDuration,
}

#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct DiscoveryConfig {
    /// Interval at which peers refresh their list of schedulers and seeds, and at which the manager looks for nodes that lack a warm-up image.
    pub refresh: HumanDuration,
}

#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct PeersConfig {
    /// How long an offline node or seed is reported and counted by preheats before it is forgotten. Shorten it if an autoscaler removes nodes.
    pub forget_after: HumanDuration,
}

#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct HubConfig {
    /// The hub for the console's `hf://` preheats and for the models of pending pods. It must equal the peers' `hub.endpoint`, or they will not use the preheated files.
    pub endpoint: String,
}

#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct JobsConfig {
    /// How long a finished job is kept.
    pub keep_for: HumanDuration,
    /// Maximum number of finished jobs to keep. The oldest are deleted first.
    pub keep_most: NonZeroU32,
}

#[derive(Debug, Clone, Default, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct PendingPodsConfig {
    /// Have a seed index the images of pods that wait for a node. The manager must run in a pod that may watch pods. The Helm chart turns this on.
    pub enabled: bool,
    /// Read these images with the stored registry credentials and `origin.dockerConfig`. The author of any pod can then have a seed cache
    /// every image that those logins can read.
    pub stored_logins: bool,
    /// Name of the cluster whose seeds index these images. If empty, the default cluster.
    pub cluster: String,
    /// An older name of `hub.endpoint`. It counts while that key has its default.
    pub hub_endpoint: String,
}

#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct NewNodesConfig {
    /// Key of the node pools' startup taint. If it is set, the manager must run in a pod that may watch and patch Nodes.
    pub taint: String,
    /// Age of a Node at which its startup taint is removed, even if its agent has never run.
    pub timeout: HumanDuration,
    /// Taint each new Node, so that its first pods wait for d7y. They wait for at most 2 minutes if d7y does not come up.
    pub hold: bool,
    /// Labels of the Nodes that get an agent. Each entry is a selector as in `d7y preheat --selector`, and all must match.
    pub selector: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct WarmUpConfig {
    /// File with up to 32 images, one on each line. They replace the default cluster's warm-up list at each start, and when the file
    /// changes. An empty file leaves the list as it is. The Helm chart sets this key.
    pub images_file: Option<PathBuf>,
}

impl Default for NewNodesConfig {
    fn default() -> Self {
        Self {
            taint: String::new(),
            timeout: HumanDuration::from_secs(600),
            hold: false,
            selector: Vec::new(),
        }
    }
}

impl Default for PeersConfig {
    fn default() -> Self {
        Self { forget_after: HumanDuration::from_secs(24 * 3600) }
    }
}

impl Default for HubConfig {
    fn default() -> Self {
        Self { endpoint: d7y_origin::HUGGING_FACE.to_owned() }
    }
}

#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct HostsConfig {
    /// Lifetime of the certificates of hosts that joined with a token, up to 90 days. Hosts renew them after two thirds of that time.
    pub certificate_life: HumanDuration,
    /// `NAMESPACE/NAME` of the Kubernetes service account whose pods may join as their Nodes. The manager must run in a pod of that
    /// cluster, and revokes a host whose Node is deleted. The Helm chart sets this key.
    pub kubernetes_service_account: String,
}

impl Default for HostsConfig {
    fn default() -> Self {
        Self {
            certificate_life: HumanDuration::from_secs(24 * 3600),
            kubernetes_service_account: String::new(),
        }
    }
}

impl Default for JobsConfig {
    fn default() -> Self {
        let keep_for = HumanDuration::from_secs(30 * 24 * 3600);
        Self { keep_for, keep_most: NonZeroU32::new(10_000).expect("not zero") }
    }
}

impl Default for Config {
    fn default() -> Self {
        let everywhere = |port| ListenConfig { listen: (Ipv4Addr::UNSPECIFIED, port).into() };
        Self {
            rest: everywhere(8080).into(),
            grpc: everywhere(65003),
            metrics: everywhere(8001),
            directory: "/var/lib/d7y/manager".into(),
            database: DatabaseConfig::default(),
            secrets: SecretsConfig::default(),
            initial_root_password: Secret::default(),
            ldap: LdapConfig::default(),
            keep_alive: KeepAliveConfig::default(),
            discovery: DiscoveryConfig::default(),
            peers: PeersConfig::default(),
            jobs: JobsConfig::default(),
            pending_pods: PendingPodsConfig::default(),
            new_nodes: NewNodesConfig::default(),
            warm_up: WarmUpConfig::default(),
            follow_file: None,
            hub: HubConfig::default(),
            hosts: HostsConfig::default(),
            cluster: ClusterConfig::default(),
            origin: OriginConfig::default(),
            pull_secrets: Vec::new(),
            log: LogConfig::default(),
            tracing: TracingConfig::default(),
            shutdown: ShutdownConfig::default(),
        }
    }
}

impl Config {
    /// The one hub, by either of its keys.
    pub fn hub_endpoint(&self) -> &str {
        let older = &self.pending_pods.hub_endpoint;
        if self.hub == HubConfig::default() && !older.is_empty() { older } else { &self.hub.endpoint }
    }
}

impl Default for RestConfig {
    fn default() -> Self {
        Config::default().rest
    }
}

impl From<ListenConfig> for RestConfig {
    fn from(ListenConfig { listen }: ListenConfig) -> Self {
        Self { listen, certificate: PathBuf::new(), key: PathBuf::new(), plaintext: false }
    }
}

impl Default for KeepAliveConfig {
    fn default() -> Self {
        Self { interval: HumanDuration::from_secs(5) }
    }
}

impl Default for DiscoveryConfig {
    fn default() -> Self {
        Self { refresh: HumanDuration::from_secs(30) }
    }
}

impl Validate for Config {
    fn validate(&self) -> Vec<Fault> {
        let mut faults: Vec<_> = self.log.validate().into_iter().map(|fault| fault.within("log")).collect();
        faults.extend(self.tracing.validate().into_iter().map(|fault| fault.within("tracing")));
        faults.extend(origin_faults(&self.origin.faults()));
        faults.extend(self.ldap.faults());
        faults.extend(self.database.fault());
        let mut require = |holds: bool, key: &'static str, problem: &str| {
            faults.extend((!holds).then(|| Fault::new(key, problem)));
        };
        let is_hub = d7y_origin::Hub::parse(&self.hub.endpoint).is_ok();
        require(is_hub, "hub.endpoint", "must be an http or https URL without a login or a query");
        let (least, most) = INTERVAL_LIMITS;
        let intervals =
            [("keepAlive.interval", self.keep_alive.interval), ("discovery.refresh", self.discovery.refresh)];
        for (key, interval) in intervals {
            let problem = format!("must be from {least:?} to {most:?}");
            require((least..=most).contains(&interval.get()), key, &problem);
        }
        let is_life = (LIFE_LIMITS.0..=LIFE_LIMITS.1).contains(&self.hosts.certificate_life.get());
        require(is_life, "hosts.certificateLife", "must be from 3s to 90d");
        let NewNodesConfig { hold, taint, .. } = &self.new_nodes;
        require(!hold || !taint.is_empty(), "newNodes.hold", "needs newNodes.taint");
        let account = &self.hosts.kubernetes_service_account;
        let is_account = account.is_empty() || account.split('/').map(str::is_empty).eq([false, false]);
        require(is_account, "hosts.kubernetesServiceAccount", "must be NAMESPACE/NAME");
        let (rest, grpc) = (("rest.listen", self.rest.listen), ("grpc.listen", self.grpc.listen));
        let metrics = ("metrics.listen", self.metrics.listen);
        for ((key, address), (user, taken)) in [(grpc, rest), (metrics, rest), (metrics, grpc)] {
            let is_free = address != taken || address.port() == 0;
            require(is_free, key, &format!("{address} is already used by {user}"));
        }
        let is_pair = self.rest.certificate.as_os_str().is_empty() == self.rest.key.as_os_str().is_empty();
        require(is_pair, "rest.certificate", "must be set together with rest.key; set both or neither");
        let key = self.secrets.key.expose();
        let is_key = key.is_empty() || Vault::new(key).is_ok();
        require(is_key, "secrets.key", "must be 64 hex digits; generate them with `openssl rand -hex 32`");
        let has_one_key = key.is_empty() || self.secrets.key_file.is_none();
        require(has_one_key, "secrets.keyFile", "conflicts with secrets.key; remove one of them");
        let password = self.initial_root_password.expose();
        let is_long = password.is_empty() || password.chars().count() >= MIN_PASSWORD_CHARS;
        require(
            is_long,
            "initialRootPassword",
            &format!("must have at least {MIN_PASSWORD_CHARS} characters"),
        );
        faults
    }
}

impl DatabaseConfig {
    fn fault(&self) -> Option<Fault> {
        let url = Some(self.url.expose()).filter(|url| !url.is_empty())?;
        if self.url_file.is_some() {
            return Some(Fault::new("database.urlFile", "conflicts with database.url; remove one of them"));
        }
        url.parse::<Location>().err().map(|error| Fault::new("database.url", error.to_string()))
    }
}

/// With their keys as the configuration has them.
pub(crate) fn origin_faults(faults: &[d7y_origin::ConfigFault]) -> Vec<Fault> {
    faults.iter().map(|fault| Fault::new(fault.key(), fault.problem()).within("origin")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_key_sets_the_hub() {
        let mut config = Config::default();
        assert_eq!(config.hub_endpoint(), d7y_origin::HUGGING_FACE);
        config.pending_pods.hub_endpoint = "https://older".into();
        assert_eq!(config.hub_endpoint(), "https://older");
        config.hub.endpoint = "https://hub".into();
        assert_eq!(config.hub_endpoint(), "https://hub");
    }

    #[test]
    fn all_faults_are_reported() {
        assert_eq!(Config::default().validate(), []);
        let metrics = ListenConfig { listen: Config::default().rest.listen };
        let mut config = Config { metrics, ..Config::default() };
        config.rest.key = "key.pem".into();
        config.keep_alive.interval = HumanDuration::from_secs(0);
        config.secrets = SecretsConfig { key: Secret::new("short"), key_file: Some("key".into()) };
        config.initial_root_password = Secret::new("1234567");
        let places: Vec<_> = config.validate().into_iter().map(|fault| fault.place).collect();
        let expected = [
            "keepAlive.interval",
            "metrics.listen",
            "rest.certificate",
            "secrets.key",
            "secrets.keyFile",
            "initialRootPassword",
        ];
        assert_eq!(places, expected);
    }
}
