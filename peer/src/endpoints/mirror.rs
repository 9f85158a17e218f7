//! A mirror of all registries for programs of this node that pull whole images: Docker, Podman, CRI-O, buildkit, and containerd with
//! another snapshotter (OCI distribution specification 1.1).
//!
//! Blobs come through the swarm, once per cluster from their registry. All else is asked of the registry, with the client's own
//! login or none: a client gets what the registry gives it, and nothing by what this peer is logged in with. While the registry is away,
//! the clients that it had admitted are given the kept manifests that they name by digest, and `kept` finds those of public images in the cluster.
//! Clients go to the registry themselves when this fails.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use d7y_origin::{OriginError, PassedOn, PassthroughRequest};
use d7y_types::{FailureCode, FileRef, LayerRef, Sha256Digest};
use futures_util::{StreamExt, TryStreamExt};
use http::header::{
    ACCEPT, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, LINK, RETRY_AFTER, WARNING,
    WWW_AUTHENTICATE,
};
use http::request::Parts;
use http::{HeaderMap, Method, Request, StatusCode};
use hyper::body::Incoming;
use parking_lot::Mutex;

use self::admission::{Admissions, Client};
use self::clients::{is_from_containerd, location_for_ollama};
use self::manifests::{ConfigSource, Manifests};
use self::paths::{MirrorPath, MirrorRequest};
use self::silence::SilentRegistries;
use crate::config::MirrorConfig;
use crate::endpoints::outage::is_outage;
use crate::endpoints::web::{self, WebAnswer, value, whole};
use crate::services::Services;
use d7y_peer_engine::access::blocklist::BLOCKED;
use d7y_peer_engine::bounded::Lru;
use d7y_peer_engine::failure::of_origin;
use d7y_peer_engine::metrics::{BySource, Source};

/// containerd waits this many times longer for a blob than for a manifest, because a busy seed may have queued it.
const BLOB_WAIT_FACTOR: u32 = 3;
/// The configs that recent manifests have named. A client requests one right after its manifest.
const MAX_CONFIGS: usize = 1024;
const CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");
/// The headers of a registry's answer that are passed on to the client as they are.
const PASSED: [HeaderName; 7] = [
    CONTENT_TYPE,
    CONTENT_DIGEST,
    http::header::ETAG,
    RETRY_AFTER,
    WARNING,
    WWW_AUTHENTICATE,
    HeaderName::from_static("oci-filters-applied"),
];

pub struct Mirror {
    services: Arc<Services>,
    config: MirrorConfig,
    admissions: Admissions,
    manifests: Manifests,
    configs: Mutex<Lru<Sha256Digest, ConfigSource, MAX_CONFIGS>>,
    /// By registry and repository: when a kept public manifest was last served.
    kept_public: Mutex<Lru<(String, String), Instant, MAX_CONFIGS>>,
    silence: SilentRegistries,
    /// A registry may respond while the storage to which it redirects does not.
    blob_silence: SilentRegistries,
}

/// The outcome of a question to a registry.
enum Heard<T> {
    Answer(PassedOn),
    /// The registry is away, and this was kept for the client.
    Kept(T),
}

impl Mirror {
    pub fn new(services: Arc<Services>, config: MirrorConfig) -> Self {
        Self {
            services,
            config,
            admissions: Admissions::new(),
            manifests: Manifests::default(),
            configs: Mutex::default(),
            kept_public: Mutex::default(),
            silence: SilentRegistries::default(),
            blob_silence: SilentRegistries::default(),
        }
    }

