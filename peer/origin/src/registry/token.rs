//! `Tokens` exchanges credentials for a registry's bearer tokens (`service`), and caches them for each `Target` until they expire.
//!
//! `early` logs in before the first request to a private repository. `PullLogin` keeps a pull's login while its image is incomplete.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use http::{HeaderMap, StatusCode};
use lru::LruCache;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout};

use crate::error::{CredentialError, Detail, FEW, OriginError, Speaker, Wait};
use crate::net::{RetryPolicy, Transport};
use crate::registry::authorization::{Authorization, MAX_LIFE, sensitive};
use crate::registry::challenge::{Bearer, Challenge};
use crate::registry::credentials::{CredentialStore, Login};
use crate::registry::endpoints::Endpoint;
use crate::registry::grant::{PullAccess, PullToken};
use crate::registry::logged_in::LoggedIn;
use crate::registry::providers::KubeletProviders;

mod early;
mod pull_login;
mod service;

use pull_login::{PullLogin, REFUSAL_LIFE};
use service::basic;

/// Repositories whose tokens are kept.
const MAX_TOKENS: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");
/// Hosts whose challenges are kept.
const MAX_HOSTS: NonZeroUsize = NonZeroUsize::new(32).expect("not zero");
/// The longest wait for another request to fetch the repository's token. A request that stalls must not hold up the others.
const FIRST_REQUEST_WAIT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Key {
    endpoint: String,
    repository: String,
}

#[derive(Debug, Default)]
struct TokenSlot {
    /// One dance per repository at a time; the others wait and take its result.
    turn: Arc<tokio::sync::Mutex<()>>,
    latest: Mutex<Option<Latest>>,
    /// Tokens in a row that were refused though their service had just made them.
    stale: AtomicU32,
    /// Held by the one request that goes without a token to get the challenge.
    first: Arc<tokio::sync::Mutex<()>>,
    /// The registry did not challenge the last request without a token.
    is_open: AtomicBool,
    /// The failure of the credential helper, if the last lookup of credentials failed there.
    helper_failure: Mutex<Option<OriginError>>,
}

/// The outcome of the last token exchange, with the challenge and the credentials that it used.
#[derive(Debug)]
struct Latest {
    challenge: Challenge,
    credentials: Option<Login>,
    outcome: Result<Authorization, CachedRefusal>,
}

#[derive(Debug)]
struct CachedRefusal {
    error: OriginError,
    until: Instant,
}

/// Exchanges credentials for tokens and keeps them while they live. All requests are pulls, so host and repository
/// determine the scope.
#[derive(Debug)]
pub(crate) struct Tokens {
    transport: Arc<Transport>,
    pub store: CredentialStore,
    slots: Mutex<LruCache<Key, Arc<TokenSlot>>>,
    /// The last challenge of each host, without its scope.
    challenges: Mutex<LruCache<String, Challenge>>,
    /// Tokens that others obtained for us.
    granted: Mutex<LruCache<Key, PullToken>>,
    /// For one repository each.
    logins: Mutex<LruCache<Key, PullLogin>>,
    /// True when these tokens are a visitor's, who is given nothing that is configured here for the registries.
    are_a_visitors: bool,
    pub logged_in: LoggedIn,
    /// Asked if `store` has no login.
    pub providers: Option<KubeletProviders>,
}

/// The endpoint and the repository that a token is for.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    pub endpoint: &'a Endpoint,
    pub repository: &'a str,
}

impl Tokens {
    pub fn new(transport: Arc<Transport>, store: CredentialStore) -> Self {
        let (slots, granted) = (Mutex::new(LruCache::new(MAX_TOKENS)), Mutex::new(LruCache::new(MAX_TOKENS)));
        Self {
            transport,
            store,
            slots,
            challenges: Mutex::new(LruCache::new(MAX_HOSTS)),
            granted,
            logins: Mutex::new(LruCache::new(MAX_TOKENS)),
            are_a_visitors: false,
            logged_in: LoggedIn::default(),
            providers: None,
        }
    }

    /// Tokens of their own, for a login that comes before those that are known.
    pub fn with(&self, registry: &str, credentials: Login) -> Self {
        Self::new(self.transport.clone(), self.store.with(registry, credentials))
    }

    /// Tokens for somebody else, by his login or none.
    pub fn for_visitor(&self, registry: &str, login: Option<Login>) -> Self {
        let nobody = self.store.of_nobody();
        let store = login.map(|login| nobody.with(registry, login));
        Self { are_a_visitors: true, ..Self::new(self.transport.clone(), store.unwrap_or(nobody)) }
    }

