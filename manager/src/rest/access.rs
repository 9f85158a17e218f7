//! Who asks, and whether they may.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use axum::Extension;
use axum::extract::rejection::ExtensionRejection;
use axum::extract::{ConnectInfo, FromRequestParts, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use d7y_chassis::Secret;
use d7y_kubernetes::{PREHEAT_ACCOUNT, PREHEAT_HEADER};
use d7y_manager_db::Timestamp;
use d7y_manager_db::entity::{token, user};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode, header};

use super::audit::Record;
use super::error::ApiError;
use super::login;
use crate::auth::pace::{Cost, Payer};
use crate::auth::permission::{ASK_FOR_ALL_JOBS, Permission, Resource};
use crate::auth::reach::Reach;
use crate::auth::rights::{Right, Rights, may_act_unattended};
use crate::identity;
use crate::manager::App;
use crate::metrics::ByStatus;

pub(super) const COOKIE: &str = "d7y_session";
pub(super) const ONLY_PREHEATS: &str =
    "Kubernetes' role d7y-preheat allows only preheats without pins; use `d7y login` for this";
/// The owner of the jobs that Kubernetes has authorized. No user has this id.
const PIPELINE_USER: i64 = -1;
const CSRF_TOKEN: &str = "x-csrf-token";
/// A token's last use is known to within this: a write for each request would be the load.
const NOTE_USE_EVERY: Duration = Duration::from_secs(60);
/// A request waits no longer for that note.
const NOTE_USE_WITHIN: Duration = Duration::from_millis(500);

/// From where a request came.
#[derive(Debug, Clone, Copy)]
pub(super) struct Remote(pub IpAddr);

/// What a caller has shown; with the id of its row.
#[derive(Debug, Clone, Copy, strum_macros::Display)]
pub(super) enum Credential {
    #[strum(to_string = "password")]
    Password,
    #[strum(to_string = "token {0}")]
    Token(i64),
    #[strum(to_string = "session {0}")]
    Session(i64),
    /// A token of the service account for preheats.
    #[strum(to_string = "service account token")]
    Kubernetes,
}

/// What is kept of a session's two secrets.
pub(super) fn session_hash(cookie: &str, csrf_token: &str) -> String {
    identity::token_hash(&format!("{cookie};{csrf_token}"))
}

pub(super) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let lines = headers.get_all(header::COOKIE).iter();
    let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let mut pairs = pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='));
    pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
}

/// Whoever sent a request that was let through.
#[derive(Debug, Clone)]
pub(super) struct Caller {
    pub user_id: i64,
    pub name: String,
    /// Those of the role that a tenant can have, and that the token is good for.
    pub rights: Rights,
    pub reach: Reach,
    /// What the token is good for; empty for everything that the user may do.
    pub scopes: Vec<Right>,
    /// When the token ends, where it does.
    pub until: Option<Timestamp>,
    pub credential: Credential,
    pub address: IpAddr,
}

/// The manager and the caller, as the argument of a handler behind a [`Guard`].
pub(super) struct Call {
    pub app: App,
    pub caller: Caller,
}

impl FromRequestParts<App> for Call {
    type Rejection = ExtensionRejection;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, ExtensionRejection> {
        let Extension(caller) = Extension::from_request_parts(parts, app).await?;
        Ok(Self { app: app.clone(), caller })
    }
}

impl super::openapi::Input for Call {}

impl Caller {
    async fn new(
        app: &App,
        user: user::Model,
        credential: Credential,
        address: IpAddr,
    ) -> Result<Self, ApiError> {
        Ok(Self {
            user_id: user.id,
            rights: Rights::of_user(&app.db, &user).await?,
            reach: Reach::of(&user),
            name: user.name,
            scopes: Vec::new(),
            until: None,
            credential,
            address,
        })
    }

    pub fn payer(&self) -> Payer {
        match self.credential {
            Credential::Token(_) | Credential::Kubernetes => Payer::TokensOf(self.user_id),
            Credential::Password | Credential::Session(_) => Payer::User(self.user_id),
        }
    }

    /// Nobody makes somebody who may more. A user is for good, so what ends makes none; and a tenant has no route that gives.
    pub fn may_grant(&self, rights: &Rights) -> Result<(), ApiError> {
        if self.until.is_none() && self.rights.cover(rights) {
            return Ok(());
        }
        let problem = match self.until {
            Some(_) => {
                "a token that expires cannot create or change users, roles or providers; use the console, or add `--as-user NAME` to use your password"
            }
            None => {
                "you cannot grant permissions that your user or token does not have; ask an administrator"
            }
        };
        Err(ApiError::forbidden(problem))
    }

    /// Refuses a tenant who wants `to` do this.
    pub fn needs_all_clusters(&self, to: &str) -> Result<(), ApiError> {
        let problem = || format!("a tenant may not {to}; ask a user with access to all clusters");
        if self.reach == Reach::Whole { Ok(()) } else { Err(ApiError::forbidden(problem())) }
    }

