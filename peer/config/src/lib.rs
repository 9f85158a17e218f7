//! The peer's configuration file, for the daemon and for the commands that read it.

mod daemon;
mod erofs_cache;
mod fault;
mod gossip;
mod labels;
mod local;
mod member;
mod mirror;
mod proxy;
mod rates;
mod s3;
mod topology;

pub use daemon::DAEMON;
pub use erofs_cache::ErofsCacheConfig;
use fault::fault_if;
pub use gossip::{GossipConfig, LayerTrust};
pub use local::LocalConfig;
pub use mirror::{MirrorConfig, OfflineConfig};
pub use proxy::{HubConfig, ProxyConfig, ProxyRule};
pub use rates::RatesConfig;
pub use s3::{ANY_BUCKET, S3Access, S3Config, S3Key, S3Store, is_bucket};
pub use topology::TopologyConfig;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use d7y_chassis::TracingConfig;
use d7y_chassis::config::{ApplicationConfig, ByteSize, Fault, HumanDuration, Secret, Validate};
use d7y_chassis::shutdown::ShutdownConfig;
use d7y_chassis::telemetry::LogConfig;
use d7y_identity::ClusterConfig;
use d7y_image::{IndexSigner, TrustedKeys};
use d7y_manager_client::ManagerConfig;
use d7y_origin::OriginConfig;
use d7y_peer_core::policy::SCHEDULERS_WORD;
use d7y_store::file_system_bytes;
use d7y_types::is_address;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The peer's role: a `node` runs containers, and a `seed` reads origins for the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Serves the containers of its own node, and passes on what it has.
    #[default]
    Node,
    /// Reads layers from their origin on behalf of the cluster.
    Seed,
}

#[derive(Debug, Clone, Default, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Config {
    pub log: LogConfig,
    pub tracing: TracingConfig,
    pub shutdown: ShutdownConfig,
    /// The peer's name, unique in the cluster and stable across restarts. If empty, the host name is used.
    pub peer_id: String,
    pub role: Role,
    /// Labels by which `d7y preheat --selector` chooses this peer, such as `gpu: a100`. At most 64, with the syntax of Kubernetes labels.
    /// The labels of a Kubernetes Node with the peer's name take precedence.
    pub labels: BTreeMap<String, String>,
    pub topology: TopologyConfig,
    pub store: StoreConfig,
    pub local: LocalConfig,
    pub transfer: TransferConfig,
    pub observability: ObservabilityConfig,
    pub scheduler: SchedulerConfig,
    /// With whom other peers, the scheduler and the manager have to share a secret.
    pub cluster: ClusterConfig,
    /// The manager that knows where the cluster's scheduler and seed peers are; what is set under `scheduler` and `seeds`
    /// comes first.
    pub manager: ManagerConfig,
    pub gossip: GossipConfig,
    /// Work without a scheduler, with the peers listed under `seeds`.
    pub standalone: bool,
    /// Seed peers to use when no scheduler answers, as the host:port of their `transfer.listen`.
    pub seeds: Vec<String>,
    pub origin: OriginConfig,
    pub mirror: MirrorConfig,
    pub proxy: ProxyConfig,
    pub hub: HubConfig,
    pub s3: S3Config,
    pub erofs_cache: ErofsCacheConfig,
    pub index_trust: IndexTrustConfig,
    pub access: AccessConfig,
    pub fetch: FetchConfig,
    pub rates: RatesConfig,
    /// Rate limits, quotas and priorities for files, by the application that requests them. Clients state their own application name, so
    /// these limits are not a security boundary.
    pub applications: Vec<ApplicationConfig>,
    pub shedding: SheddingConfig,
}

#[derive(Debug, Clone, Default, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct SheddingConfig {
    /// How late the peer's timers may fire, such as 50ms, before it counts as short of CPU. It then pauses new file downloads of low
    /// priority, and later those of normal priority. 0s disables load shedding.
    pub delay: HumanDuration,
}

#[derive(Debug, Clone, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct StoreConfig {
    /// Directory for chunks and indexes, on a local file system with sparse files. Each peer needs its own.
    pub directory: PathBuf,
    /// Maximum size of the store in bytes, including indexes and access traces. The least recently used layers are evicted first, and those of
    /// the node's images last. With 0, a node keeps the layers of its images until the images are removed; other content (preheated layers,
    /// files, and everything on a seed) may use three quarters of the file system. With any value, that other content is evicted to keep
    /// 256 MiB of the file system free. If all other layers are mounted, a layer that a container needs and no other peer has may exceed the limit.
    pub limit: ByteSize,
    /// Percent of the file system that the cache and preheats leave free, 0 to 90. The layers of the node's images may use it.
    /// Keep it 5 points above the kubelet's
    /// eviction threshold, or set 0 if the cache has its own disk. Default: 20 on a node, 0 on a seed.
    pub keep_free_percent: Option<u8>,
    pub scrub: ScrubConfig,
}

