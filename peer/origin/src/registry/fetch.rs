use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use d7y_types::{ByteRange, Expense, Sha256Digest};
use futures_util::FutureExt;
use http::header::{ACCEPT, AUTHORIZATION, REFERER};
use http::{HeaderMap, HeaderValue, StatusCode};
use url::Url;

use crate::error::{OriginError, Speaker};
use crate::net::redirect::{Hop, Policy, is_redirect, location};
use crate::net::{
    Ask, DelegatedRequest, Delegates, Lane, Reply, RetryPolicy, Transport, Want, host_and_port,
};
use crate::registry::authorization::{Authorization, sensitive};
use crate::registry::certs::Capability;
use crate::registry::challenge::Challenge;
use crate::registry::grant::PullAccess;
use crate::registry::locations::Locations;
use crate::registry::refusal::refusal;
use crate::registry::token::{Target, Tokens};

/// Manifests and configs have some KiB; registries refuse manifests of more than 4 MiB.
pub(crate) const MAX_DOCUMENT_BYTES: usize = 4 << 20;
/// Indexes and manifests that are understood (OCI image specification 1.1; Docker image manifest v2, schema 2).
pub const MANIFEST_TYPES: &str = "application/vnd.oci.image.index.v1+json, \
    application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, \
    application/vnd.docker.distribution.manifest.v2+json";

/// An object in a repository.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Object<'a> {
    Blob(Sha256Digest),
    /// By its tag or digest.
    Manifest(&'a str),
    /// Any object that a client asks for.
    Passed(&'a PassthroughRequest),
}

impl Object<'_> {
    /// Its path below `/v2/<repository>/`.
    pub fn path(self) -> String {
        match self {
            Self::Blob(digest) => format!("blobs/{digest}"),
            Self::Manifest(name) => format!("manifests/{name}"),
            Self::Passed(question) => question.path.clone(),
        }
    }

    pub fn capability(self) -> Capability {
        let is_by_digest = self.path().contains(':');
        if is_by_digest { Capability::Pull } else { Capability::Resolve }
    }
}

/// A client's request to a repository for something besides blobs, to be passed on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PassthroughRequest {
    /// Below `/v2/<repository>/`.
    pub path: String,
    pub query: Option<String>,
    pub accept: Vec<HeaderValue>,
    pub head: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct ObjectAsk<'a> {
    pub object: Object<'a>,
    pub want: Want,
}

/// One complete request for a blob or a manifest: the token dance and the redirects, no retries.
#[derive(Debug)]
pub(crate) struct Fetcher {
    pub transport: Arc<Transport>,
    pub tokens: Tokens,
    pub locations: Locations,
    pub delegates: Delegates,
}

impl Fetcher {
    pub fn new(transport: Arc<Transport>, tokens: Tokens) -> Self {
        Self { transport, tokens, locations: Locations::default(), delegates: Delegates::default() }
    }

    /// A reply with status 200 or 206, and for [`Want::Head`] any redirect. The repository's delegates are asked only if this process
    /// is refused, so that a node with a login does not depend on the manager.
    pub async fn get(
        &self,
        target: Target<'_>,
        object: ObjectAsk<'_>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Reply, OriginError> {
        let lacks_login = self.delegates.newest(&target.endpoint.name, target.repository).is_some()
            && self.tokens.logged_in.has(target.repository)
            && self.tokens.current(target).is_none()
            && !self.tokens.has_login(target).await.unwrap_or(false);
        if lacks_login && let Some(reply) = self.get_delegated(target, object, retry_policy).boxed().await {
            return reply;
        }
        let error = match self.get_authorized(target, object, retry_policy).await {
            Err(
                error @ (OriginError::Unauthorized { .. }
                | OriginError::Credentials { .. }
                | OriginError::NotFound { .. }),
            ) => error,
            reply => return reply,
        };
        let delegated = self.get_delegated(target, object, retry_policy).boxed().await;
        delegated.unwrap_or_else(|| Err(self.tokens.explain(target, error)))
    }

