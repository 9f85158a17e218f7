//! A name and a password, looked at one after the other and not at any pace.

use std::net::IpAddr;
use std::time::Duration;

use d7y_chassis::Secret;
use d7y_manager_db::Vouched;
use d7y_manager_db::entity::{provider, user};
use http::StatusCode;
use serde_json::json;
use tokio::time::Instant;

use super::audit::{self, Record};
use super::error::{ApiError, internal};
use crate::auth::pace::{Cost, Payer};
use crate::auth::reach::Reach;
use crate::auth::throttle::{Charge, Line, Try};
use crate::groups::{GroupMapping, Person, first_match};
use crate::ldap::LDAP;
use crate::manager::Manager;
use crate::metrics::ByResult;
use crate::oidc::Relying;

const MAX_NAME_CHARS: usize = 64;
/// Of a name in the log.
const NAME_CHARS: usize = 32;
/// In the place of a name that nobody has: it may be a password in the wrong field.
const UNKNOWN: &str = "an unknown user";
/// When hashing is busy: it takes some 20 ms.
const BUSY_FOR: Duration = Duration::from_secs(1);
/// Of a refused person's groups in the record, from which an administrator sees what a mapping has to say.
const GROUPS_RECORDED: usize = 32;

/// A try that the throttle has let in. It counts as wrong unless it ends otherwise.
pub(super) struct Attempt<'a> {
    app: &'a Manager,
    charge: Charge,
    source: IpAddr,
}

/// An OpenID provider, or the directory.
pub(super) struct Voucher<'a> {
    pub name: &'a str,
    pub row: Option<&'a provider::Model>,
    pub mappings: &'a [GroupMapping],
}

/// The user of this name, if it is there, enabled, and has this password. The directory is asked for names that nobody has here.
pub(super) async fn check(
    app: &Manager,
    source: IpAddr,
    name: &str,
    password: Secret,
) -> Result<Option<user::Model>, ApiError> {
    // To a directory, and to some databases, names that differ in case are one.
    let attempt = Attempt::begin(app, source, &name.to_ascii_lowercase())?;
    let place = app.logins.hashing.line_up(attempt.charge.known).map_err(|_| attempt.given_up(busy()))?;
    let user = match is_name(name) {
        // A local `Ann` must not hide the directory's `ann`.
        true if app.config.ldap.is_set() => app.db.user_named(name).await,
        true => app.db.user_in_any_case(name).await,
        false => Ok(None),
    };
    let user = user.map_err(|error| attempt.given_up(error.into()))?;
    let hash = user.as_ref().map(|user| user.password_hash.clone());
    let fits = place.password_fits(password.clone(), hash).await?;
    match user {
        Some(user) if fits && !user.disabled => {
            attempt.succeeded();
            return Ok(Some(user));
        }
        Some(user) => attempt.failed_as(&user.name).await,
        None if app.config.ldap.is_set() && is_name(name) => {
            return attempt.at_directory(name, &password).await;
        }
        None => attempt.failed_as(UNKNOWN).await,
    }
    Ok(None)
}

/// Never true for a provider's user, whose name has a colon.
pub(super) fn is_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-@".contains(c);
    (1..=MAX_NAME_CHARS).contains(&name.len()) && name.chars().all(is_plain)
}

pub(super) fn wrong() -> ApiError {
    ApiError::unauthorized("user or password is wrong, or the user is disabled")
}

pub(super) fn busy() -> ApiError {
    let problem = "too many logins are in progress; try again in a second, or use a personal access token";
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, problem).retry_after(BUSY_FOR)
}

/// The client for OpenID providers.
pub(super) fn relying(app: &Manager) -> Result<&Relying, ApiError> {
    if let Some(relying) = app.logins.relying.get() {
        return Ok(relying);
    }
    let forwarder = app.origin.guarded_forwarder().map_err(|error| internal(&error))?;
    Ok(app.logins.relying.get_or_init(|| Relying(forwarder)))
}

impl<'a> Attempt<'a> {
    pub fn begin(app: &'a Manager, source: IpAddr, name: &str) -> Result<Self, ApiError> {
        let charge = app.logins.throttle.lock().admit(Try::new(source, name), Instant::now()).map_err(|wait| {
            count(app, "throttled");
            let problem = "too many logins have failed from this address or for this user; wait, or use a personal \
                           access token";
            ApiError::new(StatusCode::TOO_MANY_REQUESTS, problem).retry_after(wait)
        })?;
        Ok(Self { app, charge, source })
    }