/// Reading what is on disk again, to find what the disk has changed, and to mend it.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ScrubConfig {
    /// Read rate of the periodic check of the cache for disk corruption, in bytes per second; 0 disables the check.
    pub rate: ByteSize,
    /// Time between the starts of two checks of the cache for disk corruption.
    pub interval: HumanDuration,
}

#[derive(Debug, Clone, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct TransferConfig {
    /// IP address and port on which this peer serves other peers.
    pub listen: SocketAddr,
    /// The host:port at which other peers reach `listen`. Needed if `listen` is a wildcard address. Write an IPv6 address in brackets.
    #[serde(deserialize_with = "d7y_types::deserialize_address")]
    pub advertise: String,
    /// Let the kernel encrypt uploads to other peers, so that they are sent with `sendfile`. Needs the kernel module `tls`; without it the
    /// peer warns once and encrypts them itself. Its effect on speed has not been measured.
    pub kernel_tls: bool,
}

#[derive(Debug, Clone, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ObservabilityConfig {
    /// IP addresses and ports that serve `/metrics` and `/healthy`.
    pub listen: Vec<SocketAddr>,
}

#[derive(Debug, Clone, Default, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct SchedulerConfig {
    /// host:port of the scheduler, or of several, separated by commas. A name may have several addresses. At most 16 addresses are used.
    #[serde(deserialize_with = "comma_separated")]
    pub address: String,
}

fn comma_separated<'de, D: serde::Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let advice = "write the addresses in one string, separated by commas";
    String::deserialize(from).map_err(|error| serde::de::Error::custom(format!("{error}; {advice}")))
}

impl SchedulerConfig {
    /// The entries of `address`.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.address.split(',').filter(|_| !self.address.is_empty()).map(str::trim)
    }
}

#[derive(Debug, Clone, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct IndexTrustConfig {
    /// Ed25519 key (a 32-byte seed in hex) that signs the indexes built here. If empty, `signingKeyFile` is used.
    pub signing_key: Secret,
    /// File with the seeds' signing key, which `d7y cluster init` creates. All hosts of the cluster trust indexes signed with it. If the
    /// file is missing, the peer generates its own key, which other peers trust only if their `publicKeys` list it.
    pub signing_key_file: PathBuf,
    /// Ed25519 public keys in hex whose indexes this node trusts, besides its own key and those in the cluster's secret file.
    pub public_keys: Vec<String>,
    /// Which peers are trusted for the content of a file that `d7y get` downloads: any peer of the `cluster`, or only those whose keys are
    /// `listed`. With `listed`, each node reads the origin itself if no seed is available. A digest given with the request is always
    /// verified over the whole file.
    pub files: FileTrust,
    /// Hosts of the registries in which `d7y image index` publishes indexes. A peer first requests a layer's published index, and uses it
    /// if a trusted key signed it, so that even the first start in the cluster is lazy. Costs one manifest request per layer and cluster.
    pub published_at: Vec<String>,
}

impl Default for IndexTrustConfig {
    fn default() -> Self {
        let (signing_key, public_keys, files, published_at) = Default::default();
        Self { signing_key, signing_key_file: "/etc/d7y/index.key".into(), public_keys, files, published_at }
    }
}

#[derive(Debug, Clone, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct AccessConfig {
    /// Which peers may download private layers and blobs from this peer: those that have `proven` their access at the registry, or all
    /// `members` of the cluster. If only the seeds have a login, set `members` on all peers.
    pub private_content: PrivateContent,
    /// How long new containers may use a cached private layer after the registry last confirmed this node's access. Access is checked again
    /// after half of this time. Running containers are not affected.
    pub proof_lifetime: HumanDuration,
}

/// The peers that are given private content.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PrivateContent {
    #[default]
    Proven,
    Members,
}

impl Default for AccessConfig {
    fn default() -> Self {
        Self {
            private_content: PrivateContent::Proven,
            proof_lifetime: HumanDuration::from_secs(7 * 24 * 3600),
        }
    }
}