    /// The authorization from the last token exchange for this repository, until it expires.
    pub fn current(&self, target: Target<'_>) -> Option<Authorization> {
        self.slot(target).authorization()
    }

    /// Lets one request at a time go without a token, so that concurrent requests cost one 401 and not one each. The caller holds the
    /// permit until it has a token. Returns `None` when the caller need not hold up other requests.
    pub async fn go_first(&self, target: Target<'_>) -> Option<OwnedMutexGuard<()>> {
        let slot = self.slot(target);
        let needs_token = || slot.authorization().is_none() && !slot.is_open.load(Ordering::Relaxed);
        if !needs_token() {
            return None;
        }
        let permit = timeout(FIRST_REQUEST_WAIT, slot.first.clone().lock_owned()).await.ok()?;
        needs_token().then_some(permit)
    }

    /// Records whether the registry answered a request without a token without a challenge.
    pub fn note_open(&self, target: Target<'_>, is_open: bool) {
        self.slot(target).is_open.store(is_open, Ordering::Relaxed);
    }

    /// Replaces the refusal of an anonymous request with the failure of the credential helper, which is its cause.
    pub fn explain(&self, target: Target<'_>, error: OriginError) -> OriginError {
        let failure = self.slot(target).helper_failure.lock().clone();
        failure.filter(|_| matches!(error, OriginError::Unauthorized { .. })).unwrap_or(error)
    }

