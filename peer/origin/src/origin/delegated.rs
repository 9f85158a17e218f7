//! Both ends of the requests that one host makes for another (`docs/adr/0065`).

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use d7y_types::{ByteRange, LayerRef, Sha256Digest};
use futures_util::{StreamExt, stream};

use crate::error::{OriginError, Speaker};
use crate::net::redirect::{is_redirect, location};
use crate::net::{Delegate, DelegatedRequest, DelegatedResponse, Reply, RetryPolicy, Want};
use crate::origin::Origin;
use crate::registry::authorization::MAX_LIFE;
use crate::registry::endpoints::Endpoint;
use crate::registry::fetch::{Fetcher, PassthroughRequest};
use crate::registry::grant::{PullAccess, PullToken};
use crate::registry::{Capability, Object, ObjectAsk, Target};

/// No other header is passed on, because it may be a cookie or a token.
const PASSED_HEADERS: [&str; 6] =
    ["content-length", "content-range", "content-encoding", "docker-content-digest", "link", "location"];
/// The path of a request for a narrow token, before a manifest's digest. No registry has it.
const TOKEN_PATH: &str = "token";

impl Origin {
    /// The same origin without a login of its own, for which `delegate` makes all requests to the registry.
    pub fn through(&self, registry: &str, delegate: Arc<dyn Delegate>) -> Self {
        Self { delegate: Some(delegate), ..self.for_visitor(registry, None) }
    }

    /// True for a result of [`Self::through`].
    pub fn is_delegated(&self) -> bool {
        self.delegate.is_some()
    }

    /// True when this origin has any login for the repository. The registry is not asked.
    pub async fn has_login(&self, registry: &str, repository: &str) -> bool {
        let Ok(route) = self.route(registry, repository, Capability::Pull).await else { return false };
        let find =
            async |target: Target<'_>, _: &mut RetryPolicy| self.fetcher.tokens.has_login(target).await;
        route.registry_only().run(repository, find).await.unwrap_or(false)
    }

    /// Has `delegate` make the requests for this repository that the registry refuses, for at most `life`.
    pub fn add_delegate(
        &self,
        registry: &str,
        repository: &str,
        delegate: Arc<dyn Delegate>,
        life: Duration,
    ) {
        self.fetcher.delegates.add(registry, repository, delegate, life.min(MAX_LIFE));
    }

    /// True when a node may be making the requests for this blob, and so could choose their responses.
    pub fn has_node_delegate(&self, blob: &LayerRef) -> bool {
        self.fetcher.delegates.has_one_of_node(&blob.registry, &blob.repository)
    }

    /// Requests a blob, a manifest or the tags for another host, with this origin's login. A blob's redirect is passed on.
    pub async fn answer_delegated(&self, request: &DelegatedRequest) -> DelegatedResponse {
        // The other host retries.
        let origin = self.clone().hurried().for_retrying_caller();
        Box::pin(origin.request_for_other(request)).await.unwrap_or_else(|error| failure(&error))
    }

    /// [`Self::pull_access`] with the login of the delegate.
    pub(super) async fn borrow_token(
        &self,
        delegate: &Arc<dyn Delegate>,
        registry: &str,
        repository: &str,
        manifest: Sha256Digest,
    ) -> Result<PullAccess, OriginError> {
        self.check_login(registry, repository, &manifest.to_string()).await?;
        let path = format!("{TOKEN_PATH}/{manifest}");
        let request = DelegatedRequest {
            registry: registry.into(),
            repository: repository.into(),
            path,
            ..Default::default()
        };
        let token = delegate.send(request).await.ok().and_then(|lent| {
            let life = Duration::from_secs(lent.headers.get("seconds")?.parse().ok()?);
            PullToken::new(lent.headers.get("authorization")?, life)
        });
        Ok(token.map_or(PullAccess::Password, |token| PullAccess::with_token(token, repository)))
    }

    /// Answers [`Self::borrow_token`].
    async fn lend_token(
        &self,
        request: &DelegatedRequest,
        manifest: Sha256Digest,
    ) -> Result<DelegatedResponse, OriginError> {
        let mut headers = HashMap::new();
        if let PullAccess::Token(token) =
            self.pull_access(&request.registry, &request.repository, manifest).await?
        {
            headers.insert("authorization".to_owned(), token.expose().to_owned());
            headers.insert("seconds".to_owned(), token.life().as_secs().to_string());
        }
        Ok(DelegatedResponse::bare(200, headers))
    }