    /// `None` if the repository has no delegate. One that refuses a blob ends, and the next is asked.
    async fn get_delegated(
        &self,
        target: Target<'_>,
        ask: ObjectAsk<'_>,
        retry_policy: &mut RetryPolicy,
    ) -> Option<Result<Reply, OriginError>> {
        loop {
            let delegate = self.delegates.newest(&target.endpoint.name, target.repository)?;
            // Nothing that is read this way may count as public.
            self.tokens.logged_in.note(target.repository);
            let endpoint = target.endpoint.through(delegate.clone());
            let target = Target { endpoint: &endpoint, repository: target.repository };
            let reply = match self.follow(target, ask, None, retry_policy).await {
                Ok(reply) => accept(target, reply, ask, retry_policy).await,
                Err(error) => Err(error),
            };
            if !matches!((&reply, ask.object), (Err(OriginError::Unauthorized { .. }), Object::Blob(_))) {
                return Some(reply);
            }
            self.delegates.end(&delegate);
        }
    }

    /// The same from the URL that the registry has redirected to before. No credential is sent, and no redirect is followed.
    pub async fn get_at(
        &self,
        url: &Url,
        target: Target<'_>,
        object: ObjectAsk<'_>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Reply, OriginError> {
        let mut headers = object.want.headers();
        headers
            .extend(referer(&target.endpoint.url(target.repository, object.object)).map(|it| (REFERER, it)));
        let (speaker, lane, method) = (Speaker::Storage, object.lane(true), object.want.method());
        let ask = Ask { speaker, lane, method, headers, ..Ask::get(&target.endpoint.client, url) };
        accept(target, self.transport.send(ask, retry_policy).await?, object, retry_policy).await
    }

    /// As [`Self::get`], with only the logins and tokens of this process.
    pub async fn get_authorized(
        &self,
        target: Target<'_>,
        object: ObjectAsk<'_>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Reply, OriginError> {
        // Whole blobs do not wait for each other: a pull-through cache can take long to answer the first one.
        let mut permit = match object.want {
            Want::Part(_) => self.tokens.go_first(target).await,
            _ => None,
        };
        // Some registries answer 404 to a client that may not see the repository. Manifests are left out, because their lookups often
        // end with 404.
        let challenge_if_hidden = |reply: &Reply, sent: Option<&Authorization>| {
            let is_missing = (reply.speaker, reply.status) == (Speaker::Registry, StatusCode::NOT_FOUND);
            let may_be_hidden = is_missing && matches!(object.object, Object::Blob(_)) && !sent?.is_of_pull;
            may_be_hidden.then(|| self.tokens.resume_pull_login(target))?
        };
        let known = self.tokens.current(target);
        let first = self.follow(target, object, known.as_ref(), retry_policy).await?;
        let challenge = match (first.speaker, first.status, &known) {
            // Registries such as ECR answer 403 to credentials that have expired.
            (Speaker::Registry, StatusCode::FORBIDDEN, Some(sent)) => {
                self.tokens.way_back(target, sent).await?
            }
            _ => challenge_if_hidden(&first, known.as_ref()).or_else(|| Challenge::of(&first)),
        };
        if known.is_none() {
            self.tokens.note_open(target, challenge.is_none());
        }
        let Some(challenge) = challenge else {
            return accept(target, first, object, retry_policy).await;
        };
        first.body.drain(retry_policy).await;
        self.tokens.note_challenge(target, &challenge);
        let mut rejected = known;
        loop {
            let renewed = self.tokens.renew(target, &challenge, rejected.as_ref(), retry_policy).await?;
            drop(permit.take());
            let second = self.follow(target, object, Some(&renewed), retry_policy).await?;
            let is_hidden = challenge_if_hidden(&second, Some(&renewed)).is_some();
            let outcome = accept(target, second, object, retry_policy).await;
            match &outcome {
                Err(_) if is_hidden => {}
                // What others gave us does not open it; what is ours may.
                Err(OriginError::Unauthorized { .. }) if self.tokens.withdraw(target, &renewed) => {}
                Err(error @ OriginError::Unauthorized { .. }) => {
                    let error = self.tokens.refuse(target, &renewed, error.clone());
                    // The refusal may have switched between the login of a pull and the configured credentials.
                    if renewed.is_of_pull == self.tokens.uses_pull_login(target) {
                        return Err(error);
                    }
                }
                Ok(_) => {
                    self.tokens.taken(target);
                    return outcome;
                }
                Err(_) => return outcome,
            }
            rejected = Some(renewed);
        }
    }

    /// Fetches the challenge and the token that the first read with the login of a pull would otherwise wait for.
    pub async fn prepare_pull_login(
        &self,
        target: Target<'_>,
        object: Object<'_>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<(), OriginError> {
        if !self.tokens.uses_pull_login(target) || self.tokens.current(target).is_some() {
            return Ok(());
        }
        let reply = self.follow(target, ObjectAsk { object, want: Want::Head }, None, retry_policy).await?;
        let Some(challenge) = Challenge::of(&reply) else { return Ok(()) };
        reply.body.drain(retry_policy).await;
        self.tokens.note_challenge(target, &challenge);
        self.tokens.renew(target, &challenge, None, retry_policy).await.map(drop)
    }

