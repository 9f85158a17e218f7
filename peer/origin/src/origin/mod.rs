//! [`Origin`] builds the clients from the configuration, and offers the operations on registries.

mod delegated;
mod faults;
mod logins;
pub mod parts;
pub mod passing;
pub mod ping;
pub mod public;
pub mod push;
pub mod ranged_blob;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use d7y_memory::MemoryBudget;
use d7y_types::{Expense, LayerRef, Sha256Digest};

use crate::config::{ConfigError, OriginConfig, RetryConfig};
use crate::error::OriginError;
use crate::net::addresses::Reach;
use crate::net::{BudgetTurns, Contact, Delegate, HostStats, Hosts, Proxies, RetryPolicy, Transport, Want};
use crate::registry::authorization::MAX_LIFE;
use crate::registry::blob::{BlobStream, Start};
use crate::registry::credentials::{CredentialStore, Environment, Login, default_docker_config};
use crate::registry::endpoints::{Endpoint, Registries, check_repository, host_in_urls};
use crate::registry::fetch::MAX_DOCUMENT_BYTES;
use crate::registry::grant::{PullAccess, PullToken};
use crate::registry::helper::Helpers;
use crate::registry::providers::KubeletProviders;
use crate::registry::{Capability, Fetcher, Object, ObjectAsk, Route, Target, Tokens};
use crate::tree::disk::FileRoots;
use crate::web::access::FileAccess;

/// The last manifest for each registry, repository and tag or digest.
type KnownManifests = parking_lot::Mutex<lru::LruCache<String, (Sha256Digest, Vec<u8>)>>;

/// A client of registries: one per daemon, cheap to clone. Connections, tokens and counters are shared.
#[derive(Debug, Clone)]
pub struct Origin {
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) registries: Arc<Registries>,
    pub(crate) retry: RetryConfig,
    pub(crate) config: Arc<OriginConfig>,
    pub(crate) file_roots: Arc<FileRoots>,
    /// For URLs that other peers name; made when the first does.
    pub(crate) strangers: Arc<OnceLock<Option<Arc<Registries>>>>,
    /// The same for URLs that the authors of pods name.
    pub(crate) of_pods: Arc<OnceLock<Option<Arc<Registries>>>>,
    /// The same for clients of the proxy, with connections of its own: no layer waits for theirs.
    pub(crate) proxied: Arc<OnceLock<Option<Origin>>>,
    /// Registries, too, are asked by the clients of `strangers`.
    pub(crate) is_for_strangers: bool,
    /// Of blobs, as in `RetryPolicy`.
    pub(crate) bulk_expense: Expense,
    pub(crate) caller_retries: bool,
    pub(crate) contact: Option<Contact>,
    pub(crate) image: Option<Sha256Digest>,
    pub(crate) known_manifests: Option<Arc<KnownManifests>>,
    /// See [`Self::through`].
    pub(crate) delegate: Option<Arc<dyn Delegate>>,
}

impl Origin {
    /// Reads the certificate authorities; credentials are read when they are needed.
    ///
    /// # Errors
    /// All faults of the configuration together.
    pub fn new(config: OriginConfig) -> Result<Self, ConfigError> {
        Self::in_environment(config, &own_variable)
    }

