//! Signing in at an OpenID provider, for strangers.
//!
//! The provider sends the browser back to a page of the console, whose script brings the code here. So this is a request of the
//! same site, which has the strict cookie, and it is answered as a password is: no secret of a session is ever in a URL.

use std::time::Duration;

use axum::extract::State;
use axum::{Extension, Json};
use d7y_chassis::Secret;
use d7y_manager_db::entity::provider;
use http::{HeaderMap, HeaderName, StatusCode, Uri, header};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::access::{Remote, cookie};
use super::body::Sent;
use super::error::{ApiError, internal};
use super::login::{self, Attempt, Voucher};
use super::openapi::Answered;
use super::providers;
use super::sessions::{self, Arrival, BegunSession};
use crate::identity;
use crate::manager::App;
use crate::oidc::CodeFlow;

const COOKIE: &str = "d7y_sign_in";
/// For a password and a second factor.
const TIME_AT_PROVIDER: Duration = Duration::from_secs(600);

/// The sign-in methods other than a password.
#[derive(Serialize, JsonSchema)]
pub(super) struct SignInWays {
    /// Names of the OIDC providers.
    providers: Vec<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Departure {
    /// The provider's name.
    provider: String,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct ProviderPage {
    /// The URL to send the browser to.
    url: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ProviderAnswer {
    /// The provider's name, from the URL that the browser was redirected to.
    provider: String,
    /// The `code` query parameter of that URL.
    code: Secret,
    /// The `state` query parameter of that URL.
    state: String,
}

pub(super) async fn ways(State(app): State<App>) -> Result<Json<SignInWays>, ApiError> {
    Ok(Json(SignInWays { providers: app.db.providers().await?.into_iter().map(|row| row.name).collect() }))
}

pub(super) async fn begin(
    State(app): State<App>,
    headers: HeaderMap,
    Sent(to): Sent<Departure>,
) -> Result<([(HeaderName, String); 1], Json<ProviderPage>), ApiError> {
    let (provider, secret) = (named(&app, &to.provider).await?, identity::new_token());
    let url =
        CodeFlow { provider: &provider, secret: secret.expose() }.url().map_err(|error| internal(&*error))?;
    let cookie = sessions::set_cookie(COOKIE, &secret, TIME_AT_PROVIDER, &headers);
    Ok(([(header::SET_COOKIE, cookie)], Json(ProviderPage { url: url.into() })))
}

pub(super) async fn finish(
    State(app): State<App>,
    Extension(Remote(address)): Extension<Remote>,
    headers: HeaderMap,
    uri: Uri,
    Sent(answer): Sent<ProviderAnswer>,
) -> Result<Answered<Json<BegunSession>>, ApiError> {
    let provider = named(&app, &answer.provider).await?;
    let (client_secret, relying) = (provider.expose_secret(&app.vault)?, login::relying(&app)?);
    let (_place, credential) =
        (app.logins.place_to_ask().ok_or_else(login::busy)?, format!("provider {}", provider.name));
    let attempt = Attempt::begin(&app, address, &credential)?;
    let flow = cookie(&headers, COOKIE).map(|secret| CodeFlow { provider: &provider, secret });
    let Some(flow) = flow.filter(|flow| flow.state() == answer.state) else {
        attempt.unconfirmed(&provider.name, "the sign-in was not started in this browser").await;
        return Err(ApiError::unauthorized(
            "this sign-in was not started in this browser, or has expired; sign in again",
        ));
    };
    let person = match relying.redeem(&flow, client_secret, answer.code.expose().to_owned()).await {
        Ok(person) => person,
        Err(error) => {
            attempt.unconfirmed(&provider.name, &format!("{error:#}")).await;
            let problem =
                "the provider has not confirmed this sign-in; sign in again, or see the manager's log";
            return Err(ApiError::unauthorized(problem));
        }
    };
    let mappings = providers::mappings(&provider);
    let voucher = Voucher { name: &provider.name, row: Some(&provider), mappings: &mappings };
    let user = attempt.vouched(voucher, person).await?;
    Arrival { address, headers, uri, credential }.admit(app.clone(), user).await
}

async fn named(app: &App, name: &str) -> Result<provider::Model, ApiError> {
    let found = app.db.providers().await?.into_iter().find(|row| row.name == name);
    found.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, "there is no such provider; reload the page"))
}