/// Whose word is taken for files. Layers are mounted on the word of listed keys only.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FileTrust {
    #[default]
    Cluster,
    Listed,
}

#[derive(Debug, Clone, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct FetchConfig {
    /// Download the unread parts of every image, so that it becomes complete. With false, a node fetches only what containers read, and
    /// depends on its seed or registry for as long as it has the image. Seeds always download everything.
    pub background: bool,
    /// Time without progress from the cluster after which a node reads the origin itself. At least 1s. The node waits four times as long if
    /// the scheduler has told another peer to read the origin. If all peers have lost some data, the node that is chosen to download
    /// it again waits only a quarter of this time. Once a node has waited this long without reaching a scheduler or a seed, it does not
    /// wait for further images until one of them answers.
    pub origin_fallback_after: HumanDuration,
    /// zstd level with which this peer rebuilds lost chunks of the layers that 0.5.0 or earlier has stored compressed, 1 to 19.
    /// Keep the value that those layers were built with. New layers are stored without compression.
    pub zstd_level: i32,
    /// Fixed number of connections over which a layer above 16 MiB is downloaded, 1 to 16. With more than 1, every registry gets ranges
    /// unless `origin.parallelRanges` forbids that. Default: object storage gets up to 64 while they raise the rate, and other servers one.
    pub layer_connections: Option<u8>,
    /// While an HTTP origin is unreachable or answers 408, 429 or 5xx, give `d7y get` the node's last copy of a public file, with a warning.
    /// The file may have been changed or deleted since.
    pub serve_outdated_files: bool,
}

impl StoreConfig {
    fn faults(&self) -> impl Iterator<Item = Fault> {
        let is_small = (1..1 << 20).contains(&self.limit.as_u64());
        let limit =
            fault_if(is_small, "store.limit", "must be at least 1MiB, or 0 for a share of the file system");
        let floor =
            fault_if(self.keep_free_percent > Some(90), "store.keepFreePercent", "must be at most 90");
        limit.into_iter().chain(floor)
    }

    /// Whether nodes keep the layers of their images whatever the limit comes to.
    pub fn spares_images(&self) -> bool {
        self.limit.as_u64() == 0
    }

    /// What `limit` comes to on this disk. Asks the file system.
    pub fn limit_bytes(&self) -> u64 {
        self.limit_on(file_system_bytes(&self.directory).unwrap_or(u64::MAX))
    }

    /// What `limit` comes to on a file system of this size.
    pub fn limit_on(&self, file_system_bytes: u64) -> u64 {
        match self.limit.as_u64() {
            0 => file_system_bytes / 4 * 3,
            set => set,
        }
    }
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            directory: "/var/lib/d7y/peer".into(),
            limit: ByteSize::bytes(0),
            keep_free_percent: None,
            scrub: ScrubConfig::default(),
        }
    }
}

impl Default for ScrubConfig {
    fn default() -> Self {
        Self { rate: ByteSize::mib(8), interval: HumanDuration::from_secs(24 * 3600) }
    }
}

impl Default for TransferConfig {
    fn default() -> Self {
        Self { listen: (Ipv4Addr::UNSPECIFIED, 4000).into(), advertise: String::new(), kernel_tls: false }
    }
}

impl Default for ObservabilityConfig {
    fn default() -> Self {
        Self { listen: vec![(Ipv4Addr::UNSPECIFIED, 4002).into(), (Ipv4Addr::UNSPECIFIED, 4003).into()] }
    }
}

impl Default for FetchConfig {
    fn default() -> Self {
        Self {
            background: true,
            origin_fallback_after: HumanDuration::from_secs(10),
            zstd_level: 3,
            layer_connections: None,
            serve_outdated_files: false,
        }
    }
}

impl Config {
    /// The keys under `origin`, with the addresses at which this peer would only find itself.
    pub fn origins(&self) -> OriginConfig {
        OriginConfig { own_mirror: self.mirror.listen, own_proxy: self.proxy.listen, ..self.origin.clone() }
    }

    /// Holds the certificate that clients of the proxy have to trust.
    pub fn proxy_ca_file(&self) -> PathBuf {
        self.proxy.ca_file.clone().unwrap_or_else(|| self.store.directory.join("proxy-ca.crt"))
    }

    /// Holds the manager's last answer.
    pub fn discovered_file(&self) -> PathBuf {
        self.store.directory.join("discovered.json")
    }
}