    /// Fails unless the registry gives the object to this fetcher's login.
    pub async fn check_login(
        &self,
        target: Target<'_>,
        object: Object<'_>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<(), OriginError> {
        let Some(challenge) = self.check_access(target, object, None, retry_policy).await? else {
            return Ok(());
        };
        let authorization = self.tokens.renew(target, &challenge, None, retry_policy).await?;
        self.check_access(target, object, Some(&authorization), retry_policy).await.map(drop)
    }

    /// The access that others need to read this repository, tried on one of its objects.
    pub async fn pull_access(
        &self,
        target: Target<'_>,
        object: Object<'_>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<PullAccess, OriginError> {
        // A token from a client of the mirror or from another process comes before this peer's login.
        let brought = self.tokens.granted_token(target);
        let brought = brought.map(|token| PullAccess::with_token(token, target.repository));
        if let Some(access @ PullAccess::Token(_)) = brought {
            return Ok(access);
        }
        if let Some(access @ PullAccess::Token(_)) = self.tokens.access_of_pull(target) {
            return Ok(access);
        }
        if !self.tokens.has_login(target).await? {
            return Ok(brought.unwrap_or(PullAccess::Own));
        }
        let Some(challenge) = self.check_access(target, object, None, retry_policy).await? else {
            return Ok(PullAccess::Own);
        };
        let token = match self.tokens.exchange(target, &challenge, retry_policy).await? {
            PullAccess::Token(token) => token,
            access => return Ok(access),
        };
        self.check_access(target, object, Some(token.authorization()), retry_policy).await?;
        Ok(PullAccess::with_token(token, target.repository))
    }

