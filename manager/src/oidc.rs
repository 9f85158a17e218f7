//! The manager as a client of OpenID providers: the code flow (OpenID Connect Core 1.0, 3.1) with PKCE (RFC 7636).
//!
//! Nothing is remembered between its two halves: state, nonce and verifier are derived from a secret that the browser keeps. A
//! provider's keys are fetched for each sign-in, so that a new one is known at once and a withdrawn one is not believed.

use std::io;
use std::time::Duration;

use anyhow::{Context, ensure};
use axum::body::{Body, to_bytes};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use d7y_manager_db::entity::provider;
use d7y_origin::{Forwarder, StreamedBody};
use futures_util::future::BoxFuture;
use http::{HeaderValue, header};
use http_body_util::BodyExt;
use openidconnect::core::{
    CoreAuthenticationFlow, CoreClient, CoreClientAuthMethod, CoreJsonWebKeySet, CoreProviderMetadata,
};
use openidconnect::{
    AsyncHttpClient, AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken, HttpRequest,
    HttpResponse, IssuerUrl, Nonce, OAuth2TokenResponse, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl,
    TokenResponse,
};
use serde_json::Value;
use url::Url;

use crate::groups::{Person, is_this_host};
use crate::identity;

/// For one request: the four of a sign-in are over before the console gives up.
const TIMEOUT: Duration = Duration::from_secs(8);
/// A set of keys, or a token with a thousand groups, has some 50 KiB.
const MAX_ANSWER_BYTES: usize = 512 << 10;

/// The way to providers: by the manager's `origin`, with its proxies, its authorities and the addresses that it refuses.
#[derive(Debug)]
pub(crate) struct Relying(pub Forwarder);

/// One browser's sign-in at one provider.
pub(crate) struct CodeFlow<'a> {
    pub provider: &'a provider::Model,
    /// Of the browser's cookie.
    pub secret: &'a str,
}

/// Each provider has its own, so that none is given the code of another (RFC 9700, 4.4.2.2).
pub(crate) fn redirect_url(provider: &provider::Model) -> String {
    format!("{}/console/sign-in/{}", provider.external_url, provider.name)
}

/// The text as a URL by which secrets may go.
pub(crate) fn confidential(text: &str) -> Option<Url> {
    let url = Url::parse(text).ok()?;
    let is_local = url.scheme() == "http" && url.host_str().is_some_and(is_this_host);
    (url.scheme() == "https" || is_local).then_some(url)
}

impl CodeFlow<'_> {
    /// The page to which the browser is sent.
    pub fn url(&self) -> anyhow::Result<Url> {
        let provider = self.provider;
        let (id, issuer) =
            (ClientId::new(provider.client_id.clone()), IssuerUrl::new(provider.issuer.clone())?);
        let client = CoreClient::new(id, issuer, CoreJsonWebKeySet::default())
            .set_auth_uri(AuthUrl::new(provider.authorization_url.clone())?)
            .set_redirect_uri(RedirectUrl::new(redirect_url(provider))?);
        let (state, nonce) = (CsrfToken::new(self.state()), self.nonce());
        let scopes = provider.scopes.split_whitespace().filter(|scope| *scope != "openid");
        let request = client
            .authorize_url(CoreAuthenticationFlow::AuthorizationCode, || state, || nonce)
            .add_scopes(scopes.map(|scope| openidconnect::Scope::new(scope.to_owned())))
            .set_pkce_challenge(PkceCodeChallenge::from_code_verifier_sha256(&self.verifier()));
        Ok(request.url().0)
    }

    pub fn state(&self) -> String {
        self.derived("state")
    }

    fn nonce(&self) -> Nonce {
        Nonce::new(self.derived("nonce"))
    }

    fn verifier(&self) -> PkceCodeVerifier {
        PkceCodeVerifier::new(self.derived("verifier"))
    }

    fn derived(&self, purpose: &str) -> String {
        identity::token_hash(&format!("{purpose} {} {}", self.provider.id, self.secret))
    }
}

impl Relying {
    /// The page at which an issuer has people sign in.
    pub async fn authorization_url(&self, issuer: &str) -> anyhow::Result<Url> {
        let metadata = self.discover(issuer).await?;
        confidential(metadata.authorization_endpoint()).context("its authorization_endpoint is not https")
    }

