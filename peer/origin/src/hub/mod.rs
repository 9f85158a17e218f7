//! Model hubs with Hugging Face's API (<https://huggingface.co/docs/hub/api>), and the files of ModelScope.
//!
//! [`Hub`] asks the hub whether the user may read a file, and where it is. A large file has a signed URL that is valid only for it.
//! Other peers get only that URL, and only the hub gets the user's token. `Snapshot` describes a repository at one commit.

pub(crate) mod name;
pub(crate) mod pages;
mod retry;
pub(crate) mod snapshot;

use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use d7y_types::{FileRef, FileVersion, Sha256Digest, is_commit};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, ETAG, RANGE};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use hyper::body::Incoming;
use url::Url;

use self::retry::Pause;
use crate::error::OriginError;
use crate::forward::Forwarder;
use crate::net::Payload;
use crate::net::redirect::{Hop, Policy, is_redirect, location};
use crate::web::access::FileAccess;
use crate::web::identity::{is_encoded, marks_of};

/// The hub that is meant where nobody names another.
pub const HUGGING_FACE: &str = "https://huggingface.co";
pub const MODELSCOPE: &str = "https://modelscope.cn";
const LFS_JSON: &str = "application/vnd.git-lfs+json";
/// The hub keeps larger files in Git LFS.
pub const MAX_GIT_FILE_BYTES: u64 = 10 << 20;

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
        let url = Url::parse(endpoint).ok().filter(|_| !endpoint.contains(['@', '?', '#']));
        let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
        url.ok_or_else(|| OriginError::Url("the hub's endpoint".into()))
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
        let send = async |Hop { url, .. }: &mut Hop, headers: HeaderMap, linked: &mut HeaderMap| {
            let mut answer = self.send(&method, url.as_str(), &headers, body).await?;
            // A redirect with `X-Linked-Etag` describes the file, and its target need not repeat that.
            if answer.headers().contains_key("x-linked-etag") {
                linked.clone_from(answer.headers());
            } else if answer.status().as_u16() < 400 {
                for name in ["x-repo-commit", "x-linked-etag", "x-linked-size"] {
                    let Some(value) = linked.get(name) else { continue };
                    answer.headers_mut().entry(name).or_insert_with(|| value.clone());
                }
            }
            Ok(match location(url, answer.headers()) {
                Ok(next) if is_redirect(answer.status()) && self.path_of(&next).is_some() => Continue(next),
                _ => Break((url.clone(), answer)),
            })
        };
        Hop::first(url).follow(Policy::Hub, headers, &mut HeaderMap::new(), send).await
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
            let pause = self.pause.as_ref();
            if !pause.is_some_and(|pause| pause.begin(answer.status(), answer.headers(), retries)) {
                return Ok(answer);
            }
            retries += 1;
        }
    }

    /// Finds the file of a URL such as `…/ORG/NAME/resolve/REVISION/PATH`. `listed` is its sha256, if the caller knows that.
    ///
    /// # Errors
    /// No answer came.
    pub async fn resolve(
        &self,
        url: Url,
        authorization: Option<&HeaderValue>,
        listed: Option<Sha256Digest>,
    ) -> Result<Resolved, OriginError> {
        let title = self.title(&url).unwrap_or_default();
        let (url, answer) = self.ask(Method::HEAD, url, authorization).await?;
        let Some(mut found) = file_of(url, &answer, authorization, listed) else {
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
        let next = location(asked, answer.headers()).ok()?;
        (is_redirect(answer.status()) && self.path_of(&next).is_none()).then_some(next)
    }

    /// The file at such a place, if that says its length and its sha256, as ModelScope's storage does.
    pub async fn stored(&self, url: Url) -> Option<FileRef> {
        let answer = self.peek(url.as_str(), HeaderMap::new()).await.ok()?;
        let digest = digest_of(answer.headers().get("x-linked-etag")?)?;
        let bytes =
            marks_of(answer.status(), answer.headers()).bytes.filter(|_| answer.status().is_success())?;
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

impl Resolved {
    /// The file's commit, if only its listing can show the file's length or whether it has a sha256.
    pub fn commit_to_list(&self) -> Option<String> {
        let commit = match self {
            // The hub's cache has only files outside Git LFS.
            Self::File(it) if it.file.digest.is_some() || it.file.url.contains("/api/resolve-cache/") => None,
            Self::File(it) => (!it.is_git_blob()).then_some(&it.commit),
            Self::Other(it) => it.headers().get("x-repo-commit").filter(|_| it.status().as_u16() < 400),
        };
        commit?.to_str().ok().filter(|commit| is_commit(commit)).map(str::to_owned)
    }
}

impl HubFile {
    /// The URL or path by which it was found, with the commit in place of a branch.
    pub fn pin(&self, asked: &str) -> Option<String> {
        let (repository, rest) = asked.split_once("/resolve/")?;
        let commit =
            self.commit.to_str().ok().filter(|it| it.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
        Some(format!("{repository}/resolve/{commit}/{}", rest.split_once('/')?.1))
    }

    /// True for a small file whose tag has the form of a SHA-1.
    fn is_git_blob(&self) -> bool {
        let tag = self.entity_tag.to_str().unwrap_or_default().trim_start_matches("W/").trim_matches('"');
        tag.len() == 40 && is_commit(tag) && self.file.version.bytes <= Some(MAX_GIT_FILE_BYTES)
    }
}

fn headers(authorization: Option<&HeaderValue>) -> HeaderMap {
    authorization.map(|value| (AUTHORIZATION, value.clone())).into_iter().collect()
}

fn digest_of(entity_tag: &HeaderValue) -> Option<Sha256Digest> {
    format!("sha256:{}", entity_tag.to_str().ok()?.trim_start_matches("W/").trim_matches('"')).parse().ok()
}

fn file_of(
    url: Url,
    answer: &Response<Incoming>,
    token: Option<&HeaderValue>,
    listed: Option<Sha256Digest>,
) -> Option<HubFile> {
    let said = answer.headers();
    let (commit, xet_hash) = (said.get("x-repo-commit")?.clone(), said.get("x-xet-hash").cloned());
    let entity_tag = said.get("x-linked-etag").or_else(|| said.get(ETAG))?.clone();
    // A plain ETag may be a CDN's own hash. A linked one is the Git name of a file outside LFS, which is as long as the commit.
    let is_lfs = |it: Sha256Digest| xet_hash.is_some() || commit.len() != it.to_hex().len();
    let digest = digest_of(&entity_tag)
        .filter(|it| Some(*it) == listed || (said.contains_key("x-linked-etag") && is_lfs(*it)));
    let (mut access, mut version) = (FileAccess::of_stranger(), FileVersion::default());
    let url = match answer.status() {
        StatusCode::OK => {
            // Its ETag is a hash of the content, also where a proxy has marked it as weak.
            (access.headers, version) = (headers(token), marks_of(StatusCode::OK, said));
            url
        }
        status if is_redirect(status) && digest.is_some() => location(&url, said).ok()?,
        _ => return None,
    };
    let sent_bytes = version.bytes.filter(|_| !is_encoded(said));
    version.bytes = said.get("x-linked-size").and_then(|it| it.to_str().ok()?.parse().ok()).or(sent_bytes);
    version.bytes.filter(|bytes| *bytes > 0)?;
    let file = FileRef { digest, is_private: access.has_headers(), ..FileRef::new(url.into(), version) };
    Some(HubFile { file, access, commit, entity_tag, xet_hash })
}
