//! Requests to a registry's token service (distribution specification, token authentication and OAuth2).

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderValue, Method};
use serde::Deserialize;
use url::{Url, form_urlencoded};

use super::{Target, Tokens};
use crate::error::{OriginError, ProtocolFault, Speaker};
use crate::net::{Ask, MAX_RECORD_BYTES, Payload, RetryPolicy, host_and_port};
use crate::registry::authorization::{Authorization, MAX_LIFE, sensitive};
use crate::registry::challenge::Bearer;
use crate::registry::credentials::Login;
use crate::registry::endpoints::Endpoint;
use crate::registry::refusal::refusal;

/// The lifetime of a token when the answer does not state one (distribution specification, token authentication).
const DEFAULT_LIFE: Duration = Duration::from_secs(60);
const CLIENT_ID: &str = "d7y";

impl Tokens {
    /// GET with the scope and, where there are any, user and password (distribution specification, token authentication),
    /// or POST with an identity token (the same, OAuth2).
    pub(super) async fn fetch_token(
        &self,
        target: Target<'_>,
        bearer: &Bearer,
        credentials: Option<&Login>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Authorization, OriginError> {
        let mut url = realm(target.endpoint, &bearer.realm)?;
        let mut headers = self.own_headers(target);
        let scope = bearer.scope.clone().unwrap_or_else(|| target.pull_scope());
        let service = bearer.service.as_deref();
        let (method, body) = if let Some(Login::IdentityToken(token)) = credentials {
            let mut form = form_urlencoded::Serializer::new(String::new());
            form.append_pair("grant_type", "refresh_token").append_pair("refresh_token", token);
            form.append_pair("client_id", CLIENT_ID).append_pair("scope", &scope);
            form.append_pair("service", service.unwrap_or_default());
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
            (Method::POST, Payload::Held(form.finish().into()))
        } else {
            let mut query = url.query_pairs_mut();
            query.extend_pairs(service.map(|service| ("service", service)));
            query.extend_pairs(scope.split(' ').map(|scope| ("scope", scope)));
            (Method::GET, Payload::NONE)
        };
        if let Some(Login::Password { user, password }) = credentials {
            headers.insert(AUTHORIZATION, basic(user, password));
        }
        let unusable = || OriginError::Protocol { host: host_and_port(&url), fault: ProtocolFault::Token };
        let (speaker, if_paused) = (Speaker::TokenService, target.endpoint.if_paused());
        let ask =
            Ask { speaker, if_paused, method, headers, body, ..Ask::get(&target.endpoint.client, &url) };
        let reply = self.transport.send(ask, retry_policy).await?;
        if !reply.status.is_success() {
            return Err(refusal(target, reply, retry_policy).await);
        }
        let body = reply.body.read_document(MAX_RECORD_BYTES, retry_policy).await.map_err(|_| unusable())?;
        let answer: TokenAnswer = serde_json::from_slice(&body).map_err(|_| unusable())?;
        // As in containerd, `access_token` wins, and an empty field counts as absent.
        let mut tokens = [answer.access_token, answer.token].into_iter().flatten();
        let token = tokens.find(|token| !token.is_empty()).ok_or_else(unusable)?;
        let header = sensitive(&format!("Bearer {token}")).ok_or_else(unusable)?;
        Ok(Authorization::new(header, life(answer.expires_in)))
    }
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

/// A token is renewed a tenth of its life before the end.
fn life(expires_in: Option<i64>) -> Duration {
    let claimed = expires_in.and_then(|seconds| u64::try_from(seconds).ok()).map(Duration::from_secs);
    let life = claimed.unwrap_or(DEFAULT_LIFE).min(MAX_LIFE);
    life - life / 10
}

pub(super) fn basic(user: &str, password: &str) -> HeaderValue {
    let encoded = BASE64_STANDARD.encode(format!("{user}:{password}"));
    sensitive(&format!("Basic {encoded}")).expect("base64 fits in a header")
}
