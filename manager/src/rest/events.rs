//! Server-sent events (HTML, 9.2) that say what to ask for again. They have no ids: a stream begins with `everything`.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::response::IntoResponse;
use axum::response::sse::{Event, Sse};
use d7y_chassis::quotas::{Quota, Quotas};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, StatusCode, header};
use tokio::sync::broadcast;

use super::access::{Call, Caller};
use super::error::ApiError;
use super::openapi::{Answered, Operation, Output};
use super::serve::{Ending, MAX_CONNECTIONS, MAX_CONNECTIONS_PER_ADDRESS};
use crate::auth::permission::{Permission, Resource};
use crate::auth::reach::Reach;
use crate::changes::{Audience, Notices, Topic};
use crate::manager::App;

const EVENT_STREAM: &str = "text/event-stream";
const WHEN_FULL: Duration = Duration::from_secs(30);

/// The places for streams: half of the connections, so that questions always find one.
#[derive(Debug, Clone)]
pub(super) struct Streams(Quotas);

struct Listener {
    app: App,
    /// With the credential.
    headers: HeaderMap,
    address: IpAddr,
    notices: broadcast::Receiver<Arc<Notices>>,
    _place: Quota,
}

/// Ends with its connection's time, with the manager, and before the first event after its credential has ended.
pub(super) async fn listen(
    Call { app, caller }: Call,
    Extension(Streams(places)): Extension<Streams>,
    ending: Option<Extension<Ending>>,
    headers: HeaderMap,
) -> Result<Answered<Event>, ApiError> {
    let accepted = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if !accepted.contains(EVENT_STREAM) {
        let problem = "this is an event stream; request it with Accept: text/event-stream";
        return Err(ApiError::new(StatusCode::NOT_ACCEPTABLE, problem));
    }
    let place = places.take(&caller.address.into(), 1).ok_or_else(|| {
        let problem = "too many event streams are open; poll instead";
        ApiError::new(StatusCode::TOO_MANY_REQUESTS, problem).retry_after(WHEN_FULL)
    })?;
    let Extension(Ending(ending)) = ending.unwrap_or_default();
    let notices = app.changes.listen();
    let listener = Listener { app, headers, address: caller.address, notices, _place: place };
    let later = stream::unfold(listener, Listener::next).flat_map(stream::iter);
    let topics = stream::iter([Topic::Everything]).chain(later).take_until(ending.cancelled_owned());
    let events = topics.map(|topic| Ok::<_, Infallible>(Event::default().data(topic.to_string())));
    // nginx would hold them back.
    Ok(([("x-accel-buffering", "no")], Sse::new(events)).into_response().into())
}

impl Listener {
    /// None also when it has fallen behind.
    async fn next(mut self) -> Option<(BTreeSet<Topic>, Self)> {
        let notices = self.notices.recv().await.ok()?;
        let caller = Caller::of(&self.app, &self.headers, self.address).await.ok()?;
        let hears = |audience: &Audience| match audience {
            Audience::All => true,
            Audience::Cluster(id) => caller.reach.has(*id),
            Audience::Actor(name) => caller.reach == Reach::Whole || *name == caller.name,
            Audience::Auditors => caller.rights.have(Permission::Read(Resource::Audits)),
        };
        let topics = notices.iter().filter(|(_, audience)| hears(audience)).map(|(topic, _)| *topic);
        Some((topics.collect(), self))
    }
}

impl Default for Streams {
    fn default() -> Self {
        Self(Quotas::new(MAX_CONNECTIONS_PER_ADDRESS / 2).of_all(MAX_CONNECTIONS / 2))
    }
}

impl Output for Event {
    fn describe(operation: &mut Operation<'_>) {
        operation.answers::<String>(EVENT_STREAM);
    }
}