    pub fn has_all_jobs(&self) -> bool {
        self.rights.have(Permission::Write(Resource::AllJobs))
    }

    /// Refuses a change to another user's job or schedule, unless the caller has `all-jobs`.
    pub fn may_change(&self, noun: &str, owner: i64) -> Result<(), ApiError> {
        if owner == self.user_id || self.has_all_jobs() {
            return Ok(());
        }
        Err(ApiError::forbidden(format!("this {noun} belongs to another user; {ASK_FOR_ALL_JOBS}")))
    }

    pub fn is_pipeline(&self) -> bool {
        matches!(self.credential, Credential::Kubernetes)
    }

    /// A token may revoke itself whatever its scopes are, so that `d7y logout` works.
    fn revokes_own_token(&self, request: &Request) -> bool {
        let Credential::Token(id) = self.credential else { return false };
        request.method() == http::Method::DELETE
            && request.uri().path() == format!("/api/v1/personal-access-tokens/{id}")
    }
}

#[derive(Clone)]
pub(super) struct Guard {
    pub app: App,
    pub permission: Permission,
    pub recorder: Recorder,
}

/// The one who uses the [`PendingRecord`] of a request that is let through.
#[derive(Clone, Copy)]
pub(super) enum Recorder {
    /// For a route that changes nothing.
    Nobody,
    Guard,
    /// For a route most of whose requests change nothing.
    Handler,
}

/// The audit record of a request, not yet written or paid for.
#[derive(Clone)]
pub(super) struct PendingRecord {
    pub app: App,
    payer: Payer,
    record: Record,
}

impl PendingRecord {
    /// As [`Record::around`], at the pace of its payer.
    pub async fn around(
        self,
        work: impl Future<Output = Response> + Send + 'static,
    ) -> Result<Response, ApiError> {
        self.app.logins.pace.admit(self.payer, Cost::Record)?;
        self.record.around(self.app, work).await
    }
}

/// Stands before every route.
pub(super) async fn guard(State(guard): State<Guard>, request: Request, next: Next) -> Response {
    let remote = request.extensions().get().map(|ConnectInfo(remote): &ConnectInfo<SocketAddr>| remote.ip());
    let address = remote.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let is_console = request.headers().contains_key(CSRF_TOKEN);
    let mut answer = guard.admit(request, address, next).await.into_response();
    let headers = answer.headers_mut();
    if is_console {
        // The browser would ask for a password itself.
        headers.remove(header::WWW_AUTHENTICATE);
    }
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    let status = answer.status().as_u16();
    guard.app.metrics.answers.get_or_create(&ByStatus { status }).inc();
    answer
}

impl Guard {
    async fn admit(&self, mut request: Request, address: IpAddr, next: Next) -> Result<Response, ApiError> {
        if self.permission == Permission::Open {
            request.extensions_mut().insert(Remote(address));
            return Ok(next.run(request).await);
        }
        let caller = Caller::of(&self.app, request.headers(), address).await?;
        let record =
            Record::of(request.method(), request.uri().path(), address).by(&caller.name, caller.credential);
        let record = record.named_by(&mut request).await;
        let is_beyond_role = caller.is_pipeline() && !is_of_preheat(&request);
        let may =
            !is_beyond_role && (caller.rights.have(self.permission) || caller.revokes_own_token(&request));
        let (payer, is_out_of_scope) =
            (caller.payer(), !Rights::of_scopes(&caller.scopes).have(self.permission));
        request.extensions_mut().insert(caller);
        if may {
            let pending = PendingRecord { app: self.app.clone(), payer, record };
            return match self.recorder {
                Recorder::Nobody => Ok(next.run(request).await),
                Recorder::Guard => pending.around(next.run(request)).await,
                Recorder::Handler => {
                    request.extensions_mut().insert(pending);
                    Ok(next.run(request).await)
                }
            };
        }
        self.app.logins.pace.admit(payer, Cost::Record)?;
        record.refused(&self.app, StatusCode::FORBIDDEN).await;
        let cause = match is_out_of_scope {
            _ if is_beyond_role => return Err(ApiError::forbidden(ONLY_PREHEATS)),
            true => {
                "which is outside this token's scopes; `d7y login --scope all` creates a token with all your permissions"
            }
            false => "which your user does not have; ask an administrator",
        };
        Err(ApiError::forbidden(format!("this needs the permission to {}, {cause}", self.permission)))
    }
}

/// True for the requests that `d7y preheat` and `d7y job` need to start, follow and list preheats.
fn is_of_preheat(request: &Request) -> bool {
    let path = request.uri().path();
    path.starts_with("/api/v1/preheat") || path.starts_with("/api/v1/jobs")
}