    /// As the process would read that has this environment: proxies, and where credentials are.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn in_environment(config: OriginConfig, variable: Environment<'_>) -> Result<Self, ConfigError> {
        Self::within(Reach::of(&config), config, variable, None)
    }

    /// The same for names that strangers choose: loopback, link-local, multicast and clouds' metadata are refused unless
    /// the configuration names the host.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn guarded(config: OriginConfig) -> Result<Self, ConfigError> {
        Self::within(Reach::Guarded(config.hosts()), config, &own_variable, None)
    }

    /// It shares the budgets and the memory of a `parent`.
    fn within(
        reach: Reach,
        config: OriginConfig,
        variable: Environment<'_>,
        parent: Option<&Self>,
    ) -> Result<Self, ConfigError> {
        let faults = config.faults();
        if !faults.is_empty() {
            return Err(ConfigError(faults));
        }
        let proxies = Proxies::new(config.proxy.as_deref(), variable).but(config.own_proxy).within(reach);
        let registries = Registries::new(&config, &proxies)?;
        let helper_limit = config.timeouts.credential_helper.get();
        let helpers = Helpers::from_env(helper_limit, &config.credential_helper_env);
        let docker_config = config.docker_config.clone().or_else(|| default_docker_config(variable));
        let slots = usize::try_from(config.max_connections_per_host.get()).expect("u32 fits in usize");
        let classes = config.parallel_ranges.iter().map(|(host, class)| (host_in_urls(host), *class));
        let transport = Arc::new(Transport {
            hosts: Hosts::new(slots, parent.map(Self::memory).cloned().unwrap_or_default()),
            pulls: Default::default(),
            resets: Default::default(),
            pauses: Default::default(),
            parallel_ranges: classes.collect(),
            budgets: parent.map(Self::budgets).cloned().unwrap_or_default(),
            timeouts: config.timeouts.clone(),
            proxies,
            max_retry_after: config.retry.max_retry_after.get(),
        });
        let mut tokens = Tokens::new(transport.clone(), CredentialStore::new(docker_config, helpers));
        if config.uses_kubelet_providers {
            tokens.providers = KubeletProviders::from_env(variable, helper_limit);
        }
        Ok(Self {
            fetcher: Arc::new(Fetcher::new(transport, tokens)),
            registries: Arc::new(registries),
            retry: config.retry.clone(),
            file_roots: Arc::new(FileRoots::new(&config.file_roots)),
            config: Arc::new(config),
            strangers: Arc::default(),
            proxied: Arc::default(),
            of_pods: Arc::default(),
            is_for_strangers: false,
            bulk_expense: Expense::Download,
            caller_retries: false,
            contact: None,
            image: None,
            known_manifests: None,
            delegate: None,
        })
    }

    /// The same logins and tokens, for registries that other machines name: these are reached as by [`Self::guarded`].
    #[must_use]
    pub fn for_strangers(&self) -> Self {
        Self { is_for_strangers: true, ..self.clone() }
    }

    /// The same origin for a blob that is read with this access.
    ///
    /// # Errors
    /// A file of certificate authorities cannot be read any more.
    pub fn for_access(&self, access: &FileAccess) -> Result<Self, OriginError> {
        if !access.of_pod {
            return Ok(self.clone());
        }
        Ok(Self { registries: self.registries_for(access)?, is_for_strangers: false, ..self.clone() })
    }

    /// The same origin for blobs that containers wait for: they need no connection of the cluster's budget, and a silent
    /// response is replaced within their deadline.
    #[must_use]
    pub fn for_containers(&self) -> Self {
        Self { bulk_expense: Expense::Request, ..self.clone() }
    }

    /// The same origin for the layers of the image with this manifest. They do not wait for the downloads of other images.
    #[must_use]
    pub fn for_image(&self, manifest: Sha256Digest) -> Self {
        Self { image: Some(manifest), ..self.clone() }
    }

    /// The same origin for a caller that retries failed reads itself. A registry's server error before the first byte is not retried
    /// here, because the two loops would multiply the requests. The same holds when [`Self::open_blob`] is throttled for a short time.
    #[must_use]
    pub fn for_retrying_caller(&self) -> Self {
        Self { caller_retries: true, ..self.clone() }
    }

    /// The same origin for a caller that has an alternative to waiting minutes for the reset of a quota.
    #[must_use]
    pub fn without_quota_waits(&self) -> Self {
        Self {
            retry: RetryConfig { max_quota_wait: Duration::ZERO.into(), ..self.retry.clone() },
            ..self.clone()
        }
    }

    /// The latest reset of a quota for which reads have waited. It may have passed.
    pub fn quota_reset(&self) -> Option<std::time::Instant> {
        self.fetcher.transport.resets.latest().map(Into::into)
    }

    /// The same, with the outcome of each request noted in `contact`.
    pub fn noting(&self, contact: &Contact) -> Self {
        Self { contact: Some(contact.clone()), ..self.clone() }
    }

    /// The cluster's budgets, which all that this origin asks by itself keeps to.
    pub fn budgets(&self) -> &Arc<BudgetTurns> {
        &self.fetcher.transport.budgets
    }

    /// The budget from which ranges reserve their memory. The rest of the process uses it too.
    pub fn memory(&self) -> &MemoryBudget {
        &self.fetcher.transport.hosts.memory
    }

    /// Clients that reach only the hosts which this access allows.
    pub(crate) fn registries_for(&self, access: &FileAccess) -> Result<Arc<Registries>, OriginError> {
        let kept = match access {
            FileAccess { of_pod: true, .. } => &self.of_pods,
            FileAccess { of_stranger: true, .. } => &self.strangers,
            _ => return Ok(self.registries.clone()),
        };
        let make = || {
            let proxies = self.fetcher.transport.proxies.within(access.reach(&self.config)?);
            Registries::new(&self.config, &proxies).ok().map(Arc::new)
        };
        kept.get_or_init(make).clone().ok_or_else(missing_ca)
    }

    pub(crate) fn for_proxy(&self) -> Result<&Self, OriginError> {
        let make = || self.with_reach(Reach::Elsewhere(self.config.hosts()), (*self.config).clone());
        self.proxied.get_or_init(make).as_ref().ok_or_else(missing_ca)
    }

    pub(crate) fn with_reach(&self, reach: Reach, config: OriginConfig) -> Option<Self> {
        Self::within(reach, config, &own_variable, Some(self)).ok()
    }

    /// Starts to read the blob of `layer` at byte `offset`. An offset at the end gives an empty stream, without asking
    /// anybody.
    ///
    /// # Errors
    /// Only what retrying did not or could not mend.
    pub async fn open_blob(&self, layer: &LayerRef, offset: u64) -> Result<BlobStream, OriginError> {
        let route = self.route(&layer.registry, &layer.repository, Capability::Pull).await?;
        BlobStream::open(self.fetcher.clone(), layer.clone(), route, Start { offset, ..Start::default() })
            .await
    }

    /// As [`Self::open_blob`] from the beginning, and of the registry itself where it is reached: one of the mirrors has sent what is not
    /// the blob, or may have.
    ///
    /// # Errors
    /// As [`Self::open_blob`].
    pub async fn open_blob_at_registry(&self, layer: &LayerRef) -> Result<BlobStream, OriginError> {
        let route = self.route(&layer.registry, &layer.repository, Capability::Pull).await?.registry_first();
        BlobStream::open(self.fetcher.clone(), layer.clone(), route, Start::default()).await
    }

    /// True while the registry itself is sending a blob of this repository, or this blob waits for other seeds' downloads. Requests
    /// without a response do not count, because this peer's route may be broken.
    pub fn is_behind_others(&self, layer: &LayerRef) -> bool {
        self.fetcher.transport.pulls.is_behind_others(layer)
    }

    /// True while the download of this blob waits behind others of its repository.
    pub fn is_queued(&self, layer: &LayerRef) -> bool {
        self.fetcher.transport.pulls.is_queued(layer)
    }

    /// Asks whether this node, with its own credentials, may read the blob of `layer`, without reading it.
    ///
    /// # Errors
    /// As [`Self::open_blob`]; [`OriginError::Unauthorized`] and [`OriginError::NotFound`] are final answers.
    pub async fn probe(&self, layer: &LayerRef) -> Result<(), OriginError> {
        let route = self.route(&layer.registry, &layer.repository, Capability::Pull).await?;
        let ask = ObjectAsk { object: Object::Blob(layer.digest), want: Want::Head };
        let head = async |target: Target<'_>, retry_policy: &mut _| {
            self.fetcher.get(target, ask, retry_policy).await
        };
        route.run(&layer.repository, head).await.map(drop)
    }

    /// The same origin with a login for one registry that comes before what is configured. Connections are shared,
    /// tokens are not.
    pub fn logged_in(&self, registry: &str, login: Login) -> Self {
        self.with_tokens(self.fetcher.tokens.with(registry, login))
    }

    fn with_tokens(&self, tokens: Tokens) -> Self {
        Self { fetcher: Arc::new(Fetcher::new(self.fetcher.transport.clone(), tokens)), ..self.clone() }
    }

    /// Takes a login that is for one repository only. It comes before what is configured, until the registry refuses it, and is tried
    /// again if the configured credentials are refused too. Another one for the same repository replaces it.
    pub fn log_in(&self, registry: &str, repository: &str, login: Login) {
        self.fetcher.tokens.log_in(registry, repository, login);
    }

    /// Gets a token with the login of [`Self::log_in`] before a read needs it. That read reports any failure, so this does not retry.
    pub async fn prepare_login(&self, registry: &str, repository: &str, version: &str) {
        let Ok(route) = self.route(registry, repository, Capability::Pull).await else { return };
        let prepare = async |target: Target<'_>, retry_policy: &mut _| {
            let _ = self.fetcher.prepare_pull_login(target, Object::Manifest(version), retry_policy).await;
            Ok(())
        };
        let _ = route.run(repository, prepare).await;
    }

    /// The access that others need to read `repository`, which this origin can read: a token that is good for nothing else, where
    /// the registry issues such tokens. `manifest` is the digest of an image there, on which it is tried.
    ///
    /// # Errors
    /// As [`Self::probe`].
    pub async fn pull_access(
        &self,
        registry: &str,
        repository: &str,
        manifest: Sha256Digest,
    ) -> Result<PullAccess, OriginError> {
        if let Some(delegate) = &self.delegate {
            return self.borrow_token(delegate, registry, repository, manifest).await;
        }
        self.pull_access_by(registry, repository, Object::Manifest(&manifest.to_string())).await
    }

    /// The same for the repository of a layer, on which it is tried.
    ///
    /// # Errors
    /// As [`Self::probe`].
    pub async fn pull_access_to(&self, layer: &LayerRef) -> Result<PullAccess, OriginError> {
        self.pull_access_by(&layer.registry, &layer.repository, Object::Blob(layer.digest)).await
    }

    async fn pull_access_by(
        &self,
        registry: &str,
        repository: &str,
        object: Object<'_>,
    ) -> Result<PullAccess, OriginError> {
        let route = self.route(registry, repository, Capability::Pull).await?.registry_only();
        route
            .run(repository, async |at, retry_policy| {
                self.fetcher.pull_access(at, object, retry_policy).await
            })
            .await
    }

    /// Takes a token for one repository that somebody else obtained. It goes to this registry only, before what this
    /// node's own credentials bring, until it ends or is refused. Another one for the same repository replaces it.
    pub fn grant(&self, registry: &str, repository: &str, token: PullToken) {
        self.fetcher.tokens.grant(registry, repository, token);
    }

    /// The same, unless there is one that lives: for tokens from peers that may say anything.
    pub fn grant_if_none(&self, registry: &str, repository: &str, token: PullToken) {
        if !self.fetcher.tokens.is_granted(registry, repository) {
            self.grant(registry, repository, token);
        }
    }

    /// Takes the `Authorization` with which the registry has just let a program of this node into a repository.
    pub fn lend(&self, registry: &str, repository: &str, authorization: &str) {
        // A header does not say how long its token lives.
        match PullToken::new(authorization, MAX_LIFE) {
            Some(token) => self.grant(registry, repository, token),
            None => self.log_in(registry, repository, Login::shown(authorization)),
        }
    }

    /// The index or manifest that a tag or digest names, unverified.
    pub(crate) async fn manifest(
        &self,
        registry: &str,
        repository: &str,
        name: &str,
    ) -> Result<Vec<u8>, OriginError> {
        let object = Object::Manifest(name);
        let route = self.route(registry, repository, object.capability()).await?;
        let read = async |target: Target<'_>, retry_policy: &mut _| {
            let reply =
                self.fetcher.get(target, ObjectAsk { object, want: Want::From(0) }, retry_policy).await?;
            reply.body.read_document(MAX_DOCUMENT_BYTES, retry_policy).await
        };
        route.run(repository, read).await
    }

    /// Statistics of the requests to each host since the start, sorted by host name.
    pub fn stats(&self) -> Vec<HostStats> {
        self.fetcher.transport.hosts.stats()
    }

    pub(crate) fn retry_policy(&self) -> RetryPolicy {
        RetryPolicy::new(self.retry.clone(), self.config.timeouts.no_progress.get())
    }

    /// The hosts to ask for a request that needs this capability. The registry itself always counts as having it.
    pub(crate) async fn route(
        &self,
        registry: &str,
        repository: &str,
        capability: Capability,
    ) -> Result<Route, OriginError> {
        check_repository(repository)?;
        let access = FileAccess { of_stranger: self.is_for_strangers, ..FileAccess::default() };
        let registries = self.registries_for(&access)?;
        registries.certs.refresh().await;
        let mut retry_policy = self.retry_policy();
        (retry_policy.bulk_expense, retry_policy.caller_retries) = (self.bulk_expense, self.caller_retries);
        retry_policy.contact = self.contact.clone();
        let mut endpoints = registries.endpoints(registry)?;
        let itself = endpoints.pop();
        if let (Some(delegate), Some(itself)) = (&self.delegate, &itself) {
            return Ok(Route::new(vec![itself.through(delegate.clone())], None, retry_policy));
        }
        endpoints.retain(|mirror| !mirror.lacks.contains(&capability));
        endpoints.extend(itself);
        // Who has answered at a port is there, though not at this moment.
        let answers = |endpoint: &Endpoint| self.fetcher.transport.hosts.has_answered(&endpoint.name);
        let elsewhere = registries.elsewhere(registry).filter(|_| !endpoints.last().is_some_and(answers));
        Ok(Route::new(endpoints, elsewhere, retry_policy))
    }
}