    pub async fn answer(&self, request: Request<Incoming>) -> WebAnswer {
        let Some(asked) =
            MirrorRequest::parse(request.uri(), request.headers(), &self.config.default_registry)
        else {
            let problem = "the path is not part of the OCI distribution API";
            return refuse(StatusCode::NOT_FOUND, "NAME_UNKNOWN", problem);
        };
        let Client { registry, repository, .. } = &asked.client;
        if asked.what != MirrorPath::Base
            && self.services.engine.access.blocklist().has_repository(registry, repository)
        {
            return refuse(StatusCode::FORBIDDEN, "DENIED", BLOCKED);
        }
        let is_pull = matches!(asked.what, MirrorPath::Blob(_) | MirrorPath::Manifest(_));
        self.services.metrics.mirror_requests.inc_by(is_pull.into());
        let answered = match (&asked.what, request.method().as_str()) {
            (MirrorPath::Upload(_), "GET" | "POST" | "PATCH" | "PUT" | "DELETE")
            | (MirrorPath::Manifest(_), "PUT" | "DELETE")
            | (MirrorPath::Blob(_), "DELETE") => Ok(self.push(&asked, request).await),
            (MirrorPath::Base, "GET" | "HEAD") => {
                // Podman and skopeo show a password only where this answer has asked for one (RFC 9110, section 11.6.1).
                let offer = HeaderMap::from_iter([(WWW_AUTHENTICATE, value("Basic realm=\"d7y\""))]);
                Ok(whole(StatusCode::OK, offer, "{}"))
            }
            (MirrorPath::Blob(digest), "GET" | "HEAD") => {
                self.blob(&asked.client, *digest, &request.into_parts().0).await
            }
            (MirrorPath::Manifest(name), "GET" | "HEAD") => {
                Ok(self.manifest(&asked, name, &request.into_parts().0).await)
            }
            (MirrorPath::List(_), "GET" | "HEAD") => self.list(&asked, &request.into_parts().0).await,
            _ => Err(refuse(
                StatusCode::METHOD_NOT_ALLOWED,
                "UNSUPPORTED",
                "this method is not allowed for this path",
            )),
        };
        let answer = answered.unwrap_or_else(|refusal| refusal);
        self.services.metrics.mirror_served_requests.inc_by((is_pull && answer.status().is_success()).into());
        answer
    }

    async fn list(&self, asked: &MirrorRequest<'_>, request: &Parts) -> Result<WebAnswer, WebAnswer> {
        let MirrorRequest { client, .. } = asked;
        let (origin, question) = (client.origin(&self.services.origin), question(asked, request));
        let passed = origin.pass_on(&client.registry, &client.repository, &question).await;
        Ok(pass_back(passed.map_err(|error| refuse_for(&error))?, asked, request))
    }

    /// The login of an admitted client opens the blobs that he is about to ask for. A token that may write is not kept.
    fn admit(&self, client: &Client) {
        self.admissions.admit(client);
        let may_write = |login: &&String| self.takes_pushes(client) && !login.starts_with("Basic ");
        if let Some(login) = client.authorization.as_ref().filter(|login| !may_write(login)) {
            self.services.origin.lend(&client.registry, &client.repository, login);
        }
    }

    /// A client that is about to push asks by HEAD what is there, and has to hear the registry's own answer.
    fn may_precede_push(&self, client: &Client, request: &Parts) -> bool {
        request.method == Method::HEAD && self.takes_pushes(client)
    }

    /// Asks the registry. Where it is away or limits requests, `kept` stands in for a client that it had admitted. The error is the refusal to send.
    async fn ask<T>(
        &self,
        client: &Client,
        request: &Parts,
        question: &PassthroughRequest,
        kept: impl Fn() -> Option<T>,
    ) -> Result<Heard<T>, WebAnswer> {
        let (Client { registry, repository, .. }, offline) = (client, &self.config.offline);
        let stand_in = || match kept()? {
            kept if self.admissions.holds_offline(client, offline) => Some(Ok(kept)),
            _ => self.admissions.challenge(client).map(Err),
        };
        let origin = client.origin(&self.services.origin);
        let mut heard = None;
        if stand_in().is_some() {
            let origin = origin.clone().hurried();
            let asking = origin.pass_on(registry, repository, question);
            heard = tokio::time::timeout(offline.after.into(), Box::pin(asking)).await.ok();
            let is_gone = match &heard {
                None => !origin.budgets().holds_requests_back(),
                Some(Ok(passed)) => {
                    is_outage(passed.status) || passed.status == StatusCode::TOO_MANY_REQUESTS
                }
                Some(Err(error)) => error.is_transient(),
            };
            // Looked up again: the registry may have refused the client meanwhile.
            if is_gone && let Some(stand_in) = stand_in() {
                let kept = stand_in.map_err(ask_for_login)?;
                self.services.metrics.offline_answers.inc();
                return Ok(Heard::Kept(kept));
            }
        }
        let passed = match heard {
            Some(heard) => heard,
            None if is_from_containerd(request) => {
                let origin = origin.hurried();
                let is_queued = || origin.budgets().holds_requests_back();
                let asking = origin.pass_on(registry, repository, question);
                let heard = self.silence.wait(registry, offline.after.into(), is_queued, asking).await;
                heard.ok_or_else(|| {
                    refuse(StatusCode::BAD_GATEWAY, "UNKNOWN", &format!("{registry} does not respond"))
                })?
            }
            None => origin.pass_on(registry, repository, question).await,
        };
        let passed = passed.map_err(|error| refuse_for(&error))?;
        if matches!(passed.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            self.admissions.refuse(client, passed.headers.get(WWW_AUTHENTICATE));
        }
        Ok(Heard::Answer(passed))
    }