impl From<&Config> for OriginConfig {
    fn from(config: &Config) -> Self {
        config.origins()
    }
}

impl Validate for Config {
    fn validate(&self) -> Vec<Fault> {
        let mut faults = Vec::new();
        let problem = "a standalone peer has no scheduler; remove scheduler.address";
        faults.extend(fault_if(self.standalone && !self.scheduler.address.is_empty(), "standalone", problem));
        let problem = "a standalone peer has no manager; remove manager.address";
        faults.extend(fault_if(self.standalone && self.manager.is_set(), "standalone", problem));
        faults.extend(self.gossip_faults());
        faults.extend(self.log.validate().into_iter().map(|fault| fault.within("log")));
        faults.extend(self.tracing.validate().into_iter().map(|fault| fault.within("tracing")));
        faults.extend(origin_faults(&self.origin.faults()));
        faults.extend(self.manager.validate().into_iter().map(|fault| fault.within("manager")));
        faults.extend(self.proxy.validate().into_iter().map(|fault| fault.within("proxy")));
        faults.extend(self.hub.validate().into_iter().map(|fault| fault.within("hub")));
        faults.extend(self.s3.validate().into_iter().map(|fault| fault.within("s3")));
        let fits = (1..=100 * 366 * 24 * 3600).contains(&self.access.proof_lifetime.get().as_secs());
        faults.extend(fault_if(!fits, "access.proofLifetime", "must be between 1s and 100years"));
        faults.extend(self.rates.validate().into_iter().map(|fault| fault.within("rates")));
        faults.extend(self.applications.validate());
        let schedulers = self.scheduler.addresses().map(|address| ("scheduler.address", address));
        let advertised =
            Some(("transfer.advertise", &*self.transfer.advertise)).filter(|(_, a)| !a.is_empty());
        let seeds = self.seeds.iter().map(|seed| ("seeds", seed.as_str()));
        for (key, address) in schedulers.chain(advertised).chain(seeds) {
            let problem = format!("{address:?} is not of the form host:port");
            faults.extend(fault_if(!is_address(address), key, &problem));
        }
        let problem = format!(
            "other peers cannot connect to {:?}; write this host's own address or name, or leave it empty",
            self.transfer.advertise
        );
        faults.extend(fault_if(is_wildcard(&self.transfer.advertise), "transfer.advertise", &problem));
        faults.extend(self.mirror.validate());
        let key = self.index_trust.signing_key.expose();
        let is_bad = !key.is_empty() && IndexSigner::from_hex(key).is_err();
        let problem = "must be 64 hex digits; `openssl rand -hex 32` makes one";
        faults.extend(fault_if(is_bad, "indexTrust.signingKey", problem));
        let trusted = TrustedKeys::from_hex(self.index_trust.public_keys.iter().map(String::as_str));
        faults.extend(fault_if(trusted.is_err(), "indexTrust.publicKeys", "each must be 64 hex digits"));
        let is_bad = !(1..=19).contains(&self.fetch.zstd_level);
        faults.extend(fault_if(is_bad, "fetch.zstdLevel", "must be between 1 and 19"));
        let is_bad = self.fetch.layer_connections.is_some_and(|connections| !(1..=16).contains(&connections));
        faults.extend(fault_if(is_bad, "fetch.layerConnections", "must be between 1 and 16"));
        if self.fetch.origin_fallback_after.get() < SCHEDULERS_WORD {
            let problem = format!(
                "must be at least {SCHEDULERS_WORD:?}, to leave time to ask other peers; without \
                 scheduler, manager and seeds a node reads the origin at once"
            );
            faults.push(Fault::new("fetch.originFallbackAfter", problem));
        }
        faults.extend(self.store.faults().chain(self.topology.faults()).chain(labels::faults(&self.labels)));
        let is_short = self.store.scrub.interval.get() < Duration::from_secs(1);
        let problem = "must be at least 1s; to disable the scrub, set store.scrub.rate to 0";
        faults.extend(fault_if(is_short, "store.scrub.interval", problem));
        faults
    }
}

/// With their keys as the configuration has them.
pub fn origin_faults(faults: &[d7y_origin::ConfigFault]) -> Vec<Fault> {
    faults.iter().map(|fault| Fault::new(fault.key(), fault.problem()).within("origin")).collect()
}

/// An address to listen on, not one to connect to.
fn is_wildcard(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host.parse::<IpAddr>().is_ok_and(|host| host.is_unspecified()) || host == "*"
}

#[cfg(test)]
mod tests;