    async fn request_for_other(&self, request: &DelegatedRequest) -> Result<DelegatedResponse, OriginError> {
        let (path, query) = request.path.split_once('?').unwrap_or((request.path.as_str(), ""));
        let query = Some(query.to_owned());
        let tags = PassthroughRequest { path: "tags/list".into(), query, accept: Vec::new(), head: false };
        let unknown = || OriginError::Name(request.repository.clone());
        let object = match path.split_once('/') {
            Some(("blobs", digest)) => Object::Blob(digest.parse().map_err(|_| unknown())?),
            Some(("manifests", name)) if is_reference(name) => Object::Manifest(name),
            Some(("tags", "list")) => Object::Passed(&tags),
            Some((TOKEN_PATH, digest)) => {
                return self.lend_token(request, digest.parse().map_err(|_| unknown())?).await;
            }
            _ => return Err(unknown()),
        };
        let want = match request.length {
            _ if request.is_head => Want::Head,
            0 => Want::From(request.offset),
            length => Want::Section(ByteRange::new(request.offset, length)),
        };
        let ask = ObjectAsk { object, want };
        let route = self.route(&request.registry, &request.repository, object.capability()).await?;
        let get = async |target: Target<'_>, retry_policy: &mut _| {
            self.fetcher.get_or_locate(target, ask, retry_policy).await
        };
        Ok(passed_on(route.run(&request.repository, get).await?, self.retry_policy()))
    }
}

impl Fetcher {
    /// Returns a blob's redirect instead of following it, unless its target needs the login.
    async fn get_or_locate(
        &self,
        target: Target<'_>,
        ask: ObjectAsk<'_>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Reply, OriginError> {
        let returns_redirects = matches!(ask.object, Object::Blob(_));
        let endpoint = Endpoint { returns_redirects, ..target.endpoint.clone() };
        let reply = self
            .get_authorized(Target { endpoint: &endpoint, repository: target.repository }, ask, retry_policy)
            .await?;
        // The login follows a redirect within the registry's host. An invalid one is left to the other host.
        let next = location(&reply.url, &reply.headers).ok().filter(|url| target.endpoint.owns(url));
        let Some(url) = next.filter(|_| is_redirect(reply.status)) else { return Ok(reply) };
        let first_byte = ObjectAsk { want: Want::Part(ByteRange::new(0, 1)), ..ask };
        if self.get_at(&url, target, first_byte, retry_policy).await.is_ok() {
            return Ok(reply);
        }
        drop(reply);
        self.get_authorized(target, ask, retry_policy).await
    }
}

/// A tag or a digest. Any other name could lead out of the repository.
fn is_reference(name: &str) -> bool {
    !name.starts_with('.') && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-:".contains(c))
}

fn passed_on(reply: Reply, retry_policy: RetryPolicy) -> DelegatedResponse {
    let header = |name: &str| Some((name.to_owned(), reply.headers.get(name)?.to_str().ok()?.to_owned()));
    let mut headers: HashMap<_, _> = PASSED_HEADERS.into_iter().filter_map(header).collect();
    // A relative URL may be that of a mirror.
    headers.extend(
        location(&reply.url, &reply.headers).ok().map(|url| ("location".to_owned(), String::from(url))),
    );
    let status = u32::from(reply.status.as_u16());
    if is_redirect(reply.status) {
        return DelegatedResponse::bare(status, headers);
    }
    let body = stream::try_unfold((reply.body, retry_policy), |(mut body, mut retry_policy)| async move {
        let part = body
            .chunk(&mut retry_policy)
            .await
            .map_err(|_| io::Error::other("the registry's response broke off"))?;
        retry_policy.arrived();
        Ok::<_, io::Error>(part.map(|part| (part, (body, retry_policy))))
    });
    DelegatedResponse { status, headers, body: body.boxed() }
}

fn failure(error: &OriginError) -> DelegatedResponse {
    let status = match error {
        OriginError::Unauthorized { status, .. }
        | OriginError::Refused { speaker: Speaker::Registry, status, .. } => status.as_u16(),
        OriginError::NotFound { .. } | OriginError::NoImage { .. } | OriginError::Name(_) => 404,
        OriginError::RateLimited { .. } => 429,
        _ => {
            tracing::warn!(%error, "failed to make a registry request for another host");
            502
        }
    };
    let wait = error.retry_after().map(|wait| ("retry-after".to_owned(), wait.as_secs().to_string()));
    DelegatedResponse::bare(status.into(), wait.into_iter().collect())
}