    /// The length of a blob that the registry gives to this client; otherwise the refusal to send to the client.
    async fn size(&self, client: &Client, digest: Sha256Digest, request: &Parts) -> Result<u64, WebAnswer> {
        let known = self.admissions.size(client, digest);
        if let Some(size) = known.filter(|_| !self.may_precede_push(client, request)) {
            return Ok(size);
        }
        if !self.may_precede_push(client, request)
            && let Some(size) = Box::pin(self.public_size(client, digest)).await
        {
            return Ok(size);
        }
        let path = MirrorPath::Blob(digest).path();
        let question = PassthroughRequest { path, query: None, accept: Vec::new(), head: true };
        let PassedOn { status, headers, .. } = match self
            .ask(client, request, &question, || self.admissions.noted_size(client, digest))
            .await?
        {
            Heard::Answer(passed) => passed,
            Heard::Kept(size) => return Ok(size),
        };
        let length = web::text(&headers, CONTENT_LENGTH).and_then(|length| length.parse().ok());
        // Of a redirect to a storage that is the length of its own body.
        match length.filter(|_| status.is_success()) {
            Some(size) if self.admissions.note_size(client, digest, size) => {
                self.admit(client);
                Ok(size)
            }
            _ if status.is_success() || status.is_redirection() => known.ok_or_else(|| {
                let problem = "the size of this blob is unknown; request its manifest from this mirror first";
                refuse(StatusCode::NOT_FOUND, "BLOB_UNKNOWN", problem)
            }),
            _ => {
                if status == StatusCode::NOT_FOUND {
                    self.admissions.forget_size(client, digest);
                }
                Err(refuse_as(client, "blob", status, &headers))
            }
        }
    }

    async fn blob(
        &self,
        client: &Client,
        digest: Sha256Digest,
        request: &Parts,
    ) -> Result<WebAnswer, WebAnswer> {
        let size = self.size(client, digest, request).await?;
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        headers.insert(CONTENT_DIGEST, value(digest));
        headers.extend(location_for_ollama(request));
        // Only a GET has ranges (RFC 9110, section 14.2).
        if request.method == Method::HEAD {
            return Ok(web::ranged(&HeaderMap::new(), headers, size).0);
        }
        if let Some(config) = Box::pin(self.kept_config(client, digest)).await {
            return Ok(whole(StatusCode::OK, headers, config));
        }
        let (head, range) = web::ranged(&request.headers, headers, size);
        let blob = LayerRef {
            registry: client.registry.clone(),
            repository: client.repository.clone(),
            digest,
            diff_id: digest,
            size,
            compression: d7y_types::Compression::None,
            format: d7y_types::Format::Tar,
        };
        // Who is told that there is nothing asks the registry itself; a body that breaks off is asked for here again.
        let beginning = Box::pin(async {
            let parts = self.services.engine.files.mirrored(&blob, range).await?;
            let parts = self.keeping_config(client, &blob, parts);
            let parts =
                parts.inspect_err(move |error| tracing::warn!(%digest, %error, "failed to send a blob to a client of the registry mirror"));
            web::begun(parts.boxed()).await
        });
        let body = match is_from_containerd(request) {
            true => self.unless_stalled(&blob, beginning).await,
            false => beginning.await,
        };
        let body = body.map_err(|error| refuse(StatusCode::BAD_GATEWAY, "UNKNOWN", &error.to_string()))?;
        Ok(head.map(|_| body))
    }

