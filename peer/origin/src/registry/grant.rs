//! Bearer tokens, and the rule for which of them may leave this process (`docs/adr/0006`).

use std::fmt;
use std::time::Duration;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD};
use http::HeaderValue;
use serde::Deserialize;
use tokio::time::Instant;

use crate::registry::authorization::{Authorization, MAX_LIFE, sensitive};
use crate::registry::credentials::Login;

/// The longest token in use (a cloud's, with claims) has some 10 KiB; with what is around it, it fits in a header.
const MAX_BYTES: usize = 16 << 10;
const SCHEME: &str = "Bearer ";

/// A bearer token for a registry, which logs do not show. It may allow much more than pulls, so only one that comes in
/// [`PullAccess::Token`] may be sent to another process.
#[derive(Clone, PartialEq, Eq)]
pub struct PullToken(Authorization);

/// The access that others need to read a repository that this origin can read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PullAccess {
    /// Nobody is logged in here: others can do as much by themselves.
    Own,
    /// A token that is known to allow only pulls from this repository.
    Token(PullToken),
    /// The registry takes only the password, or a token that may be worth as much. Neither is passed on.
    Password,
}

impl PullAccess {
    /// Passes a token on only if its own claims limit it to pulls from `repository`. A token service may ignore the requested scope:
    /// Nexus returns the user's API key, and Gitea a token for all of the user's packages.
    pub(crate) fn with_token(token: PullToken, repository: &str) -> Self {
        let claims = token.claims().and_then(|claims| serde_json::from_str::<Claims>(&claims).ok());
        let is_narrow = claims.is_some_and(|claims| claims.allow_only_pulls_from(repository));
        if is_narrow { Self::Token(token) } else { Self::Password }
    }
}

impl PullToken {
    /// None unless `header` is a bearer token. A password never is one.
    pub fn new(header: &str, life: Duration) -> Option<Self> {
        let header = sensitive(header).filter(|header| is_bearer(header) && header.len() > SCHEME.len())?;
        Some(Self(Authorization::new(header, life.min(MAX_LIFE))))
    }

    /// The token that a token service has issued for `credentials`. `None` if it contains them, in plain text or in base64.
    pub(crate) fn issued_for(authorization: Authorization, credentials: &Login) -> Option<Self> {
        let token = is_bearer(&authorization.header).then_some(Self(authorization))?;
        let (secret, pair) = match credentials {
            Login::Password { user, password } => (password, Some(format!("{user}:{password}"))),
            Login::IdentityToken(secret) | Login::Authorization(secret) => (secret, None),
        };
        let encoded = std::iter::once(secret).chain(&pair).map(|text| BASE64_STANDARD_NO_PAD.encode(text));
        let claims = token.claims().unwrap_or_default();
        let is_shown = |form: String| token.expose().contains(&form) || claims.contains(&form);
        let shows_secret = !secret.is_empty() && encoded.chain([secret.clone()]).any(is_shown);
        (!shows_secret).then_some(token)
    }

    pub(crate) fn authorization(&self) -> &Authorization {
        &self.0
    }

    /// The value of an Authorization header, for the registry and those who are to read it.
    pub fn expose(&self) -> &str {
        self.0.header.to_str().unwrap_or_default()
    }

    /// The remaining lifetime of the token.
    pub fn life(&self) -> Duration {
        self.0.expires.saturating_duration_since(Instant::now())
    }

    /// The claims of a signed JWT (RFC 7519) as JSON. The signature is not checked: the registry refuses a token whose claims were changed.
    fn claims(&self) -> Option<String> {
        let parts: Vec<_> = self.expose().strip_prefix(SCHEME)?.split('.').collect();
        let [_header, claims, _signature] = parts[..] else { return None };
        String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(claims.trim_end_matches('=')).ok()?).ok()
    }
}

/// The claim that lists a token's rights (distribution specification, "Token authentication implementation").
#[derive(Deserialize)]
struct Claims {
    access: Vec<Right>,
}

/// Distribution's decoder ignores the case of these names, so token services may capitalise them.
#[derive(Deserialize)]
struct Right {
    #[serde(rename = "type", alias = "Type")]
    kind: String,
    #[serde(alias = "Name")]
    name: String,
    #[serde(alias = "Actions")]
    actions: Vec<String>,
}

impl Claims {
    fn allow_only_pulls_from(&self, repository: &str) -> bool {
        let is_pull = |right: &Right| {
            right.kind == "repository" && right.name == repository && right.actions == ["pull"]
        };
        !self.access.is_empty() && self.access.iter().all(is_pull)
    }
}

fn is_bearer(header: &HeaderValue) -> bool {
    header.as_bytes().starts_with(SCHEME.as_bytes()) && header.len() <= MAX_BYTES
}

impl fmt::Debug for PullToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[secret]")
    }
}