pub(crate) fn missing_ca() -> OriginError {
    OriginError::Url("a certificate file that origin.registries names no longer exists".into())
}

fn own_variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::resume::Retry;
    use crate::registry::route::tests::refused;

    /// With half of the attempts, a read gave up on a restarting registry after about a second.
    #[tokio::test]
    async fn trying_both_ports_counts_as_one_attempt() {
        let retry = RetryConfig { initial_delay: Duration::from_millis(1).into(), ..RetryConfig::default() };
        let origin = Origin::new(OriginConfig { retry, ..OriginConfig::default() }).unwrap();
        let mut route = origin.route("localhost", "app", Capability::Pull).await.unwrap();
        let mut asked = vec![route.next().await.unwrap().0.name.clone()];
        while route.after(refused()).is_ok() {
            asked.push(route.next().await.unwrap().0.name.clone());
        }
        assert_eq!(asked, ["localhost", "localhost:5000"].repeat(6));
    }

    #[tokio::test]
    async fn a_registry_is_unreachable_only_when_no_request_leaves() {
        use crate::testing::{FakeRegistry, Turn};
        // Bound and not listening, so it refuses connections.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let (closed, registry) = (socket.local_addr().unwrap().to_string(), FakeRegistry::start().await);
        let layer = registry.add_blob("app", vec![0; 10]);
        registry.always(Turn::Redirect(format!("http://{closed}/")));
        let retry = RetryConfig { initial_delay: Duration::from_millis(1).into(), ..RetryConfig::default() };
        let origin = Origin::new(OriginConfig { retry, ..OriginConfig::default() }).unwrap();
        for (name, is_unreachable) in [(closed, true), (registry.host(), false)] {
            let (layer, contact) =
                (d7y_types::LayerRef { registry: name, ..layer.clone() }, Default::default());
            let opened = origin.noting(&contact).open_blob(&layer, 0).await;
            assert!(matches!(opened, Err(OriginError::Connect { .. })));
            assert_eq!(contact.is_unreachable(), is_unreachable);
        }
    }

    /// It was started again while a layer was read, and the rest was asked for at a port where others listen.
    #[tokio::test]
    async fn a_registry_that_has_answered_is_asked_where_it_has() {
        let retry = RetryConfig { initial_delay: Duration::from_millis(1).into(), ..RetryConfig::default() };
        let origin = Origin::new(OriginConfig { retry, ..OriginConfig::default() }).unwrap();
        origin
            .fetcher
            .transport
            .hosts
            .get("localhost")
            .has_answered
            .store(true, std::sync::atomic::Ordering::Relaxed);
        let mut route = origin.route("localhost", "app", Capability::Pull).await.unwrap();
        for _ in 0..3 {
            assert_eq!(route.next().await.unwrap().0.name, "localhost");
            route.after(refused()).unwrap();
        }
    }
}