    /// A better header than `rejected`, after a 401 with `challenge`.
    pub async fn renew(
        &self,
        target: Target<'_>,
        challenge: &Challenge,
        rejected: Option<&Authorization>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Authorization, OriginError> {
        let slot = self.slot(target);
        let limit = self.transport.timeouts.short_response();
        let _turn = retry_policy.run(&target.endpoint.name, Wait::Token, limit, slot.turn.lock()).await?;
        if let Some(latest) = slot.authorization().filter(|latest| Some(latest) != rejected) {
            return Ok(latest);
        }
        let granted = self.granted_token(target).map(|token| token.authorization().clone());
        if let Some(granted) = granted.filter(|granted| Some(granted) != rejected) {
            self.logged_in.note(target.repository);
            slot.keep(challenge, None, &Ok(granted.clone()));
            return Ok(granted);
        }
        loop {
            let used_pull_login = self.uses_pull_login(target);
            let credentials = self.credentials(target).await?;
            let outcome = match slot.check(&credentials) {
                Ok(()) => {
                    if credentials.is_some() {
                        self.logged_in.note(target.repository);
                    }
                    let outcome = self.dance(target, challenge, credentials.clone(), retry_policy).await;
                    let outcome = outcome.map(|made| Authorization { is_of_pull: used_pull_login, ..made });
                    slot.keep(challenge, credentials.clone(), &outcome);
                    outcome
                }
                Err(refused) => Err(refused),
            };
            if !outcome.as_ref().is_err_and(refuses_login) {
                return outcome;
            }
            self.switch_login(target, &credentials);
            if used_pull_login == self.uses_pull_login(target) {
                return outcome;
            }
        }
    }

    /// Switches between the login of a pull and the configured credentials after a refusal. A concurrent request may have switched
    /// already, so callers ask [`Self::uses_pull_login`] whether other credentials are next.
    fn switch_login(&self, target: Target<'_>, refused: &Option<Login>) {
        if self.logins.lock().peek_mut(&Key::of(target)).is_some_and(|login| login.switch(refused.as_ref())) {
            tracing::warn!(
                registry = target.endpoint.name,
                repository = target.repository,
                "the image pull's credentials were refused; trying this node's own credentials, if it has any"
            );
        }
    }

    /// True when the repository has the login of a pull that is not suspended. It comes before the configured credentials.
    pub fn uses_pull_login(&self, target: Target<'_>) -> bool {
        self.logins.lock().peek(&Key::of(target)).and_then(PullLogin::active).is_some()
    }

    /// Resumes the login of a pull if its pause has ended. Returns the challenge to answer if that login can be tried now.
    pub fn resume_pull_login(&self, target: Target<'_>) -> Option<Challenge> {
        self.logins.lock().peek_mut(&Key::of(target))?.resume();
        let challenge = self.slot(target).latest.lock().as_ref()?.challenge.clone();
        self.uses_pull_login(target).then_some(challenge)
    }

    /// Returns the last challenge if something other than `rejected` can be sent: a new token, credentials that have changed, or the
    /// fallback for the login of a pull.
    pub async fn way_back(
        &self,
        target: Target<'_>,
        rejected: &Authorization,
    ) -> Result<Option<Challenge>, OriginError> {
        let credentials = self.credentials(target).await?;
        let slot = self.slot(target);
        let latest = slot.latest.lock();
        let changed = |latest: &&Latest| {
            matches!(latest.challenge, Challenge::Bearer(_))
                || latest.credentials != credentials
                || rejected.is_of_pull
                || latest.outcome.as_ref().is_ok_and(|newer| newer.header != rejected.header)
        };
        Ok(latest.as_ref().filter(changed).map(|latest| latest.challenge.clone()))
    }

    /// The authorization from [`Self::renew`] was refused with `error`. A token is made anew a few times; else the same credentials
    /// are not tried again for a while.
    pub fn refuse(&self, target: Target<'_>, rejected: &Authorization, error: OriginError) -> OriginError {
        let slot = self.slot(target);
        let mut latest = slot.latest.lock();
        let is_latest = |latest: &&mut Latest| latest.outcome.as_ref().ok() == Some(rejected);
        let Some(latest_one) = latest.as_mut().filter(is_latest) else { return made_anew(error, rejected) };
        let again = made_anew(error.clone(), rejected);
        if again.is_transient() && slot.stale.fetch_add(1, Ordering::Relaxed) + 1 < FEW {
            *latest = None;
            return again;
        }
        slot.stale.store(0, Ordering::Relaxed);
        latest_one.outcome =
            Err(CachedRefusal { error: error.clone(), until: Instant::now() + REFUSAL_LIFE });
        self.switch_login(target, &latest_one.credentials);
        error
    }

    /// The authorization from [`Self::renew`] was accepted.
    pub fn taken(&self, target: Target<'_>) {
        self.slot(target).stale.store(0, Ordering::Relaxed);
        if let Some(login) = self.logins.lock().peek_mut(&Key::of(target)) {
            login.reset_pause();
        }
    }

    /// Takes a token for a repository of the registry that image names call `registry`. It comes before what this
    /// node's own credentials bring, until the registry refuses it.
    pub fn grant(&self, registry: &str, repository: &str, token: PullToken) {
        self.granted.lock().put(Key::named(registry, repository), token);
    }

    pub fn log_in(&self, registry: &str, repository: &str, credentials: Login) {
        self.logins.lock().put(Key::named(registry, repository), PullLogin::new(credentials));
    }

    pub fn is_granted(&self, registry: &str, repository: &str) -> bool {
        let granted = self.granted.lock();
        granted.peek(&Key::named(registry, repository)).is_some_and(|token| !token.life().is_zero())
    }

    pub fn granted_token(&self, target: Target<'_>) -> Option<PullToken> {
        let mut granted = self.granted.lock();
        granted.get(&Key::of(target)).filter(|token| !token.life().is_zero()).cloned()
    }

    /// True when `rejected` was a granted token; it is not tried again then.
    pub fn withdraw(&self, target: Target<'_>, rejected: &Authorization) -> bool {
        let mut granted = self.granted.lock();
        let known = granted.peek(&Key::of(target)).is_some_and(|token| token.authorization() == rejected);
        if known {
            granted.pop(&Key::of(target));
        }
        known
    }

    /// True when anybody is logged in to the registry here.
    pub async fn has_login(&self, target: Target<'_>) -> Result<bool, OriginError> {
        Ok(self.credentials(target).await?.is_some())
    }

    /// Requests a token for pulls from this repository, whatever the challenge asks for. The service may grant more.
    pub async fn exchange(
        &self,
        target: Target<'_>,
        challenge: &Challenge,
        retry_policy: &mut RetryPolicy,
    ) -> Result<PullAccess, OriginError> {
        loop {
            let used_pull_login = self.uses_pull_login(target);
            let credentials = self.credentials(target).await?;
            let token = match (challenge, &credentials) {
                (_, None) => return Ok(PullAccess::Own),
                (_, Some(Login::Authorization(header))) => Ok(PullToken::new(header, MAX_LIFE)),
                (Challenge::Basic, Some(_)) => Ok(None),
                (Challenge::Bearer(bearer), Some(login)) => {
                    let bearer = Bearer { scope: None, ..bearer.clone() };
                    let issued = self.fetch_token(target, &bearer, Some(login), retry_policy).await;
                    issued.map(|issued| PullToken::issued_for(issued, login))
                }
            };
            let access = token.map(|token| token.map_or(PullAccess::Password, PullAccess::Token));
            if !access.as_ref().is_err_and(refuses_login) {
                return access;
            }
            self.switch_login(target, &credentials);
            if used_pull_login == self.uses_pull_login(target) {
                return access;
            }
        }
    }

    /// The headers that are always sent to the host and to its token service; none when a visitor asks.
    pub fn own_headers(&self, target: Target<'_>) -> HeaderMap {
        if self.are_a_visitors { HeaderMap::new() } else { target.endpoint.headers.clone() }
    }

    /// A credential helper that fails gives no credentials, because public content needs none. See [`Self::explain`].
    async fn credentials(&self, target: Target<'_>) -> Result<Option<Login>, OriginError> {
        let registry = &target.endpoint.name;
        let of_pull = self.logins.lock().get(&Key::of(target)).and_then(PullLogin::active).cloned();
        let mut found = if of_pull.is_some() { Ok(of_pull) } else { self.store.find(registry).await };
        if let (Ok(None), Some(providers)) = (&found, &self.providers) {
            found = Ok(providers.find(registry, target.repository).await);
        }
        let failed = |source| OriginError::Credentials { registry: registry.clone(), source };
        let (found, failure) = match found {
            Err(CredentialError::Helper(cause)) => {
                tracing::warn!(registry, error = %cause, "failed to get registry credentials; trying without a login");
                (Ok(None), Some(failed(CredentialError::Helper(cause))))
            }
            other => (other.map_err(failed), None),
        };
        *self.slot(target).helper_failure.lock() = failure;
        found
    }

    async fn dance(
        &self,
        target: Target<'_>,
        challenge: &Challenge,
        credentials: Option<Login>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Authorization, OriginError> {
        match (challenge, credentials) {
            (_, Some(Login::Authorization(header))) => {
                let header = sensitive(&header).ok_or_else(|| refused(target))?;
                Ok(Authorization::new(header, MAX_LIFE))
            }
            (Challenge::Basic, Some(Login::Password { user, password })) => {
                Ok(Authorization::new(basic(&user, &password), MAX_LIFE))
            }
            (Challenge::Basic, _) => Err(refused(target)),
            (Challenge::Bearer(bearer), credentials) => {
                self.fetch_token(target, bearer, credentials.as_ref(), retry_policy).await
            }
        }
    }

    fn slot(&self, target: Target<'_>) -> Arc<TokenSlot> {
        self.slots.lock().get_or_insert(Key::of(target), Arc::default).clone()
    }
}

impl Key {
    fn named(registry: &str, repository: &str) -> Self {
        Self { endpoint: registry.to_ascii_lowercase(), repository: repository.to_owned() }
    }

    fn of(target: Target<'_>) -> Self {
        Self { endpoint: target.endpoint.name.clone(), repository: target.repository.to_owned() }
    }
}

impl TokenSlot {
    fn authorization(&self) -> Option<Authorization> {
        let latest = self.latest.lock();
        let authorization = latest.as_ref()?.outcome.as_ref().ok()?;
        (Instant::now() < authorization.expires).then(|| authorization.clone())
    }

    /// The error that these credentials met with a moment ago; others, say after a `docker login`, are tried at once.
    fn check(&self, credentials: &Option<Login>) -> Result<(), OriginError> {
        match &*self.latest.lock() {
            Some(Latest { credentials: refused, outcome: Err(refusal), .. })
                if refused == credentials && Instant::now() < refusal.until =>
            {
                Err(refusal.error.clone())
            }
            _ => Ok(()),
        }
    }

    fn keep(
        &self,
        challenge: &Challenge,
        credentials: Option<Login>,
        outcome: &Result<Authorization, OriginError>,
    ) {
        let outcome = match outcome {
            Err(error) if error.is_transient() => return,
            Err(error) => Err(CachedRefusal { error: error.clone(), until: Instant::now() + REFUSAL_LIFE }),
            Ok(authorization) => Ok(authorization.clone()),
        };
        *self.latest.lock() = Some(Latest { challenge: challenge.clone(), credentials, outcome });
    }
}

/// `error` as one of a token, if it is one, that replicas of the registry may not know yet.
fn made_anew(mut error: OriginError, rejected: &Authorization) -> OriginError {
    if let OriginError::Unauthorized { status: StatusCode::UNAUTHORIZED, is_of_new_token, .. } = &mut error {
        *is_of_new_token = rejected.header.as_bytes().starts_with(b"Bearer ");
    }
    error
}

/// True when a token exchange failed because of its credentials. OAuth2 answers an expired refresh token with 400 (RFC 6749, section 5.2).
fn refuses_login(error: &OriginError) -> bool {
    matches!(
        error,
        OriginError::Unauthorized { .. }
            | OriginError::Refused { speaker: Speaker::TokenService, status: StatusCode::BAD_REQUEST, .. }
    )
}

fn refused(target: Target<'_>) -> OriginError {
    OriginError::Unauthorized {
        registry: target.endpoint.name.clone(),
        repository: target.repository.to_owned(),
        status: StatusCode::UNAUTHORIZED,
        detail: Detail::default(),
        is_of_new_token: false,
    }
}
