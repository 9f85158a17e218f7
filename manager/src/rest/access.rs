//! Who asks, and whether they may.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use axum::extract::{ConnectInfo, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use d7y_chassis::Secret;
use d7y_manager_db::entity::user;
use d7y_manager_db::{Timestamp, UserRole};
use http::{HeaderMap, HeaderValue, StatusCode, header};

use super::audit::Record;
use super::error::ApiError;
use super::login;
use super::pace::{Cost, Payer};
use super::permission::{Permission, Resource};
use super::reach::Reach;
use crate::identity;
use crate::manager::App;
use crate::metrics::ByStatus;

pub(super) const COOKIE: &str = "d7y_session";
const CSRF_TOKEN: &str = "x-csrf-token";

/// From where a request came.
#[derive(Debug, Clone, Copy)]
pub(super) struct Remote(pub IpAddr);

/// What a caller has shown; with the id of its row.
#[derive(Debug, Clone, Copy)]
pub(super) enum Credential {
    Password,
    Token(i64),
    Session(i64),
}

impl fmt::Display for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Password => f.write_str("password"),
            Self::Token(id) => write!(f, "token {id}"),
            Self::Session(id) => write!(f, "session {id}"),
        }
    }
}

/// What is kept of a session's two secrets.
pub(super) fn session_hash(cookie: &str, csrf_token: &str) -> String {
    identity::token_hash(&format!("{cookie};{csrf_token}"))
}

/// Whoever sent a request that was let through.
#[derive(Debug, Clone)]
pub(super) struct Caller {
    pub user_id: i64,
    pub name: String,
    pub role: UserRole,
    pub reach: Reach,
    /// What the token is good for; empty for everything that the user may do.
    pub scopes: Vec<Resource>,
    /// When the token ends, where it does.
    pub until: Option<Timestamp>,
    pub credential: Credential,
    pub address: IpAddr,
}

impl Caller {
    fn new(user: user::Model, credential: Credential, address: IpAddr) -> Self {
        Self {
            user_id: user.id,
            reach: Reach::of(&user),
            name: user.name,
            role: user.role,
            scopes: Vec::new(),
            until: None,
            credential,
            address,
        }
    }

    pub fn payer(&self) -> Payer {
        match self.credential {
            Credential::Token(_) => Payer::TokensOf(self.user_id),
            Credential::Password | Credential::Session(_) => Payer::User(self.user_id),
        }
    }

    /// Whether the caller has every permission of this role, and so may give it to somebody. A user is for good, so what ends makes
    /// none.
    pub fn may_grant(&self, role: UserRole) -> bool {
        if self.until.is_some() {
            return false;
        }
        let mut theirs = Permission::all().filter(|permission| permission.is_given_to(role));
        theirs.all(|permission| permission.is_given_to(self.role) && permission.is_in(&self.scopes))
    }
}

#[derive(Clone)]
pub(super) struct Guard {
    pub app: App,
    pub permission: Permission,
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
        let caller = self.caller(request.headers(), address).await?;
        let record =
            Record::of(request.method(), request.uri().path(), address).by(&caller.name, caller.credential);
        let (may, payer) = (
            self.permission.is_given_to(caller.role)
                && self.permission.is_in(&caller.scopes)
                && (caller.reach == Reach::Whole || self.permission.is_for_tenants()),
            caller.payer(),
        );
        request.extensions_mut().insert(caller);
        if may && request.method().is_safe() && !matches!(self.permission, Permission::Write(_)) {
            return Ok(next.run(request).await);
        }
        self.app.logins.pace.admit(payer, Cost::Record)?;
        if may {
            return record.around(self.app.clone(), next.run(request)).await;
        }
        record.refused(&self.app, StatusCode::FORBIDDEN).await;
        Err(ApiError::new(
            StatusCode::FORBIDDEN,
            format!("this needs the permission to {}; ask a root user for a token with it", self.permission),
        ))
    }

    pub async fn caller(&self, headers: &HeaderMap, address: IpAddr) -> Result<Caller, ApiError> {
        if let Some(csrf_token) = headers.get(CSRF_TOKEN) {
            return self.by_session(headers, csrf_token, address).await;
        }
        let missing = || {
            ApiError::unauthorized(
                "log in with a personal access token (Authorization: Bearer) or with user and password",
            )
        };
        let value = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let (scheme, rest) = value.and_then(|value| value.split_once(' ')).ok_or_else(missing)?;
        match scheme.to_ascii_lowercase().as_str() {
            "bearer" => self.by_token(rest.trim(), address).await,
            "basic" => self.by_password(rest.trim(), address).await,
            _ => Err(missing()),
        }
    }

    async fn by_session(
        &self,
        headers: &HeaderMap,
        csrf_token: &HeaderValue,
        address: IpAddr,
    ) -> Result<Caller, ApiError> {
        let over = || ApiError::unauthorized("the session is over; sign in again");
        let cookies = headers
            .get_all(header::COOKIE)
            .iter()
            .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let cookie = cookies
            .filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='))
            .find(|(name, _)| *name == COOKIE);
        let hash = session_hash(cookie.ok_or_else(over)?.1, csrf_token.to_str().map_err(|_| over())?);
        let found = self.app.db.session(&hash, self.app.clock.wall()).await?;
        let (session, user) = found.filter(|(_, user)| !user.disabled).ok_or_else(over)?;
        Ok(Caller::new(user, Credential::Session(session.id), address))
    }

    async fn by_token(&self, token: &str, address: IpAddr) -> Result<Caller, ApiError> {
        let found = self.app.db.token(&identity::token_hash(token), self.app.clock.wall()).await?;
        let wrong =
            || ApiError::unauthorized("the token is unknown, taken back or expired, or its user is disabled");
        let (token, user) = found.filter(|(_, user)| !user.disabled).ok_or_else(wrong)?;
        let scopes: Vec<String> = serde_json::from_str(&token.scopes).map_err(|_| wrong())?;
        let scopes = scopes.iter().map(|scope| scope.parse()).collect::<Result<_, String>>();
        let scopes = scopes.map_err(|_| wrong())?;
        let until = token.expires_at.map(Timestamp);
        Ok(Caller { scopes, until, ..Caller::new(user, Credential::Token(token.id), address) })
    }

    async fn by_password(&self, encoded: &str, address: IpAddr) -> Result<Caller, ApiError> {
        let wrong = login::wrong;
        let plain = BASE64_STANDARD.decode(encoded).ok().and_then(|plain| String::from_utf8(plain).ok());
        let plain = plain.ok_or_else(wrong)?;
        let (name, password) = plain.split_once(':').ok_or_else(wrong)?;
        let user = login::check(&self.app, address, name, Secret::new(password)).await?;
        let user = user.ok_or_else(wrong)?;
        Ok(Caller::new(user, Credential::Password, address))
    }
}
