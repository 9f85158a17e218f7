//! An endpoint for the clients of Hugging Face's hub (`HF_ENDPOINT`).
//!
//! A request goes to the hub with the client's own token, so the hub says who gets what; one that names a commit may be answered from
//! the cache (`pinned`). The bytes of files come through the swarm, and are checked against the hub's listing if its headers say too little (`listed`).
//! Clients would fetch them elsewhere if they learnt where: so no redirect to the hub's storage reaches them, and no
//! hash of Xet but with this peer as its server (`xet`). Paths below `/-/` are this peer's own; one of them is `modelscope`.

mod listed;
mod modelscope;
mod pinned;
mod renewal;
mod xet;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use d7y_origin::{
    FileAccess, Hub, HubFile, LISTING_TIMEOUT, OriginError, Permission, RepositoryName, Resolved,
    is_same_for_both,
};
use d7y_peer_engine::bounded::Lru;
use d7y_types::{FileRef, FileVersion, Sha256Digest};
use http::header::{
    ACCEPT_ENCODING, AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, ETAG, HOST, LINK, LOCATION,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use url::Url;

use self::listed::{Directories, ListedFile, MAX_LISTING_BYTES, name_to_list, tag_of};
use self::pinned::Snapshots;
use crate::config::HubConfig;
use crate::endpoints::gateway::{Bypass, Gateway, Offer};
use crate::endpoints::web::{self, Visit, WebAnswer};
use d7y_peer_engine::metrics::Way;

/// Of all listings that are held in memory.
const LISTINGS_BYTES: usize = 64 << 20;
/// A GET that follows its HEAD within this time costs the hub no second request: those are rationed.
const RESOLVED_STANDS: Duration = Duration::from_secs(10);
const MAX_RESOLVED: usize = 256;
const UNVERIFIED: &str =
    "failed to download the file with the length and sha256 that the hub states; see the peer's log";

/// A URL, and the hash of the token that it was asked for with.
type Question = (Url, Option<blake3::Hash>);

pub struct HubEndpoint {
    gateway: Arc<Gateway>,
    hub: Hub,
    modelscope: Hub,
    xet_from: u64,
    xet: xet::XetState,
    snapshots: Snapshots,
    directories: Directories,
    resolved: Mutex<Lru<Question, (Instant, Box<HubFile>), MAX_RESOLVED>>,
    listings: Arc<Semaphore>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HubRequest {
    File,
    Listing,
    Other,
}

/// A request that is passed on to the hub.
struct Passed {
    why: Bypass,
    /// The hub may then refuse or redirect the client, but its bytes would arrive unverified.
    has_digest: bool,
}

impl From<Bypass> for Passed {
    fn from(why: Bypass) -> Self {
        Self { why, has_digest: false }
    }
}

impl HubEndpoint {
    pub fn new(gateway: Arc<Gateway>, config: &HubConfig) -> Result<Self, OriginError> {
        let hub = Hub::new(&config.endpoint, gateway.forwarder.clone())?;
        Ok(Self {
            modelscope: Hub::new(&config.modelscope_endpoint, gateway.forwarder.clone())?,
            xet_from: config.xet_from.as_u64(),
            xet: xet::XetState::default(),
            snapshots: Snapshots::new(&gateway.services, &hub),
            directories: Directories::default(),
            gateway,
            hub,
            resolved: Mutex::default(),
            listings: Arc::new(Semaphore::new(LISTINGS_BYTES)),
        })
    }

    pub async fn answer(&self, request: Request<Incoming>, visit: &Visit) -> WebAnswer {
        let path = request.uri().to_string();
        if let Some(path) = path.strip_prefix(modelscope::PREFIX) {
            modelscope::answer(&self.gateway, &self.modelscope, path, request, visit).await
        } else if let Some(path) = path.strip_prefix(xet::PREFIX) {
            self.xet(path, request.headers()).await
        } else if path.starts_with("/-/") || path.starts_with("/api/v1/") {
            // Its token is none of Hugging Face's business.
            self.gateway.refuse(StatusCode::BAD_REQUEST, "MODELSCOPE_ENDPOINT must end with /-/modelscope")
        } else {
            self.hugging_face(request, visit).await
        }
    }

    async fn hugging_face(&self, mut request: Request<Incoming>, visit: &Visit) -> WebAnswer {
        let url = request.uri().path_and_query().and_then(|path| self.hub.url(path.as_str()));
        let Some((uri, url)) = url.and_then(|url| Some((url.as_str().parse().ok()?, url))) else {
            return self.gateway.refuse(StatusCode::BAD_REQUEST, "this is not a valid hub path");
        };
        let asked = asked(request.method(), request.uri().path());
        let given = match asked {
            HubRequest::File => self.file(&request, &url).await,
            HubRequest::Listing | HubRequest::Other => {
                self.own_answer(&request).await.ok_or(Passed::from(Bypass("no-rule")))
            }
        };
        let Passed { why, has_digest } = match given {
            Ok(answer) => return answer,
            Err(passed) => passed,
        };
        let here = request.headers_mut().remove(HOST);
        if asked == HubRequest::Listing {
            request.headers_mut().remove(ACCEPT_ENCODING);
        }
        *request.uri_mut() = uri;
        let mut answer = self.gateway.pass(request, why, visit).await;
        if has_digest && answer.status().is_success() {
            return self.gateway.refuse(StatusCode::BAD_GATEWAY, UNVERIFIED);
        }
        self.lead_here(answer.headers_mut(), &url, here.as_ref().and_then(|host| host.to_str().ok()));
        xet::leave_to_hub(answer.headers_mut());
        if asked == HubRequest::Listing && answer.status() == StatusCode::OK {
            self.listing(answer).await
        } else {
            answer
        }
    }

    async fn own_answer(&self, request: &Request<Incoming>) -> Option<WebAnswer> {
        let (uri, headers) = (request.method() == Method::GET).then(|| (request.uri(), request.headers()))?;
        let answer = match self.snapshots.document(uri, headers.get(AUTHORIZATION)).await {
            Some(answer) => answer,
            None => self.xet_token(uri, headers).await?,
        };
        self.gateway.count(Way::hit);
        Some(answer)
    }

    /// Finds a file in its commit's snapshot or at the hub. The error is the endpoint's own refusal.
    async fn find(&self, request: &Request<Incoming>, url: &Url) -> Result<Resolved, WebAnswer> {
        let fail = |error: OriginError| self.gateway.fail(&error);
        let (token, name) =
            (request.headers().get(AUTHORIZATION), RepositoryName::in_path(request.uri().path(), "resolve"));
        let snapshot = match &name {
            Some(name) => self.snapshots.of(name, token).await,
            None => None,
        };
        let Some((name, snapshot)) = name.zip(snapshot) else {
            let resolved = self.resolve(request.method(), url, token, None).await.map_err(fail)?;
            return self.complete(resolved, request, url, None).await;
        };
        // Xet is offered only for a file whose storage has been tested.
        let listed = snapshot.file(&name.path);
        let is_by_xet = listed.as_ref().is_some_and(|listed| listed.bytes >= self.xet_from);
        if is_by_xet || snapshot.permission() == Permission::Confirmed {
            let known = listed.as_ref().map(|it| ListedFile { bytes: it.bytes, digest: it.digest });
            let is_in_git = known.is_some_and(|it| it.digest.is_none());
            // A small file has the snapshot's name in any case, so that it is found in the cache during an outage.
            match self.resolve(request.method(), url, token, known.and_then(|it| it.digest)).await {
                Ok(Resolved::File(found)) if found.file.digest.is_none() && is_in_git => {}
                Ok(Resolved::Other(answer)) if self.hub.check_outage(&answer).is_err() => {}
                Err(error) if error.is_outage() => {}
                Err(error) => return Err(fail(error)),
                Ok(resolved) => return self.complete(resolved, request, url, known).await,
            }
        }
        let Some(mut found) = listed.and_then(|listed| snapshot.locate(&listed, token)) else {
            return Err(pinned::not_found(&snapshot));
        };
        if found.file.is_private {
            self.gateway.services.engine.access.keep_private(&mut found.file, &found.access);
        }
        Ok(Resolved::File(Box::new(HubFile { xet_hash: None, ..found })))
    }

    /// Adds what the hub's response lacks. `known` comes from a snapshot. The error is the refusal if the hub or its listing fails.
    async fn complete(
        &self,
        mut resolved: Resolved,
        request: &Request<Incoming>,
        url: &Url,
        known: Option<ListedFile>,
    ) -> Result<Resolved, WebAnswer> {
        let token = request.headers().get(AUTHORIZATION);
        let name = name_to_list(&resolved, request.uri().path());
        let listed = match (known, name) {
            (None, Some(name)) => match Box::pin(self.directories.find(&self.hub, &name, token)).await {
                Ok(listed) => listed,
                Err(error) => {
                    let problem =
                        format!("failed to look up the file's sha256 in the hub's listing: {error:#}");
                    return Err(self.gateway.refuse(StatusCode::BAD_GATEWAY, &problem));
                }
            },
            _ => known,
        };
        let Some(listed) = listed.filter(|it| it.bytes > 0) else { return Ok(resolved) };
        let is_redirect = matches!(&resolved, Resolved::Other(answer) if answer.status().is_redirection());
        if is_redirect && listed.digest.is_some() {
            // The listing may confirm the redirect's tag, and its signed URL is then used.
            let again = self.resolve(&Method::HEAD, url, token, listed.digest).await;
            resolved = again.map_err(|error| self.gateway.fail(&error))?;
        }
        if let Resolved::File(found) = &mut resolved {
            if found.file.digest.is_none() {
                (found.file.digest, found.file.version.bytes) = (listed.digest, Some(listed.bytes));
            }
        } else if let Some(found) = self.at_commit(url, token, &resolved, listed) {
            resolved = Resolved::File(Box::new(found));
        }
        Ok(resolved)
    }

    /// The file under its URL at the commit, which fixes its content without a validator.
    fn at_commit(
        &self,
        url: &Url,
        token: Option<&HeaderValue>,
        resolved: &Resolved,
        listed: ListedFile,
    ) -> Option<HubFile> {
        let (Resolved::Other(answer), Some(commit)) = (resolved, resolved.commit_to_list()) else {
            return None;
        };
        let entity_tag = match listed.digest {
            Some(digest) => web::value(format!("\"{}\"", digest.to_hex())),
            None => tag_of(answer.headers())?.clone(),
        };
        let token = token.map(HeaderValue::to_str).transpose().ok()?;
        let access = FileAccess::with_headers(token.map(|token| ("Authorization", token))).ok()?.restricted();
        let file = FileRef {
            digest: listed.digest,
            tag: self.hub.endpoint().to_owned(),
            title: self.hub.title(url).unwrap_or_default(),
            ..FileRef::new(String::new(), FileVersion { bytes: Some(listed.bytes), ..FileVersion::default() })
        };
        let mut found = HubFile { file, access, commit: commit.parse().ok()?, entity_tag, xet_hash: None };
        found.file.url = found.pin(url.as_str().split('?').next()?)?;
        if token.is_some() {
            self.gateway.services.engine.access.keep_private(&mut found.file, &found.access);
        }
        Some(found)
    }

    async fn file(&self, request: &Request<Incoming>, url: &Url) -> Result<WebAnswer, Passed> {
        let found = match Box::pin(self.find(request, url)).await {
            Err(refusal) => return Ok(refusal),
            Ok(Resolved::File(found)) => *found,
            // Loaders look for many files that a model need not have.
            Ok(Resolved::Other(answer))
                if request.method() == Method::HEAD && answer.status().is_client_error() =>
            {
                return Ok(self.gateway.pass_back(answer, Bypass("status")));
            }
            Ok(Resolved::Other(_)) => return Err(Bypass("status").into()),
        };
        let size = found.file.version.bytes.ok_or(Bypass("no-length"))?;
        let by_xet =
            if size >= self.xet_from { self.offer_by_xet(request, &found).await? } else { HeaderMap::new() };
        let HubFile { file, access, commit, entity_tag, .. } = found;
        let mut headers = HeaderMap::from_iter([
            (CONTENT_TYPE, HeaderValue::from_static("application/octet-stream")),
            (ETAG, entity_tag),
            (HeaderName::from_static("x-repo-commit"), commit),
        ]);
        if request.method() == Method::HEAD || size == 0 {
            self.gateway.count(Way::passed);
            headers.extend(by_xet);
            return Ok(web::ranged(&HeaderMap::new(), headers, size).0);
        }
        let (file, access) = self.if_public(url, &file).await.unwrap_or((file, access));
        let renewal = renewal::of(&self.hub, url, request.headers().get(AUTHORIZATION), &file);
        let (task, has_digest) = (file.task(), file.digest.is_some());
        let offer = Offer { renewal, ..Offer::new(file, access, headers) };
        match self.gateway.give(request.headers(), offer).await {
            // A redirect would lead the client to the bytes that have failed their digest.
            Err(_) if self.gateway.deliveries.is_spoiled(task) => {
                Ok(self.gateway.refuse(StatusCode::BAD_GATEWAY, UNVERIFIED))
            }
            given => given.map_err(|why| Passed { why, has_digest }),
        }
    }

    /// The shared form of a file that was found with a token, if the hub shows the same version without one.
    async fn if_public(&self, url: &Url, private: &FileRef) -> Option<(FileRef, FileAccess)> {
        let is_listed = !private.version.is_named();
        if !private.is_private || is_listed || self.gateway.services.engine.files.is_here(private.task()) {
            return None;
        }
        let resolved = self.resolve(&Method::GET, url, None, private.digest).await;
        let Ok(Resolved::File(public)) = resolved else { return None };
        let HubFile { file, access, .. } = *public;
        let file = FileRef { digest: file.digest.or(private.digest), ..file };
        (file.url == private.url && is_same_for_both(&file.version, &private.version))
            .then_some((file, access))
    }

    async fn resolve(
        &self,
        method: &Method,
        url: &Url,
        token: Option<&HeaderValue>,
        listed: Option<Sha256Digest>,
    ) -> Result<Resolved, OriginError> {
        let question = (url.clone(), token.map(|token| blake3::hash(token.as_bytes())));
        if method == Method::GET
            && let Some((when, file)) = self.resolved.lock().get(&question)
            && when.elapsed() < RESOLVED_STANDS
            && (listed.is_none() || listed == file.file.digest)
        {
            return Ok(Resolved::File(file.clone()));
        }
        let mut resolved = self.hub.resolve(url.clone(), token, listed).await?;
        if let Resolved::File(found) = &mut resolved
            && found.file.is_private
        {
            self.gateway.services.engine.access.keep_private(&mut found.file, &found.access);
        }
        match &resolved {
            Resolved::File(file) => drop(self.resolved.lock().put(question, (Instant::now(), file.clone()))),
            Resolved::Other(_) => drop(self.resolved.lock().pop(&question)),
        }
        Ok(resolved)
    }

    /// Has redirects within the hub, and the next page of a list, lead to the host that the client knows us by.
    fn lead_here(&self, headers: &mut HeaderMap, asked: &Url, here: Option<&str>) {
        let next = web::text(headers, LOCATION).and_then(|location| asked.join(location).ok());
        if let Some(path) = next.as_ref().and_then(|next| self.hub.path_of(next)?.parse().ok()) {
            headers.insert(LOCATION, path);
        }
        if let (Some(links), Some(here)) = (web::text(headers, LINK), here)
            && let Ok(links) =
                links.replace(&format!("<{}/", self.hub.endpoint()), &format!("<http://{here}/")).parse()
        {
            headers.insert(LINK, links);
        }
    }

    async fn listing(&self, answer: WebAnswer) -> WebAnswer {
        let mut room =
            self.listings.clone().acquire_many_owned(MAX_LISTING_BYTES as u32).await.expect("never closed");
        let (mut head, body) = answer.into_parts();
        let page = tokio::time::timeout(LISTING_TIMEOUT, Limited::new(body, MAX_LISTING_BYTES).collect());
        let Ok(Ok(page)) = page.await else {
            return self
                .gateway
                .refuse(StatusCode::BAD_GATEWAY, "the hub's listing was truncated or is larger than 8 MiB");
        };
        let page = without_xet(page.to_bytes());
        head.headers.remove(CONTENT_LENGTH);
        head.headers.remove(ETAG);
        let _room = room.split(page.len().min(MAX_LISTING_BYTES));
        web::whole(head.status, head.headers, Bytes::from_owner(Page { page, _room }))
    }
}

/// A listing, which takes its room until the client has taken it.
struct Page {
    page: Bytes,
    _room: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Page {
    fn as_ref(&self) -> &[u8] {
        &self.page
    }
}

fn without_xet(page: Bytes) -> Bytes {
    let Ok(Value::Array(mut entries)) = serde_json::from_slice(&page) else { return page };
    entries.iter_mut().filter_map(Value::as_object_mut).for_each(|entry| drop(entry.remove("xetHash")));
    Value::Array(entries).to_string().into()
}

fn asked(method: &Method, path: &str) -> HubRequest {
    let parts: Vec<_> = path.split('/').skip(1).take(5).collect();
    // Behind the name of a repository, which has one part or two.
    let has = |rest: &[&str], word| rest.iter().skip(1).take(2).any(|part| *part == word);
    match (method, &parts[..]) {
        (&Method::GET | &Method::POST, ["api", "models" | "datasets" | "spaces" | "kernels", rest @ ..])
            if has(rest, "tree") || has(rest, "paths-info") =>
        {
            HubRequest::Listing
        }
        (_, ["api" | "buckets", ..]) => HubRequest::Other,
        (&Method::GET | &Method::HEAD, ["datasets" | "spaces" | "kernels", rest @ ..] | rest)
            if has(rest, "resolve") =>
        {
            HubRequest::File
        }
        _ => HubRequest::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_and_listings_are_known_by_their_paths() {
        for (method, path, expected) in [
            (Method::GET, "/gpt2/resolve/main/config.json", HubRequest::File),
            (Method::HEAD, "/org/name/resolve/refs%2Fpr%2F1/a/b.bin", HubRequest::File),
            (Method::GET, "/datasets/org/name/resolve/main/a.parquet", HubRequest::File),
            (Method::GET, "/api/models/org/name/tree/main", HubRequest::Listing),
            (Method::POST, "/api/datasets/name/paths-info/main", HubRequest::Listing),
            (Method::GET, "/api/models/resolve/name", HubRequest::Other),
            (Method::GET, "/org/name/blob/main/resolve", HubRequest::Other),
            (Method::PUT, "/org/name/resolve/main/a", HubRequest::Other),
            (Method::GET, "/", HubRequest::Other),
        ] {
            assert_eq!(asked(&method, path), expected, "{path}");
        }
    }
}