    /// Sends HEAD, and GET if the registry rejects that method. Returns the challenge to a request without `authorization`, and fails
    /// after any other refusal.
    async fn check_access(
        &self,
        target: Target<'_>,
        object: Object<'_>,
        authorization: Option<&Authorization>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Option<Challenge>, OriginError> {
        let mut ask = ObjectAsk { object, want: Want::Head };
        let mut reply = self.follow(target, ask, authorization, retry_policy).await?;
        if matches!(reply.status.as_u16(), 403 | 405 | 501) {
            drop(reply);
            ask.want = match object {
                Object::Blob(_) => Want::Part(ByteRange::new(0, 1)),
                Object::Manifest(_) | Object::Passed(_) => Want::From(0),
            };
            reply = self.follow(target, ask, authorization, retry_policy).await?;
        }
        let Some(challenge) = Challenge::of(&reply).filter(|_| authorization.is_none()) else {
            return accept(target, reply, ask, retry_policy).await.map(|_| None);
        };
        reply.body.drain(retry_policy).await;
        Ok(Some(challenge))
    }

    /// Sends the request to the registry and to wherever it leads.
    pub(crate) async fn follow(
        &self,
        target: Target<'_>,
        ask: ObjectAsk<'_>,
        authorization: Option<&Authorization>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Reply, OriginError> {
        let asked = &target.endpoint.url(target.repository, ask.object);
        let host = self.transport.hosts.get(&host_and_port(asked));
        let mut credentials = self.tokens.own_headers(target);
        if let Some(authorization) = authorization {
            credentials.insert(AUTHORIZATION, authorization.header.clone());
        }
        let send = async |hop: &mut Hop, credentials: HeaderMap, retry_policy: &mut RetryPolicy| {
            let is_storage = self.transport.is_storage(asked, &hop.url);
            let want = ask.want.at(is_storage);
            let mut headers = want.headers();
            headers.extend(credentials);
            match ask.object {
                Object::Manifest(_) => drop(headers.insert(ACCEPT, HeaderValue::from_static(MANIFEST_TYPES))),
                Object::Passed(question) => {
                    headers.extend(question.accept.iter().map(|value| (ACCEPT, value.clone())));
                }
                Object::Blob(_) => {}
            }
            headers.extend(hop.previous.as_ref().and_then(referer).map(|referer| (REFERER, referer)));
            let (speaker, if_paused, client) =
                (hop.speaker, target.endpoint.if_paused(), &target.endpoint.client);
            // If its last blob came from storage, a request is unlikely to occupy the registry for long.
            let only_redirects = hop.url == *asked && host.has_storage_for_blobs.load(Ordering::Relaxed);
            let (lane, method) =
                (ObjectAsk { want, ..ask }.lane(is_storage || only_redirects), want.method());
            let sent = Ask { speaker, if_paused, lane, method, headers, ..Ask::get(client, &hop.url) };
            let reply = match &target.endpoint.delegate {
                Some(delegate) if hop.previous.is_none() => {
                    let request = ObjectAsk { want, ..ask }.delegated(target);
                    self.transport.delegate(delegate, request, sent, retry_policy).await?
                }
                _ => self.transport.send(sent, retry_policy).await?,
            };
            // A blob is there for us when the registry leads to it.
            let is_found = want == Want::Head && ask.object.path().starts_with("blobs/");
            if !is_redirect(reply.status) || is_found || target.endpoint.returns_redirects {
                return Ok(Break(reply));
            }
            let next = location(&hop.url, &reply.headers)
                .map_err(|fault| OriginError::Redirect { host: reply.host.clone(), fault })?;
            reply.body.drain(retry_policy).await;
            Ok(Continue(next))
        };
        let policy = if matches!(ask.object, Object::Blob(_)) { Policy::Blob } else { Policy::Manifest };
        let reply = Hop::first(asked.clone()).follow(policy, &credentials, retry_policy, send).await?;
        if policy == Policy::Blob && ask.want != Want::Head && reply.status.is_success() {
            host.has_storage_for_blobs.store(self.transport.is_storage(asked, &reply.url), Ordering::Relaxed);
        }
        Ok(reply)
    }
}

impl ObjectAsk<'_> {
    fn delegated(self, target: Target<'_>) -> DelegatedRequest {
        let path = match self.object {
            Object::Passed(it) => format!("{}?{}", it.path, it.query.as_deref().unwrap_or_default()),
            other => other.path(),
        };
        let ByteRange { offset, length } = match self.want {
            Want::Head => ByteRange::default(),
            Want::From(offset) => ByteRange::new(offset, 0),
            Want::Rest(range) | Want::Section(range) | Want::First(range) | Want::Part(range) => range,
        };
        let (registry, repository) = (target.endpoint.name.clone(), target.repository.to_owned());
        DelegatedRequest { registry, repository, path, offset, length, is_head: self.want == Want::Head }
    }

    fn lane(self, is_storage: bool) -> Lane {
        match (self.object, self.want) {
            (Object::Blob(_), Want::From(_) | Want::Rest(_)) => Lane::Blob,
            (Object::Blob(_), Want::Section(_) | Want::First(_)) => Lane::Bulk,
            (Object::Blob(_), Want::Part(_)) if is_storage => Lane::Parts,
            // A check of access must not wait behind ranges.
            (Object::Blob(_), Want::Part(ByteRange { length: 1, .. })) => Lane::Quick,
            (Object::Blob(_), Want::Part(_)) => Lane::PlainParts(Expense::Request),
            (Object::Blob(_), Want::Head) => Lane::Quick,
            (Object::Manifest(_) | Object::Passed(_), _) => Lane::Manifests,
        }
    }
}

async fn accept(
    target: Target<'_>,
    reply: Reply,
    ask: ObjectAsk<'_>,
    retry_policy: &mut RetryPolicy,
) -> Result<Reply, OriginError> {
    let fits = match ask.want {
        _ if target.endpoint.returns_redirects && is_redirect(reply.status) => true,
        Want::Head => reply.status == StatusCode::OK || is_redirect(reply.status),
        Want::From(_) if matches!(ask.object, Object::Manifest(_)) => reply.status == StatusCode::OK,
        _ => matches!(reply.status, StatusCode::OK | StatusCode::PARTIAL_CONTENT),
    };
    if fits {
        return Ok(reply);
    }
    Err(match (refusal(target, reply, retry_policy).await, ask.object) {
        (OriginError::NotFound { registry, repository, detail }, Object::Manifest(name)) => {
            OriginError::NoImage { registry, repository, name: name.to_owned(), detail }
        }
        (other, _) => other,
    })
}

/// As Go's net/http has it, by which containerd and docker pull: all of the URL that led here. Some storages serve nobody
/// without one. That https is left for http, where none is sent, is refused anyhow.
fn referer(from: &Url) -> Option<HeaderValue> {
    let mut from = from.clone();
    from.set_fragment(None);
    sensitive(from.as_str())
}