impl Caller {
    /// By the credential in these headers.
    pub async fn of(app: &App, headers: &HeaderMap, address: IpAddr) -> Result<Self, ApiError> {
        if let Some(csrf_token) = headers.get(CSRF_TOKEN) {
            return Self::by_session(app, headers, csrf_token, address).await;
        }
        if let Some(token) = headers.get(PREHEAT_HEADER) {
            return Self::by_kubernetes(app, token.to_str().unwrap_or_default(), address).await;
        }
        let missing = || {
            ApiError::unauthorized(
                "log in with a personal access token (Authorization: Bearer) or with user and password",
            )
        };
        let value = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let (scheme, rest) = value.and_then(|value| value.split_once(' ')).ok_or_else(missing)?;
        match scheme.to_ascii_lowercase().as_str() {
            "bearer" => Self::by_token(app, rest.trim(), address).await,
            "basic" => Self::by_password(app, rest.trim(), address).await,
            _ => Err(missing()),
        }
    }

    async fn by_kubernetes(app: &App, token: &str, address: IpAddr) -> Result<Self, ApiError> {
        let outside = || ApiError::unauthorized("this manager does not run in Kubernetes; use `d7y login`");
        let unavailable = |why: String| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, why);
        let _place =
            app.logins.place_to_ask().ok_or_else(|| unavailable("too many logins wait; try again".into()))?;
        match app.kubernetes.as_ref().ok_or_else(outside)?.may_preheat(token).await {
            Ok(true) => Ok(Self {
                user_id: PIPELINE_USER,
                name: PREHEAT_ACCOUNT.to_owned(),
                rights: Rights::of_scopes(&[Right::All(Resource::Jobs)]),
                reach: Reach::Whole,
                scopes: Vec::new(),
                until: None,
                credential: Credential::Kubernetes,
                address,
            }),
            Ok(false) => Err(ApiError::unauthorized(format!(
                "the token must be an unexpired one of the service account {PREHEAT_ACCOUNT}, with that audience, for at most an hour"
            ))),
            Err(error) => Err(unavailable(error.to_string())),
        }
    }

    async fn by_session(
        app: &App,
        headers: &HeaderMap,
        csrf_token: &HeaderValue,
        address: IpAddr,
    ) -> Result<Self, ApiError> {
        let over = || ApiError::unauthorized("the session has ended; sign in again");
        let hash =
            session_hash(cookie(headers, COOKIE).ok_or_else(over)?, csrf_token.to_str().map_err(|_| over())?);
        let found = app.db.session(&hash, app.clock.wall()).await?;
        let (session, user) = found.filter(|(_, user)| !user.disabled).ok_or_else(over)?;
        Self::new(app, user, Credential::Session(session.id), address).await
    }

    async fn by_token(app: &App, token: &str, address: IpAddr) -> Result<Self, ApiError> {
        let now = app.clock.wall();
        let found = app.db.token(&identity::token_hash(token), now).await?;
        let good = found.filter(|(_, user)| may_act_unattended(user, now)).and_then(|(token, user)| {
            let scopes = Right::parse(&serde_json::from_str::<Vec<String>>(&token.scopes).ok()?).ok()?;
            Some((token, user, scopes))
        });
        let Some((token, user, scopes)) = good else {
            if app.logins.pace.admit(Payer::Strangers, Cost::Refusal).is_ok() {
                Record::of_login(address)
                    .by("", "an invalid token")
                    .refused(app, StatusCode::UNAUTHORIZED)
                    .await;
            }
            return Err(ApiError::unauthorized(
                "the token is unknown, revoked or expired, or its user is disabled or has to sign in again",
            ));
        };
        Self::note_use(app, &token, now).await;
        let caller = Self::new(app, user, Credential::Token(token.id), address).await?;
        let good_for = Rights::of_scopes(&scopes);
        let rights = caller.rights.only(|permission| good_for.have(permission));
        Ok(Self { rights, scopes, until: token.expires_at.map(Timestamp), ..caller })
    }

    /// A database that takes no writes keeps nobody from reading.
    async fn note_use(app: &App, token: &token::Model, now: Timestamp) {
        let recent = now.minus(NOTE_USE_EVERY).0..now.plus(NOTE_USE_EVERY).0;
        if !token.last_used_at.is_some_and(|at| recent.contains(&at)) {
            let _ = tokio::time::timeout(NOTE_USE_WITHIN, app.db.note_use(token, now)).await;
        }
    }

    async fn by_password(app: &App, encoded: &str, address: IpAddr) -> Result<Self, ApiError> {
        let wrong = login::wrong;
        let plain = BASE64_STANDARD.decode(encoded).ok().and_then(|plain| String::from_utf8(plain).ok());
        let plain = plain.ok_or_else(wrong)?;
        let (name, password) = plain.split_once(':').ok_or_else(wrong)?;
        let user = login::check(app, address, name, Secret::new(password)).await?;
        let user = user.ok_or_else(wrong)?;
        Self::new(app, user, Credential::Password, address).await
    }
}
