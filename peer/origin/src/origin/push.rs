//! Requests of clients that change a repository, passed on to the registry itself (distribution specification, "Push" and "Content
//! Management").
//!
//! A body flows through once: nothing is tried again and no redirect is followed. It takes none of the connection slots that layers
//! wait for. No login, token or header of this peer is sent.

use std::sync::Arc;

use http::header::{AUTHORIZATION, CONTENT_LENGTH, LOCATION};
use http::{HeaderMap, HeaderValue, Method, Request, Response};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use tokio::sync::Notify;
use tokio::time::timeout;
use url::{Position, Url};

use crate::error::{OriginError, Wait};
use crate::net::redirect::location;
use crate::net::{Ask, RetryPolicy, StreamedBody, read_bounded, unreachable_host};
use crate::origin::Origin;
use crate::origin::passing::PassedOn;
use crate::registry::challenge::{Bearer, Challenge};
use crate::registry::credentials::Login;
use crate::registry::{Capability, Target};

/// The answer to a push is empty, or a list of errors.
const MAX_ANSWER_BYTES: usize = 256 << 10;

/// A client's request to change a repository, or about an upload.
pub struct Push {
    pub method: Method,
    /// Below `/v2/<repository>/`.
    pub path: String,
    pub query: Option<String>,
    /// The repository that the query mounts a blob from.
    pub mounts_from: Option<String>,
    /// With the client's `Authorization`, and without the length.
    pub headers: HeaderMap,
    pub body: StreamedBody,
}

/// The registry's response, which may be a refusal.
#[derive(Debug)]
pub struct Pushed {
    /// Its `Location` is absolute, or left out where it leads nowhere safe.
    pub answer: PassedOn,
    /// Path and query of that `Location` below `/v2/`, where it leads there.
    pub location_below: Option<String>,
}

/// The requests that change a registry. An [`Origin`] itself only reads.
pub struct Publisher<'a> {
    pub(crate) origin: &'a Origin,
}

impl Origin {
    pub fn publisher(&self) -> Publisher<'_> {
        Publisher { origin: self }
    }
}

impl Publisher<'_> {
    /// Sends a push on. A password is exchanged for a token where the registry has a token service.
    ///
    /// # Errors
    /// No response could be obtained, or neither side has moved a byte for `origin.timeouts.noProgress`.
    pub async fn pass_push_on(
        &self,
        registry: &str,
        repository: &str,
        push: Push,
    ) -> Result<Pushed, OriginError> {
        let mut route = self.origin.route(registry, repository, Capability::Resolve).await?.registry_only();
        let (endpoint, retry_policy) = route.next().await?;
        // For a read a name without a port may mean any port that is configured.
        if let Some(port) = endpoint.base.port()
            && endpoint.name.eq_ignore_ascii_case(&format!("{registry}:{port}"))
        {
            return Err(OriginError::Name(format!("{registry} without its port")));
        }
        let Push { method, path, query, mounts_from, mut headers, body } = push;
        let shown = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        if let Some(login @ Login::Password { .. }) = shown.map(Login::shown) {
            let scope = scope(&method, repository, mounts_from.as_deref());
            let token = self.push_token(Target { endpoint, repository }, login, scope, retry_policy).await?;
            if let Some(token) = token {
                headers.insert(AUTHORIZATION, token);
            }
        }
        // Also of an empty one: some registries answer 411 without it.
        headers.extend(body.size_hint().exact().map(|length| (CONTENT_LENGTH, length.into())));
        let url = endpoint.url_below(&format!("{repository}/{path}"), query.as_deref());
        let ask = Ask { method, headers, ..Ask::get(&endpoint.client, &url) };
        let request = self.origin.fetcher.transport.request(&ask)?.map(|_| body);
        let (mut head, body) = self.send_while_it_flows(&ask, request, &endpoint.name).await?.into_parts();

        let body =
            timeout(self.origin.config.timeouts.short_idle(), read_bounded(body, MAX_ANSWER_BYTES)).await;
        // The status says what has happened; words that break off do not undo that.
        let body = body.ok().and_then(Result::ok).flatten().unwrap_or_default();
        let next = location(&url, &head.headers).ok();
        head.headers.remove(LOCATION);
        head.headers.extend(next.as_ref().and_then(|next| Some((LOCATION, next.as_str().parse().ok()?))));
        let below = |next: Url| {
            let rest = next[Position::BeforePath..Position::AfterQuery].strip_prefix(&endpoint.prefix)?;
            rest.strip_prefix('/').map(str::to_owned)
        };
        let location_below = next.filter(|next| endpoint.owns(next)).and_then(below);
        Ok(Pushed { answer: PassedOn { status: head.status, headers: head.headers, body }, location_below })
    }

    /// The registry is asked beforehand how it lets people in: a body cannot be sent again after a 401. `None` where it takes passwords,
    /// or its token service refuses this one: the client hears that of the registry.
    async fn push_token(
        &self,
        target: Target<'_>,
        login: Login,
        scope: String,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Option<HeaderValue>, OriginError> {
        let (client, url) = (&target.endpoint.client, &target.endpoint.url_below("", None));
        let reply = self.origin.fetcher.transport.send(Ask::get(client, url), retry_policy).await?;
        let _ = reply.body.read_document(MAX_ANSWER_BYTES, retry_policy).await;
        let Some(Challenge::Bearer(bearer)) = Challenge::choose(&reply.headers) else { return Ok(None) };
        let challenge = Challenge::Bearer(Bearer { scope: Some(scope), ..bearer });
        let tokens = self.origin.fetcher.tokens.for_visitor(&target.endpoint.name, Some(login));
        match tokens.renew(target, &challenge, None, retry_policy).await {
            Ok(token) => Ok(Some(token.header)),
            Err(OriginError::Unauthorized { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn send_while_it_flows(
        &self,
        ask: &Ask<'_>,
        request: Request<StreamedBody>,
        host: &str,
    ) -> Result<Response<Incoming>, OriginError> {
        let flowed = Arc::new(Notify::new());
        let tell = flowed.clone();
        let tell = move |frame| {
            tell.notify_one();
            frame
        };
        let answer = ask.client.request(request.map(|body| body.map_frame(tell).boxed_unsync()));
        let stalled = async {
            while timeout(self.origin.config.timeouts.no_progress.get(), flowed.notified()).await.is_ok() {}
        };
        tokio::select! {
            answer = answer => answer.map_err(|error| unreachable_host(host, error)),
            () = stalled => Err(OriginError::Timeout { host: host.to_owned(), wait: Wait::Progress }),
        }
    }
}

/// Distribution specification, "Token Scope Documentation".
fn scope(method: &Method, repository: &str, mounts_from: Option<&str>) -> String {
    let delete = if method == Method::DELETE { ",delete" } else { "" };
    let source = mounts_from.map(|source| format!(" repository:{source}:pull")).unwrap_or_default();
    format!("repository:{repository}:pull,push{delete}{source}")
}
