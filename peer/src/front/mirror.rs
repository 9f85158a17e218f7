//! A mirror of all registries for programs of this node that pull whole images: Docker, Podman, CRI-O, buildkit, and containerd with
//! another snapshotter (OCI distribution specification 1.1, "Pull").
//!
//! Blobs come through the swarm, once per cluster from their registry. All else is asked of the registry, with the client's own
//! login or none: a client gets what the registry gives it, and nothing by what this peer is logged in with. Clients go to the
//! registry themselves when this fails.

use std::sync::Arc;

use d7y_origin::{PassedOn, PassthroughRequest};
use d7y_types::{Content, FailureCode, FileRef, LayerRef, Sha256Digest};
use futures_util::{StreamExt, TryStreamExt};
use http::header::{
    ACCEPT, AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER,
    WWW_AUTHENTICATE,
};
use http::{HeaderMap, Method, Request, StatusCode};
use hyper::body::Incoming;

use self::admission::{Admissions, Client};
use self::paths::{MirrorPath, parse};
use crate::config::MirrorConfig;
use crate::engine::entry::Engine;
use crate::engine::failure::{OpenFailure, of_origin};
use crate::engine::reader;
use crate::front::web::{self, WebAnswer, value, whole};

const CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");
/// The headers of a registry's answer that are passed on to the client.
const PASSED: [HeaderName; 7] = [
    CONTENT_TYPE,
    CONTENT_DIGEST,
    http::header::ETAG,
    http::header::LINK,
    RETRY_AFTER,
    WWW_AUTHENTICATE,
    HeaderName::from_static("oci-filters-applied"),
];

pub struct Mirror {
    engine: Arc<Engine>,
    config: MirrorConfig,
    admissions: Admissions,
}

impl Mirror {
    pub fn new(engine: Arc<Engine>, config: MirrorConfig) -> Self {
        Self { engine, config, admissions: Admissions::new() }
    }