    /// The user of somebody who has shown who he is, with what his groups give him today.
    pub async fn vouched(self, by: Voucher<'_>, person: Person) -> Result<user::Model, ApiError> {
        let (app, known) = (self.app, self.app.db.user_of_subject(&person.subject).await?);
        let name =
            known.as_ref().map_or_else(|| format!("{}:{}", by.name, person.name), |user| user.name.clone());
        let record = Record::of_login(self.source).by(&name, format!("provider {}", by.name));
        let is_disabled = known.as_ref().is_some_and(|user| user.disabled);
        let Some(mapping) = first_match(by.mappings, &person.groups).filter(|_| !is_disabled) else {
            count(app, "wrong");
            let groups: Vec<_> = person.groups.iter().take(GROUPS_RECORDED).collect();
            record.with(audit::made(json!({ "groups": groups }))).refused(app, StatusCode::FORBIDDEN).await;
            app.db.disown(&person.subject).await?;
            let problem =
                format!("{name} is in no group that has a role here, or is disabled; ask an administrator");
            return Err(ApiError::forbidden(problem));
        };
        let before =
            known.map(|user| json!({ "role": user.role.to_string(), "clusters": Reach::of(&user).ids() }));
        let after = json!({ "role": mapping.role, "clusters": mapping.clusters });
        if before.as_ref() != Some(&after) {
            record.with(audit::changed(before, after)).before_it_is_done(app).await?;
        }
        let vouched = Vouched {
            provider: by.name.to_owned(),
            seen: by.row.cloned(),
            subject: person.subject,
            name: person.name,
            groups: person.groups,
            role: mapping.role.as_str().into(),
            clusters: mapping.clusters.clone(),
        };
        let user = app.db.vouch(vouched, app.clock.wall()).await?;
        self.succeeded();
        Ok(user)
    }

    /// A provider's code cannot be guessed, and all behind one address would wait for a stranger: so this is not held against anybody.
    pub async fn unconfirmed(self, provider: &str, why: &str) {
        let Self { app, charge, source } = self;
        count(app, "wrong");
        app.logins.throttle.lock().take_back(charge, Instant::now());
        if app.logins.pace.admit(Payer::Strangers, Cost::Refusal).is_ok() {
            tracing::warn!(provider, %source, ?why, "a sign-in through a provider failed");
            Record::of_login(source)
                .by("", format!("provider {provider}"))
                .refused(app, StatusCode::UNAUTHORIZED)
                .await;
        }
    }

    async fn at_directory(self, name: &str, password: &Secret) -> Result<Option<user::Model>, ApiError> {
        let (logins, ldap) = (&self.app.logins, &self.app.config.ldap);
        let _place = logins.place_to_ask().ok_or_else(|| self.given_up(busy()))?;
        let person = ldap.check(name, password).await.map_err(|error| {
            tracing::warn!("failed to query the LDAP directory at ldap.url: {error:#}");
            let problem =
                "failed to query the LDAP directory; see the manager's log, or use a personal access token";
            self.given_up(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, problem))
        })?;
        let Some(person) = person else {
            self.failed_as(UNKNOWN).await;
            return Ok(None);
        };
        self.vouched(Voucher { name: LDAP, row: None, mappings: &ldap.mappings }, person).await.map(Some)
    }

    fn succeeded(self) {
        count(self.app, "right");
        self.app.logins.throttle.lock().succeeded(self.charge, Instant::now());
    }

    /// Nothing was looked at.
    fn given_up(&self, why: ApiError) -> ApiError {
        count(self.app, "busy");
        self.app.logins.throttle.lock().take_back(self.charge, Instant::now());
        why
    }

    async fn failed_as(self, name: &str) {
        let Self { app, charge, source } = self;
        count(app, "wrong");
        let line = app.logins.throttle.lock().failed(charge, Instant::now());
        // Debug, which escapes what a terminal would obey.
        let user: String = name.chars().take(NAME_CHARS).collect();
        let status = match line {
            Some(Line::Begins) => {
                tracing::info!(%source, ?user, "a login failed; further failures in this series are not logged");
                StatusCode::UNAUTHORIZED
            }
            Some(Line::Throttled) => {
                tracing::warn!(%source, ?user, "logins keep failing; further attempts are throttled");
                StatusCode::TOO_MANY_REQUESTS
            }
            None => return,
        };
        Record::of_login(source).by("", format!("password of {name}")).refused(app, status).await;
    }
}

fn count(app: &Manager, result: &'static str) {
    app.metrics.logins.get_or_create(&ByResult { result }).inc();
}
