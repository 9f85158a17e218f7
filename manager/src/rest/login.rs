//! A name and a password, looked at one after the other and not at any pace.

use std::net::IpAddr;
use std::time::Duration;

use d7y_chassis::Secret;
use d7y_manager_db::entity::user;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::audit::Record;
use super::error::ApiError;
use super::pace::Pace;
use super::throttle::{Charge, Line, Throttle, Try};
use crate::identity::{Hashing, IdentityError, Lane};
use crate::manager::Manager;
use crate::metrics::ByResult;

/// Of a name in the log.
const NAME_CHARS: usize = 32;
/// When hashing is busy: it takes some 20 ms.
const BUSY_FOR: Duration = Duration::from_secs(1);

/// What is remembered of logins, in memory only.
#[derive(Debug, Default)]
pub(crate) struct Logins {
    throttle: Mutex<Throttle>,
    pub hashing: Hashing,
    pub pace: Pace,
}

/// The user of this name, if it is there, enabled, and has this password.
pub(super) async fn check(
    app: &Manager,
    source: IpAddr,
    name: &str,
    password: Secret,
) -> Result<Option<user::Model>, ApiError> {
    let charge = app.logins.admit(app, source, name)?;
    let lane = if charge.known { Lane::Known } else { Lane::Anybody };
    let user = app.db.user_named(name).await?;
    let hash = user.as_ref().map(|user| user.password_hash.clone());
    let fits = match app.logins.hashing.password_fits(password, hash, lane).await {
        Ok(fits) => fits,
        Err(IdentityError::Busy) => {
            app.logins.throttle.lock().take_back(charge, Instant::now());
            app.metrics.logins.get_or_create(&ByResult { result: "busy" }).inc();
            let problem = "too many are logging in; try again in a second, or use a personal access token";
            return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, problem).retry_after(BUSY_FOR));
        }
        Err(other) => return Err(other.into()),
    };
    // A name that nobody has may be a password in the wrong field.
    let name = if user.is_some() { name } else { "an unknown user" };
    let user = user.filter(|user| fits && !user.disabled);
    if let Some(line) = app.logins.note(app, charge, (source, name), user.is_some()) {
        let status = match line {
            Line::Begins => StatusCode::UNAUTHORIZED,
            Line::Throttled => StatusCode::TOO_MANY_REQUESTS,
        };
        Record::of(&Method::POST, "login", source)
            .by("", format!("password of {name}"))
            .refused(app, status)
            .await;
    }
    Ok(user)
}

pub(super) fn wrong() -> ApiError {
    ApiError::unauthorized("user or password is wrong, or the user is disabled")
}

impl Logins {
    fn admit(&self, app: &Manager, source: IpAddr, name: &str) -> Result<Charge, ApiError> {
        self.throttle.lock().admit(Try::new(source, name), Instant::now()).map_err(|wait| {
            app.metrics.logins.get_or_create(&ByResult { result: "throttled" }).inc();
            let problem = "too many logins have failed from this address or for this user; wait, or use a personal \
                           access token";
            ApiError::new(StatusCode::TOO_MANY_REQUESTS, problem).retry_after(wait)
        })
    }

    fn note(
        &self,
        app: &Manager,
        charge: Charge,
        (source, name): (IpAddr, &str),
        right: bool,
    ) -> Option<Line> {
        let now = Instant::now();
        let result = if right { "right" } else { "wrong" };
        app.metrics.logins.get_or_create(&ByResult { result }).inc();
        if right {
            self.throttle.lock().succeeded(charge, now);
            return None;
        }
        let line = self.throttle.lock().failed(charge, now);
        // Debug, which escapes what a terminal would obey.
        let user: String = name.chars().take(NAME_CHARS).collect();
        match line {
            Some(Line::Begins) => {
                tracing::info!(%source, ?user, "a login failed; further ones of this series have no line");
            }
            Some(Line::Throttled) => {
                tracing::warn!(%source, ?user, "logins fail again and again; further ones have to wait");
            }
            None => {}
        }
        line
    }
}
