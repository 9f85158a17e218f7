use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use lru::LruCache;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use url::{Url, form_urlencoded};

use crate::answer::{Answer, FEW, Speaker};
use crate::challenge::{Bearer, Challenge};
use crate::credentials::{CredentialStore, Credentials, Login};
use crate::error::{Detail, OriginError, ProtocolFault, Wait};
use crate::grant::{PullAccess, PullToken};
use crate::logged_in::LoggedIn;
use crate::patience::Patience;
use crate::payload::Payload;
use crate::refusal::refusal;
use crate::registry::Endpoint;
use crate::transport::{Ask, Lane, Transport, host_and_port};

/// Repositories whose tokens are kept.
const MAX_TOKENS: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");
/// The longest token in use (a cloud's, with claims) has some 10 KiB.
const MAX_TOKEN_ANSWER_BYTES: usize = 64 << 10;
/// The lifetime of a token when the answer does not state one (distribution specification, token authentication).
const DEFAULT_LIFE: Duration = Duration::from_secs(60);
/// Tokens that claim more, and passwords, are renewed after this, so that a withdrawn credential is noticed.
pub(crate) const MAX_LIFE: Duration = Duration::from_secs(300);
/// Renewed this long before the end, at most a tenth of the life.
const MAX_MARGIN: Duration = Duration::from_secs(10);
/// For how long credentials that were refused are not tried again: the layers of one image must not lock an account.
const REFUSAL_LIFE: Duration = Duration::from_secs(10);
const CLIENT_ID: &str = "d7y";

/// The value of an Authorization header for one repository of one registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Authorization {
    pub header: HeaderValue,
    pub expires: Instant,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Key {
    endpoint: String,
    repository: String,
}

#[derive(Debug)]
struct TokenSlot {
    /// One dance per repository at a time; the others wait and take its result.
    turn: Semaphore,
    latest: Mutex<Option<Latest>>,
    /// Tokens in a row that were refused though their service had just made them.
    stale: AtomicU32,
}

