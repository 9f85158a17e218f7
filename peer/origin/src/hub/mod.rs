//! Hubs of models that speak as Hugging Face's does (<https://huggingface.co/docs/hub/api>), and the files of ModelScope.
//!
//! The hub says who may have a file, and where its bytes are: for a large one at a signed URL that opens nothing else. Only that
//! URL goes to other peers; the user's token goes to the hub alone.

pub(crate) mod name;
pub(crate) mod pages;
mod retry;
pub(crate) mod snapshot;

use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_types::{FileRef, FileVersion, Sha256Digest};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, ETAG, RANGE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use hyper::body::Incoming;
use url::Url;

use self::retry::Pause;
use crate::error::OriginError;
use crate::forward::Forwarder;
use crate::net::Payload;
use crate::net::redirect::{Hop, Policy, is_redirect, location};
use crate::web::access::FileAccess;
use crate::web::identity::marks_of;

/// The hub that is meant where nobody names another.
pub const HUGGING_FACE: &str = "https://huggingface.co";
pub const MODELSCOPE: &str = "https://modelscope.cn";
const LFS_JSON: &str = "application/vnd.git-lfs+json";

#[derive(Debug, Clone)]
pub struct Hub {
    endpoint: Url,
    forwarder: Arc<Forwarder>,
    /// `None` where the response goes to a client that retries by itself.
    pause: Option<Arc<Pause>>,
}

/// A file of a repository at one commit.
#[derive(Debug, Clone)]
pub struct HubFile {
    /// With its length, and with its digest where the hub knows it.
    pub file: FileRef,
    /// The token, where the bytes are at the hub itself.
    pub access: FileAccess,
    pub commit: HeaderValue,
    /// The name under which clients keep it.
    pub entity_tag: HeaderValue,
    /// Its name in Xet, if it is kept there.
    pub xet_hash: Option<HeaderValue>,
}

/// The hub's word on a file.
#[derive(Debug)]
pub enum Resolved {
    File(Box<HubFile>),
    /// A refusal, an empty file, or what is not understood here: the answer to a HEAD.
    Other(Response<Incoming>),
}

impl Hub {
    /// # Errors
    /// The endpoint is no http or https URL, or has a login or a query.
    pub fn new(endpoint: &str, forwarder: Arc<Forwarder>) -> Result<Self, OriginError> {
        Ok(Self { endpoint: Self::parse(endpoint)?, forwarder, pause: None })
    }

    /// The same hub, with requests repeated after a rate limit or a server error. `report` is called when a wait begins.
    #[must_use]
    pub fn retrying(self, report: fn(StatusCode, Duration)) -> Self {
        Self { pause: Some(Arc::new(Pause::new(report))), ..self }
    }

    /// The latest reset of a quota for which requests have waited. It may have passed.
    pub fn quota_reset(&self) -> Option<std::time::Instant> {
        self.pause.as_ref()?.quota_reset().map(Into::into)
    }

    /// # Errors
    /// As [`Self::new`].
    pub fn parse(endpoint: &str) -> Result<Url, OriginError> {
        let is_plain =
            |url: &Url| matches!(url.scheme(), "http" | "https") && !endpoint.contains(['@', '?', '#']);
        Url::parse(endpoint)
            .ok()
            .filter(is_plain)
            .ok_or_else(|| OriginError::Url("the hub's endpoint".into()))
    }

    pub fn root(&self) -> &Url {
        &self.endpoint
    }

    /// Without a slash at its end.
    pub fn endpoint(&self) -> &str {
        self.endpoint.as_str().trim_end_matches('/')
    }

    /// The URL of a path with its query; nothing where that leads out of the hub.
    pub fn url(&self, path: &str) -> Option<Url> {
        Url::parse(&format!("{}{path}", self.endpoint())).ok().filter(|url| self.path_of(url).is_some())
    }