    /// Ends the wait for a blob's first bytes once this peer receives nothing at all, because a blob may wait behind others.
    /// A registry with a budget is waited for: the seed may be the one that is held back, and containerd would bypass the budget.
    async fn unless_stalled<T>(
        &self,
        blob: &LayerRef,
        beginning: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let received = || {
            let counters = &self.services.metrics.received_bytes;
            [Source::origin, Source::seed, Source::node]
                .map(|source| counters.get_or_create(&BySource { source }).get())
        };
        let (mut before, budgets) = (received(), self.services.origin.budgets());
        let is_queued = || {
            let now = received();
            std::mem::replace(&mut before, now) != now || budgets.covers(FileRef::of_blob(blob).host())
        };
        let limit = self.config.offline.after.get().saturating_mul(BLOB_WAIT_FACTOR);
        self.blob_silence.wait(&blob.registry, limit, is_queued, beginning).await.unwrap_or_else(|| {
            let problem = "no data arrives from the registry's storage or from other peers";
            tracing::warn!(blob = %blob.digest, registry = %blob.registry, "{problem}; containerd pulls the blob itself");
            Err(io::Error::new(io::ErrorKind::TimedOut, problem))
        })
    }
}

fn question(asked: &MirrorRequest<'_>, request: &Parts) -> PassthroughRequest {
    PassthroughRequest {
        path: asked.what.path(),
        query: asked.query.clone(),
        accept: request.headers.get_all(ACCEPT).iter().cloned().collect(),
        head: request.method == Method::HEAD,
    }
}

fn pass_back(passed: PassedOn, asked: &MirrorRequest<'_>, request: &Parts) -> WebAnswer {
    let length = (request.method == Method::HEAD).then_some(CONTENT_LENGTH);
    let mut headers = only(&passed.headers, PASSED.into_iter().chain(length));
    let links = passed.headers.get_all(LINK).into_iter();
    headers.extend(links.filter_map(|link| Some((LINK, asked.link(link.to_str().ok()?).parse().ok()?))));
    whole(passed.status, headers, passed.body)
}

fn only(headers: &HeaderMap, names: impl IntoIterator<Item = HeaderName>) -> HeaderMap {
    let named =
        |name: HeaderName| headers.get_all(&name).into_iter().map(move |value| (name.clone(), value.clone()));
    names.into_iter().flat_map(named).collect()
}

fn ask_for_login(challenge: HeaderValue) -> WebAnswer {
    let problem = "the registry is unreachable, and the cached copy is not served because the registry required a login for it";
    let mut refusal = refuse(StatusCode::UNAUTHORIZED, "UNAUTHORIZED", problem);
    refusal.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    refusal
}

/// As the distribution specification has errors ("Error codes").
fn refuse(status: StatusCode, code: &str, message: &str) -> WebAnswer {
    web::json(status, &serde_json::json!({ "errors": [{ "code": code, "message": message }] }))
}

/// Passes on the refusal of a HEAD, which has no body of its own.
fn refuse_as(client: &Client, object: &str, status: StatusCode, headers: &HeaderMap) -> WebAnswer {
    let problem = format!("{} answers {status} for this {object}", client.registry);
    let mut refusal = refuse(status, code_of(status), &problem);
    refusal.headers_mut().extend(only(headers, [WWW_AUTHENTICATE, RETRY_AFTER]));
    refusal
}

fn refuse_for(error: &OriginError) -> WebAnswer {
    let failure = of_origin(error);
    let status = match failure.code {
        // No login would help.
        _ if matches!(error, OriginError::Address { .. }) => StatusCode::FORBIDDEN,
        FailureCode::Unauthorized => StatusCode::UNAUTHORIZED,
        FailureCode::NotFound => StatusCode::NOT_FOUND,
        _ => StatusCode::BAD_GATEWAY,
    };
    refuse(status, code_of(status), &failure.message)
}

fn code_of(status: StatusCode) -> &'static str {
    match status {
        StatusCode::UNAUTHORIZED => "UNAUTHORIZED",
        StatusCode::FORBIDDEN => "DENIED",
        StatusCode::NOT_FOUND => "BLOB_UNKNOWN",
        StatusCode::TOO_MANY_REQUESTS => "TOOMANYREQUESTS",
        _ => "UNKNOWN",
    }
}

mod admission;
mod clients;
mod kept;
mod manifest_requests;
mod manifests;
mod paths;
mod push;
mod silence;
#[cfg(feature = "fuzzing")]
pub mod testing;