    pub async fn answer(&self, request: &Request<Incoming>) -> WebAnswer {
        let Some((client, asked)) = self.parse(request) else {
            return refuse(
                StatusCode::NOT_FOUND,
                "NAME_UNKNOWN",
                "it is not a path of a registry (distribution specification)",
            );
        };
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return refuse(
                StatusCode::METHOD_NOT_ALLOWED,
                "UNSUPPORTED",
                "push to the registry itself: this is a mirror",
            );
        }
        let answered = match asked {
            MirrorPath::Base => Ok(whole(StatusCode::OK, HeaderMap::new(), "{}")),
            MirrorPath::Blob(digest) => self.blob(&client, digest, request).await,
            MirrorPath::Other(path) => {
                self.pass(&client, path, request).await.map_err(|failure| refuse_for(&failure))
            }
        };
        answered.unwrap_or_else(|refusal| refusal)
    }

    fn parse(&self, request: &Request<Incoming>) -> Option<(Client, MirrorPath)> {
        let query = request.uri().query().unwrap_or_default();
        let named =
            url::form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == "ns").map(|(_, name)| name);
        let (registry, repository, asked) =
            parse(request.uri().path(), named.as_deref(), &self.config.default_registry)?;
        let authorization = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        let authorization = authorization.map(str::to_owned);
        Some((Client { registry, repository, authorization }, asked))
    }

    async fn pass(
        &self,
        client: &Client,
        path: String,
        request: &Request<Incoming>,
    ) -> Result<WebAnswer, OpenFailure> {
        let is_manifest = path.starts_with("manifests/");
        let question = PassthroughRequest {
            path,
            query: request.uri().query().and_then(without_registry),
            accept: request.headers().get_all(ACCEPT).iter().cloned().collect(),
            head: request.method() == Method::HEAD,
        };
        let origin = &self.engine.origin_reads.origin;
        let passed = client.origin(origin).pass_on(&client.registry, &client.repository, &question).await;
        let PassedOn { status, headers, body } = passed.map_err(|error| of_origin(&error))?;
        if status.is_success() && is_manifest {
            self.admissions.admit(client, origin);
            self.admissions.note_sizes(client, &body);
        }
        let mut kept = HeaderMap::new();
        for name in PASSED {
            kept.extend(headers.get_all(&name).iter().map(|value| (name.clone(), value.clone())));
        }
        if question.head {
            kept.extend(headers.get(CONTENT_LENGTH).map(|length| (CONTENT_LENGTH, length.clone())));
        }
        Ok(whole(status, kept, body))
    }

    /// The length of a blob that the registry gives to this client; otherwise the refusal to send to the client.
    async fn size(&self, client: &Client, digest: Sha256Digest) -> Result<u64, WebAnswer> {
        if let Some(size) = self.admissions.size(client, digest) {
            return Ok(size);
        }
        let question = PassthroughRequest {
            path: format!("blobs/{digest}"),
            query: None,
            accept: Vec::new(),
            head: true,
        };
        let origin = &self.engine.origin_reads.origin;
        let asked = client.origin(origin).pass_on(&client.registry, &client.repository, &question).await;
        let PassedOn { status, headers, .. } = asked.map_err(|error| refuse_for(&of_origin(&error)))?;
        let length = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        // Of a redirect to a storage that is the length of its own body.
        let size = length.filter(|_| status.is_success());
        match size {
            Some(size) if self.admissions.note_size(client, digest, size) => {
                self.admissions.admit(client, origin);
                Ok(size)
            }
            _ if status.is_success() || status.is_redirection() => {
                let problem = "nothing says how long this blob is; ask for its manifest here first";
                Err(refuse(StatusCode::NOT_FOUND, "BLOB_UNKNOWN", problem))
            }
            _ => {
                let problem = format!("{} answers {status} for this blob", client.registry);
                let mut refusal = refuse(status, code_of(status), &problem);
                for name in [WWW_AUTHENTICATE, RETRY_AFTER] {
                    refusal
                        .headers_mut()
                        .extend(headers.get_all(&name).iter().map(|value| (name.clone(), value.clone())));
                }
                Err(refusal)
            }
        }
    }

    async fn blob(
        &self,
        client: &Client,
        digest: Sha256Digest,
        request: &Request<Incoming>,
    ) -> Result<WebAnswer, WebAnswer> {
        let size = self.size(client, digest).await?;
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        headers.insert(CONTENT_DIGEST, value(digest));
        // Only a GET has ranges (RFC 9110, section 14.2).
        if request.method() == Method::HEAD {
            return Ok(web::ranged(&HeaderMap::new(), headers, size).0);
        }
        let (head, range) = web::ranged(request.headers(), headers, size);
        let blob = LayerRef {
            registry: client.registry.clone(),
            repository: client.repository.clone(),
            digest,
            diff_id: digest,
            size,
            compression: d7y_types::Compression::None,
            format: d7y_types::Format::Tar,
        };
        let parts = reader::bytes(self.engine.clone(), Content::File(FileRef::of_blob(&blob)), range);
        let parts = parts
            .inspect_err(move |error| tracing::warn!(%digest, %error, "a blob was not given to its end"));
        // Who is told that there is nothing asks the registry itself; a body that breaks off is asked for here again.
        match web::begun(parts.boxed()).await {
            Ok(body) => Ok(head.map(|_| body)),
            Err(error) => Err(refuse(StatusCode::BAD_GATEWAY, "UNKNOWN", &error.to_string())),
        }
    }
}

/// As the distribution specification has errors ("Error codes").
fn refuse(status: StatusCode, code: &str, message: &str) -> WebAnswer {
    let text = serde_json::json!({ "errors": [{ "code": code, "message": message }] }).to_string();
    let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
    whole(status, headers, text)
}

/// A query without containerd's `ns`, which is for mirrors.
fn without_registry(query: &str) -> Option<String> {
    let rest: Vec<_> = query.split('&').filter(|pair| !pair.starts_with("ns=")).collect();
    Some(rest.join("&")).filter(|rest| !rest.is_empty())
}

fn refuse_for(failure: &OpenFailure) -> WebAnswer {
    let status = match failure.code {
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
mod paths;

/// For `crate::fuzzing`: a path and a `Range`.
#[cfg(feature = "fuzzing")]
pub(crate) fn exercise(path: &str, range: &str) {
    let _ = parse(path, None, "docker.io");
    for size in [0, 1, 100, u64::MAX] {
        assert!(
            web::part_of(range, size).is_none_or(|part| part.length > 0 && part.length <= size - part.offset)
        );
    }
}