/// The outcome of the last token exchange, with the challenge and the credentials that it used.
#[derive(Debug)]
struct Latest {
    challenge: Challenge,
    credentials: Option<Credentials>,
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
    store: CredentialStore,
    slots: Mutex<LruCache<Key, Arc<TokenSlot>>>,
    /// Tokens that others obtained for us.
    granted: Mutex<LruCache<Key, PullToken>>,
    /// For one repository each.
    logins: Mutex<LruCache<Key, Credentials>>,
    /// True when these tokens are a visitor's, who is given nothing that is configured here for the registries.
    are_a_visitors: bool,
    pub logged_in: LoggedIn,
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
            granted,
            logins: Mutex::new(LruCache::new(MAX_TOKENS)),
            are_a_visitors: false,
            logged_in: LoggedIn::default(),
        }
    }

    /// Tokens of their own, for a login that comes before those that are known.
    pub fn with(&self, registry: &str, credentials: Credentials) -> Self {
        Self::new(self.transport.clone(), self.store.with(registry, credentials))
    }

    /// Tokens for somebody else, by his login or none.
    pub fn for_visitor(&self, registry: &str, login: Option<Login>) -> Self {
        let nobody = self.store.of_nobody();
        let store = login.map(|login| nobody.with(registry, login.into()));
        Self { are_a_visitors: true, ..Self::new(self.transport.clone(), store.unwrap_or(nobody)) }
    }

    /// The authorization from the last token exchange for this repository, until it expires.
    pub fn current(&self, target: Target<'_>) -> Option<Authorization> {
        self.slot(target).authorization()
    }

    /// A better header than `rejected`, after a 401 with `challenge`.
    pub async fn renew(
        &self,
        target: Target<'_>,
        challenge: &Challenge,
        rejected: Option<&Authorization>,
        patience: &mut Patience,
    ) -> Result<Authorization, OriginError> {
        let slot = self.slot(target);
        let limit = self.transport.timeouts.response;
        let turn = patience.run(&target.endpoint.name, Wait::Token, limit, slot.turn.acquire()).await?;
        let _turn = turn.expect("the turns of a slot are never closed");
        if let Some(latest) = slot.authorization().filter(|latest| Some(latest) != rejected) {
            return Ok(latest);
        }
        if let Some(granted) = self.granted(target).filter(|granted| Some(granted) != rejected) {
            self.logged_in.note(target.repository);
            slot.keep(challenge, None, &Ok(granted.clone()));
            return Ok(granted);
        }
        let credentials = self.credentials(target).await?;
        slot.check(&credentials)?;
        if credentials.is_some() {
            self.logged_in.note(target.repository);
        }
        let outcome = self.dance(target, challenge, credentials.clone(), patience).await;
        slot.keep(challenge, credentials, &outcome);
        outcome
    }

    /// The challenge that what is refused now once answered, if something else can be sent: a token that is made anew, or
    /// credentials that have changed meanwhile.
    pub async fn way_back(&self, target: Target<'_>) -> Result<Option<Challenge>, OriginError> {
        let credentials = self.credentials(target).await?;
        let slot = self.slot(target);
        let latest = slot.latest.lock();
        let changed = |latest: &&Latest| {
            matches!(latest.challenge, Challenge::Bearer(_)) || latest.credentials != credentials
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
        // The next request goes by what is configured.
        let mut logins = self.logins.lock();
        if latest_one.credentials.is_some()
            && logins.peek(&Key::of(target)) == latest_one.credentials.as_ref()
        {
            logins.pop(&Key::of(target));
        }
        error
    }

    /// The authorization from [`Self::renew`] was accepted.
    pub fn taken(&self, target: Target<'_>) {
        self.slot(target).stale.store(0, Ordering::Relaxed);
    }

    /// Takes a token for a repository of the registry that image names call `registry`. It comes before what this
    /// node's own credentials bring, until the registry refuses it.
    pub fn grant(&self, registry: &str, repository: &str, token: PullToken) {
        self.granted.lock().put(Key::named(registry, repository), token);
    }

    pub fn log_in(&self, registry: &str, repository: &str, credentials: Credentials) {
        self.logins.lock().put(Key::named(registry, repository), credentials);
    }

    pub fn is_granted(&self, registry: &str, repository: &str) -> bool {
        let granted = self.granted.lock();
        granted.peek(&Key::named(registry, repository)).is_some_and(|token| !token.life().is_zero())
    }

    pub fn granted_token(&self, target: Target<'_>) -> Option<PullToken> {
        let mut granted = self.granted.lock();
        granted.get(&Key::of(target)).filter(|token| !token.life().is_zero()).cloned()
    }

    fn granted(&self, target: Target<'_>) -> Option<Authorization> {
        let mut granted = self.granted.lock();
        let authorization = granted.get(&Key::of(target))?.authorization();
        (Instant::now() < authorization.expires).then(|| authorization.clone())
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

    /// The source of the credentials for a registry, described for people.
    pub async fn credentials_source(&self, registry: &str) -> String {
        self.store.source(registry).await
    }

    /// True when anybody is logged in to the registry here.
    pub async fn has_login(&self, target: Target<'_>) -> Result<bool, OriginError> {
        Ok(self.credentials(target).await?.is_some())
    }

    /// A token of its own for reading this repository and nothing else, whatever the challenge asks for.
    pub async fn exchange(
        &self,
        target: Target<'_>,
        challenge: &Challenge,
        patience: &mut Patience,
    ) -> Result<PullAccess, OriginError> {
        let token = match (challenge, self.credentials(target).await?) {
            (_, None) => return Ok(PullAccess::Own),
            (_, Some(Credentials::Header(header))) => PullToken::new(&header.0, MAX_LIFE),
            (Challenge::Basic, Some(_)) => None,
            (Challenge::Bearer(bearer), credentials) => {
                let bearer = Bearer { scope: None, ..bearer.clone() };
                let request = token_request(target, &bearer, credentials, self.own_headers(target))?;
                PullToken::of(fetch_token(&self.transport, target, request, patience).await?)
            }
        };
        Ok(token.map_or(PullAccess::Password, PullAccess::Token))
    }

    /// The headers that are always sent to the host and to its token service; none when a visitor asks.
    pub fn own_headers(&self, target: Target<'_>) -> HeaderMap {
        if self.are_a_visitors { HeaderMap::new() } else { target.endpoint.headers.clone() }
    }

    async fn credentials(&self, target: Target<'_>) -> Result<Option<Credentials>, OriginError> {
        if let Some(login) = self.logins.lock().get(&Key::of(target)) {
            return Ok(Some(login.clone()));
        }
        let registry = &target.endpoint.name;
        let found = self.store.find(registry).await;
        found.map_err(|source| OriginError::Credentials { registry: registry.clone(), source })
    }

    async fn dance(
        &self,
        target: Target<'_>,
        challenge: &Challenge,
        credentials: Option<Credentials>,
        patience: &mut Patience,
    ) -> Result<Authorization, OriginError> {
        match (challenge, credentials) {
            (_, Some(Credentials::Header(header))) => {
                let header = sensitive(&header.0).ok_or_else(|| refused(target))?;
                Ok(Authorization { header, expires: Instant::now() + MAX_LIFE })
            }
            (Challenge::Basic, Some(Credentials::Password { user, password })) => {
                Ok(Authorization { header: basic(&user, &password.0), expires: Instant::now() + MAX_LIFE })
            }
            (Challenge::Basic, _) => Err(refused(target)),
            (Challenge::Bearer(bearer), credentials) => {
                let request = token_request(target, bearer, credentials, self.own_headers(target))?;
                fetch_token(&self.transport, target, request, patience).await
            }
        }
    }

    fn slot(&self, target: Target<'_>) -> Arc<TokenSlot> {
        let new = || {
            Arc::new(TokenSlot {
                turn: Semaphore::new(1),
                latest: Mutex::default(),
                stale: AtomicU32::new(0),
            })
        };
        self.slots.lock().get_or_insert(Key::of(target), new).clone()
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
    fn check(&self, credentials: &Option<Credentials>) -> Result<(), OriginError> {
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
        credentials: Option<Credentials>,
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
fn made_anew(error: OriginError, rejected: &Authorization) -> OriginError {
    match error {
        OriginError::Unauthorized { registry, repository, status, detail, .. }
            if status == StatusCode::UNAUTHORIZED && rejected.header.as_bytes().starts_with(b"Bearer ") =>
        {
            let answer = Answer::TokenRefused;
            OriginError::Unauthorized { registry, repository, status, detail, answer }
        }
        other => other,
    }
}

fn refused(target: Target<'_>) -> OriginError {
    OriginError::Unauthorized {
        registry: target.endpoint.name.clone(),
        repository: target.repository.to_owned(),
        status: StatusCode::UNAUTHORIZED,
        detail: Detail::default(),
        answer: Answer::LoginRefused,
    }
}

struct TokenRequest {
    method: Method,
    url: Url,
    headers: HeaderMap,
    body: Bytes,
}

/// GET with the scope and, where there are any, user and password (distribution specification, token authentication),
/// or POST with an identity token (the same, OAuth2).
fn token_request(
    target: Target<'_>,
    bearer: &Bearer,
    credentials: Option<Credentials>,
    mut headers: HeaderMap,
) -> Result<TokenRequest, OriginError> {
    let mut url = realm(target.endpoint, &bearer.realm)?;
    let own_scope = format!("repository:{}:pull", target.repository);
    let scope = bearer.scope.as_deref().unwrap_or(&own_scope);
    let service = bearer.service.as_deref();
    if let Some(Credentials::IdentityToken(token)) = credentials {
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.append_pair("grant_type", "refresh_token").append_pair("refresh_token", &token.0);
        form.append_pair("client_id", CLIENT_ID).append_pair("scope", scope);
        form.append_pair("service", service.unwrap_or_default());
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
        return Ok(TokenRequest { method: Method::POST, url, headers, body: form.finish().into() });
    }
    let mut query = url.query_pairs_mut();
    query.extend_pairs(service.map(|service| ("service", service)));
    query.extend_pairs(scope.split(' ').map(|scope| ("scope", scope)));
    drop(query);
    if let Some(Credentials::Password { user, password }) = credentials {
        headers.insert(AUTHORIZATION, basic(&user, &password.0));
    }
    Ok(TokenRequest { method: Method::GET, url, headers, body: Bytes::new() })
}

/// The token service sees the user's password: over HTTPS whenever the registry is.
fn realm(endpoint: &Endpoint, realm: &str) -> Result<Url, OriginError> {
    let safe = |url: &Url| {
        let scheme = url.scheme() == "https" || (url.scheme() == "http" && endpoint.base.scheme() == "http");
        scheme && url.has_host() && url.username().is_empty() && url.password().is_none()
    };
    Url::parse(realm)
        .ok()
        .filter(safe)
        .ok_or_else(|| OriginError::Protocol { host: endpoint.name.clone(), fault: ProtocolFault::Realm })
}

#[derive(Deserialize)]
struct TokenAnswer {
    token: Option<String>,
    access_token: Option<String>,
    expires_in: Option<i64>,
}

async fn fetch_token(
    transport: &Transport,
    target: Target<'_>,
    request: TokenRequest,
    patience: &mut Patience,
) -> Result<Authorization, OriginError> {
    let unusable =
        || OriginError::Protocol { host: host_and_port(&request.url), fault: ProtocolFault::Token };
    let ask = Ask {
        if_paused: target.endpoint.if_paused(),
        lane: Lane::Quick,
        client: &target.endpoint.client,
        method: request.method,
        url: &request.url,
        headers: request.headers,
        body: Payload::Held(request.body),
    };
    let reply = transport.send(ask, patience).await?;
    if reply.status != StatusCode::OK {
        return Err(refusal(target, Speaker::TokenService, reply, patience).await);
    }
    let body = reply.body.read_whole(MAX_TOKEN_ANSWER_BYTES, patience).await.ok_or_else(unusable)?;
    let answer: TokenAnswer = serde_json::from_slice(&body).map_err(|_| unusable())?;
    let token =
        answer.token.or(answer.access_token).filter(|token| !token.is_empty()).ok_or_else(unusable)?;
    let header = sensitive(&format!("Bearer {token}")).ok_or_else(unusable)?;
    Ok(Authorization { header, expires: Instant::now() + life(answer.expires_in) })
}

fn life(expires_in: Option<i64>) -> Duration {
    let claimed = expires_in.and_then(|seconds| u64::try_from(seconds).ok()).map(Duration::from_secs);
    let life = claimed.unwrap_or(DEFAULT_LIFE).min(MAX_LIFE);
    life - (life / 10).min(MAX_MARGIN)
}

fn basic(user: &str, password: &str) -> HeaderValue {
    let encoded = BASE64_STANDARD.encode(format!("{user}:{password}"));
    sensitive(&format!("Basic {encoded}")).expect("base64 fits in a header")
}

pub(crate) fn sensitive(value: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(value).ok()?;
    value.set_sensitive(true);
    Some(value)
}