    /// The person for whom the provider has given this code.
    pub async fn redeem(
        &self,
        flow: &CodeFlow<'_>,
        client_secret: String,
        code: String,
    ) -> anyhow::Result<Person> {
        let provider = flow.provider;
        let metadata = self.discover(&provider.issuer).await?;
        let methods = metadata.token_endpoint_auth_methods_supported();
        let takes_basic = methods.is_none_or(|all| all.contains(&CoreClientAuthMethod::ClientSecretBasic));
        let (id, secret) = (ClientId::new(provider.client_id.clone()), ClientSecret::new(client_secret));
        let client = CoreClient::from_provider_metadata(metadata, id, Some(secret))
            .set_auth_type(if takes_basic { AuthType::BasicAuth } else { AuthType::RequestBody })
            .set_redirect_uri(RedirectUrl::new(redirect_url(provider))?);
        let request = client.exchange_code(AuthorizationCode::new(code))?.set_pkce_verifier(flow.verifier());
        let tokens = request.request_async(self).await?;
        let token = tokens.id_token().context("the provider returned no ID token")?;
        let subject = token.claims(&client.id_token_verifier(), &flow.nonce())?.subject().to_string();
        // The claim with the groups has any name, which no type knows.
        let text = token.to_string();
        let payload = BASE64_URL_SAFE_NO_PAD.decode(text.split('.').nth(1).unwrap_or_default())?;
        let mut claims: Value = serde_json::from_slice(&payload)?;
        // A provider may keep all but the subject for this endpoint (Core, 5.4).
        if let Some(url) = client.user_info_url().filter(|_| claim(&claims, &provider.groups_claim).is_null())
        {
            claims = self.user_info(url, tokens.access_token().secret()).await?;
            ensure!(
                claims["sub"] == subject,
                "the provider's userinfo describes a different user than the ID token"
            );
        }
        let groups = match claim(&claims, &provider.groups_claim) {
            Value::Array(all) => all.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
            one => one.as_str().map(str::to_owned).into_iter().collect(),
        };
        let name = ["preferred_username", "email"].iter().find_map(|key| claims[*key].as_str());
        Ok(Person::new(&provider.issuer, subject.as_bytes(), name.unwrap_or(&subject), groups))
    }

    async fn discover(&self, issuer: &str) -> anyhow::Result<CoreProviderMetadata> {
        Ok(CoreProviderMetadata::discover_async(IssuerUrl::new(issuer.to_owned())?, self).await?)
    }

    async fn user_info(&self, url: &str, access_token: &str) -> anyhow::Result<Value> {
        let request = http::Request::get(url).header(header::AUTHORIZATION, format!("Bearer {access_token}"));
        let answer = self.call(request.body(Vec::new())?).await?;
        ensure!(
            answer.status().is_success(),
            "the provider's userinfo endpoint returned {}",
            answer.status()
        );
        Ok(serde_json::from_slice(answer.body())?)
    }

    async fn exchange(&self, mut request: HttpRequest) -> io::Result<HttpResponse> {
        if confidential(&request.uri().to_string()).is_none() {
            return Err(io::Error::other("one of its endpoints is not https"));
        }
        request.headers_mut().insert(header::USER_AGENT, HeaderValue::from_static("d7y-manager"));
        let request = request.map(|bytes| StreamedBody::new(Body::from(bytes).map_err(io::Error::other)));
        let (head, body) = self.0.send(request).await.map_err(io::Error::other)?.into_parts();
        let body = to_bytes(Body::new(body), MAX_ANSWER_BYTES).await.map_err(io::Error::other)?;
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

impl<'c> AsyncHttpClient<'c> for Relying {
    type Error = io::Error;
    type Future = BoxFuture<'c, io::Result<HttpResponse>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(async move { tokio::time::timeout(TIMEOUT, self.exchange(request)).await? })
    }
}

/// By its name, or by a path such as Keycloak's `realm_access.roles`.
fn claim<'a>(claims: &'a Value, name: &str) -> &'a Value {
    claims.get(name).unwrap_or_else(|| name.split('.').fold(claims, |within, key| &within[key]))
}