    /// The other way round.
    pub fn path_of<'a>(&self, url: &'a Url) -> Option<&'a str> {
        url.as_str().strip_prefix(self.endpoint()).filter(|path| path.starts_with('/'))
    }

    /// Asks with an `Authorization`, and follows redirects for as long as they stay at the hub. Says who has answered.
    ///
    /// # Errors
    /// No answer came.
    pub async fn ask(
        &self,
        method: Method,
        url: Url,
        authorization: Option<&HeaderValue>,
    ) -> Result<(Url, Response<Incoming>), OriginError> {
        self.follow(method, url, &headers(authorization), &Payload::NONE).await
    }

    /// Sends a request of the Git LFS API, as [`Self::ask`] does.
    ///
    /// # Errors
    /// No answer came.
    pub async fn post_lfs(
        &self,
        url: Url,
        authorization: Option<&HeaderValue>,
        body: Bytes,
    ) -> Result<Response<Incoming>, OriginError> {
        let mut headers = headers(authorization);
        headers.extend([ACCEPT, CONTENT_TYPE].map(|name| (name, HeaderValue::from_static(LFS_JSON))));
        Ok(self.follow(Method::POST, url, &headers, &Payload::Held(body)).await?.1)
    }

    async fn follow(
        &self,
        method: Method,
        url: Url,
        headers: &HeaderMap,
        body: &Payload,
    ) -> Result<(Url, Response<Incoming>), OriginError> {
        let send = async |Hop { url, .. }: &mut Hop, headers: HeaderMap, linked: &mut Vec<_>| {
            let mut answer = self.send(&method, url.as_str(), &headers, body).await?;
            // A hub may keep large files on its own host. Only its redirect then names the commit and the digest.
            match link_of(answer.headers()) {
                Some(link) => *linked = link,
                None if answer.status().as_u16() < 400 => {
                    for (name, value) in &*linked {
                        answer.headers_mut().entry(name).or_insert_with(|| value.clone());
                    }
                }
                None => {}
            }
            Ok(match location(url, answer.headers()) {
                Ok(next) if is_redirect(answer.status()) && self.path_of(&next).is_some() => Continue(next),
                _ => Break((url.clone(), answer)),
            })
        };
        Hop::first(url).follow(Policy::Hub, headers, &mut Vec::new(), send).await
    }

    async fn send(
        &self,
        method: &Method,
        url: &str,
        headers: &HeaderMap,
        body: &Payload,
    ) -> Result<Response<Incoming>, OriginError> {
        let mut retries = 0;
        loop {
            if let Some(pause) = &self.pause {
                pause.wait().await;
            }
            let answer = self.forwarder.ask_with(method.clone(), url, headers.clone(), body).await?;
            if !self
                .pause
                .as_ref()
                .is_some_and(|pause| pause.begin(answer.status(), answer.headers(), retries))
            {
                return Ok(answer);
            }
            retries += 1;
        }
    }

    /// Finds the file of a URL such as `…/ORG/NAME/resolve/REVISION/PATH`.
    ///
    /// # Errors
    /// No answer came.
    pub async fn resolve(
        &self,
        url: Url,
        authorization: Option<&HeaderValue>,
    ) -> Result<Resolved, OriginError> {
        let title = self.title(&url).unwrap_or_default();
        let (url, answer) = self.ask(Method::HEAD, url, authorization).await?;
        let Some(mut found) = file_of(url, &answer, authorization) else {
            return Ok(Resolved::Other(answer));
        };
        (found.file.title, found.file.tag) = (title, self.endpoint().to_owned());
        Ok(Resolved::File(Box::new(found)))
    }

    /// A GET of one byte, of which no redirect is followed: signed URLs may refuse a HEAD.
    ///
    /// # Errors
    /// No answer came.
    pub async fn peek(&self, url: &str, mut headers: HeaderMap) -> Result<Response<Incoming>, OriginError> {
        headers.insert(RANGE, HeaderValue::from_static("bytes=0-0"));
        self.send(&Method::GET, url, &headers, &Payload::NONE).await
    }

    /// The place outside of the hub to which this answer leads.
    pub fn storage_of<B>(&self, asked: &Url, answer: &Response<B>) -> Option<Url> {
        location(asked, answer.headers())
            .ok()
            .filter(|next| is_redirect(answer.status()) && self.path_of(next).is_none())
    }

    /// The file at such a place, if that says its length and its sha256, as ModelScope's storage does.
    pub async fn stored(&self, url: Url) -> Option<FileRef> {
        let answer = self
            .peek(url.as_str(), HeaderMap::new())
            .await
            .ok()
            .filter(|answer| answer.status().is_success())?;
        let (digest, bytes) = (
            digest_of(answer.headers().get("x-linked-etag")?)?,
            marks_of(answer.status(), answer.headers()).bytes?,
        );
        let file = FileRef::new(url.into(), FileVersion { bytes: Some(bytes), ..FileVersion::default() });
        Some(FileRef { digest: Some(digest), tag: self.endpoint().to_owned(), ..file })
    }

    /// `ms://ORG/NAME/PATH` for the URL of a file at ModelScope.
    pub fn title_at_modelscope(&self, url: &Url) -> Option<String> {
        let repository =
            self.path_of(url)?.split('?').next()?.strip_prefix("/api/v1/")?.strip_suffix("/repo")?;
        let (_, path) = url.query_pairs().find(|(name, _)| name == "FilePath")?;
        Some(format!("ms://{}/{path}", repository.strip_prefix("models/").unwrap_or(repository)))
    }

    /// `hf://ORG/NAME/PATH` for the URL of a file at Hugging Face.
    pub fn title(&self, url: &Url) -> Option<String> {
        name::title(self.path_of(url)?)
    }
}

impl HubFile {
    /// The URL or path by which it was found, with the commit in place of a branch.
    pub fn pin(&self, asked: &str) -> Option<String> {
        let (repository, rest) = asked.split_once("/resolve/")?;
        let commit =
            self.commit.to_str().ok().filter(|commit| commit.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
        Some(format!("{repository}/resolve/{commit}/{}", rest.split_once('/')?.1))
    }
}

fn headers(authorization: Option<&HeaderValue>) -> HeaderMap {
    authorization.map(|value| (AUTHORIZATION, value.clone())).into_iter().collect()
}

fn digest_of(entity_tag: &HeaderValue) -> Option<Sha256Digest> {
    format!("sha256:{}", entity_tag.to_str().ok()?.trim_matches('"')).parse().ok()
}

/// The headers with which a hub describes a file in Git LFS. `None` unless they include its sha256, against which the bytes are verified.
fn link_of(said: &HeaderMap) -> Option<Vec<(HeaderName, HeaderValue)>> {
    digest_of(said.get("x-linked-etag")?)?;
    let names = ["x-repo-commit", "x-linked-etag", "x-linked-size"].map(HeaderName::from_static);
    Some(names.into_iter().filter_map(|name| Some((name.clone(), said.get(name)?.clone()))).collect())
}

fn file_of(url: Url, answer: &Response<Incoming>, authorization: Option<&HeaderValue>) -> Option<HubFile> {
    let said = answer.headers();
    let commit = said.get("x-repo-commit")?.clone();
    let entity_tag = said.get("x-linked-etag").or_else(|| said.get(ETAG))?.clone();
    // Of files in Git LFS and Xet it is their sha256, of others Git's SHA-1.
    let digest = digest_of(&entity_tag);
    let mut access = FileAccess::of_stranger();
    let (url, version) = match answer.status() {
        StatusCode::OK => {
            access.headers = headers(authorization);
            // A hash of the content, also where a proxy has marked it as weak.
            (url, marks_of(StatusCode::OK, said))
        }
        status if is_redirect(status) && digest.is_some() => {
            let bytes = said.get("x-linked-size")?.to_str().ok()?.parse().ok();
            (location(&url, said).ok()?, FileVersion { bytes, ..FileVersion::default() })
        }
        _ => return None,
    };
    version.bytes.filter(|bytes| *bytes > 0)?;
    Some(HubFile {
        file: FileRef { digest, is_private: access.has_headers(), ..FileRef::new(url.into(), version) },
        access,
        commit,
        entity_tag,
        xet_hash: said.get("x-xet-hash").cloned(),
    })
}
