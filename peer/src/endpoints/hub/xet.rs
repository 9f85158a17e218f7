//! The read side of Xet (<https://huggingface.co/docs/xet/download-protocol>), served from the plain file (`docs/adr/0018`).
//!
//! A client asks for a token, with that for the file's reconstruction, and then for the xorbs that are named there. Ours are stretches of the
//! file in uncompressed chunks. The token is the client's own, so the hub decides on each reconstruction; xorbs are opened by a ticket in
//! their URL. A client whose ticket is refused, as after a restart, asks for the reconstruction again.
//!
//! A client that has saved a listing from the hub itself knows the files' Xet hashes, and asks only for a token. It gets one for this
//! server too, and [`XetState`] finds its files by their hashes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use d7y_origin::{HubFile, HubListing, MAX_HOST_BYTES, OriginError, Permission, RepositoryName, Resolved};
use d7y_peer_engine::bounded::Lru;
use d7y_types::{ByteRange, TaskId, is_commit};
use futures_util::{TryStreamExt, stream};
use http::header::{AUTHORIZATION, HOST, LINK, RANGE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use parking_lot::Mutex;
use serde_json::{Map, Value, json};

use super::{HubEndpoint, listed};
use crate::endpoints::gateway::{Bypass, Offer};
use crate::endpoints::web::{self, WebAnswer};

pub const PREFIX: &str = "/-/xet/";
/// The most that the format allows.
const CHUNK_BYTES: u64 = 128 << 10;
const HEADER_BYTES: u64 = 8;
/// Half of what it allows: clients hold several in memory.
const XORB_BYTES: u64 = 32 << 20;
/// The hub's signed URL, for which it stands, lasts longer.
const TICKET_STANDS: Duration = Duration::from_secs(600);
const MAX_TICKETS: usize = 256;
/// Clients want to be told an end.
const TOKEN_STANDS: Duration = Duration::from_secs(3600);
/// The token of a client that has none.
const ANONYMOUS: &str = "anonymous";
/// The files of a larger repository are left to the hub's own Xet server.
const MAX_LISTED: usize = 10_000;
const MAX_LISTINGS: usize = 32;

type Refusal = (StatusCode, &'static str);

const UNKNOWN: Refusal = (
    StatusCode::NOT_FOUND,
    "the only supported Xet request is /v1/reconstructions, for files that this peer offered through Xet",
);
const NO_RANGE: Refusal =
    (StatusCode::RANGE_NOT_SATISFIABLE, "the requested byte range lies outside the file");

type PathsByHash = Arc<HashMap<String, String>>;

#[derive(Default)]
pub struct XetState {
    tickets: Mutex<Lru<u128, (Instant, Box<HubFile>), MAX_TICKETS>>,
    /// The paths of the files of recent repositories, by their Xet hashes. A path opens nothing: the hub is asked for each file.
    paths: Mutex<Lru<RepositoryName, (Instant, PathsByHash), MAX_LISTINGS>>,
}

/// Marks the token's URL in an answer that sends a client to the hub's own Xet server, so that the request for it is passed on too.
pub fn leave_to_hub(headers: &mut HeaderMap) {
    let links = web::text(headers, LINK).filter(|links| links.contains("/xet-read-token/"));
    if let Some(Ok(links)) =
        links.map(|links| links.replace(r#">; rel="xet-auth""#, r#"?from=hub>; rel="xet-auth""#).parse())
    {
        headers.insert(LINK, links);
    }
}

impl HubEndpoint {
    /// The answer to a client's request for a token for the hub's Xet server. `None` if the hub has to answer.
    pub(super) async fn xet_token(&self, uri: &Uri, asked: &HeaderMap) -> Option<WebAnswer> {
        let name = RepositoryName::in_path(uri.path(), "xet-read-token").filter(|_| uri.query().is_none())?;
        self.xet_paths(&name, asked.get(AUTHORIZATION)).await?;
        let directory = name.file_url(self.hub.root(), &name.revision, "");
        let directory = BASE64_URL_SAFE_NO_PAD.encode(self.hub.path_of(&directory)?);
        Some(token(&format!("{}{directory}", base(asked)?), asked))
    }

    async fn xet_paths(&self, name: &RepositoryName, token: Option<&HeaderValue>) -> Option<PathsByHash> {
        let known = self.xet.paths.lock().get(name).cloned();
        if let Some((_, paths)) =
            known.filter(|(since, _)| is_commit(&name.revision) || since.elapsed() < TICKET_STANDS)
        {
            return Some(paths);
        }
        let entries = match self.snapshots.of(name, token).await {
            Some(snapshot) => snapshot.entries().to_vec(),
            None => {
                let mut listing = HubListing::new(&self.hub, &name.at(&name.revision), token);
                let mut entries = Vec::new();
                for page in listed::pages(&self.hub, &mut listing).await.ok()? {
                    entries.extend(serde_json::from_slice::<Vec<Value>>(&page).ok()?);
                    (entries.len() <= MAX_LISTED).then_some(())?;
                }
                entries
            }
        };
        let pair =
            |entry: &Value| Some((entry["xetHash"].as_str()?.to_owned(), entry["path"].as_str()?.to_owned()));
        let paths: PathsByHash = Arc::new(entries.iter().filter_map(pair).collect());
        (!paths.is_empty())
            .then(|| self.xet.paths.lock().put(name.clone(), (Instant::now(), paths.clone())))?;
        Some(paths)
    }

    /// Finds the file of a client that has only its hash.
    async fn resolve_hash(
        &self,
        name: &RepositoryName,
        hash: &str,
        token: Option<&HeaderValue>,
    ) -> Option<Result<Resolved, OriginError>> {
        let paths = self.xet_paths(name, token).await?;
        let (path, snapshot) = (paths.get(hash)?, self.snapshots.of(name, token).await);
        Some(match snapshot.filter(|snapshot| snapshot.permission() != Permission::Confirmed) {
            Some(snapshot) => Ok(Resolved::File(Box::new(snapshot.locate(&snapshot.file(path)?, token)?))),
            None => {
                self.resolve(&Method::GET, &name.file_url(self.hub.root(), &name.revision, path), token, None)
                    .await
            }
        })
    }

    /// The headers that send a client here. The hub's own Xet is left to serve what the store or plain ranges cannot.
    pub(super) async fn offer_by_xet(
        &self,
        request: &Request<Incoming>,
        found: &HubFile,
    ) -> Result<HeaderMap, Bypass> {
        let Some(hash) = found.xet_hash.clone().filter(|_| request.method() == Method::HEAD) else {
            return Ok(HeaderMap::new());
        };
        Bypass::first_of([("too-large", !self.gateway.has_room_for(&found.file))])?;
        let first = self.hub.peek(&found.file.url, HeaderMap::new()).await;
        Bypass::first_of([(
            "ranges",
            !first.is_ok_and(|answer| answer.status() == StatusCode::PARTIAL_CONTENT),
        )])?;
        let (base, path) =
            base(request.headers()).zip(found.pin(request.uri().path())).ok_or(Bypass("no-rule"))?;
        let route = web::value(format!("{base}{}/token", BASE64_URL_SAFE_NO_PAD.encode(path)));
        Ok(HeaderMap::from_iter([
            (HeaderName::from_static("x-xet-hash"), hash),
            (HeaderName::from_static("x-xet-refresh-route"), route),
        ]))
    }

    /// `path` is what follows [`PREFIX`].
    pub(super) async fn xet(&self, path: &str, asked: &HeaderMap) -> WebAnswer {
        let answer = match (&path.splitn(5, '/').collect::<Vec<_>>()[..], base(asked)) {
            (["xorbs", ticket, range], _) => self.xorb(ticket, range, asked).await,
            ([file, "token"], Some(base)) => Ok(token(&format!("{base}{file}"), asked)),
            ([file, "v1", "reconstructions", hash], Some(base)) => {
                self.reconstruct(file, hash, &base, asked).await
            }
            _ => Err(UNKNOWN),
        };
        answer.unwrap_or_else(|(status, problem)| self.gateway.refuse(status, problem))
    }

    async fn reconstruct(
        &self,
        file: &str,
        hash: &str,
        base: &str,
        asked: &HeaderMap,
    ) -> Result<WebAnswer, Refusal> {
        let url = BASE64_URL_SAFE_NO_PAD
            .decode(file)
            .ok()
            .and_then(|path| self.hub.url(str::from_utf8(&path).ok()?))
            .ok_or(UNKNOWN)?;
        let token = asked.get(AUTHORIZATION).filter(|_| bearer(asked) != ANONYMOUS);
        let repository = self.hub.path_of(&url).and_then(|path| RepositoryName::in_path(path, "resolve"));
        let repository = repository.filter(|name| name.path.is_empty());
        // A client with only a hash has no other way to the file, so it also gets one that does not fit in the cache.
        let is_offered = |found: &HubFile| {
            found.xet_hash.as_ref().is_some_and(|known| known == hash)
                && (repository.is_some() || self.gateway.has_room_for(&found.file))
        };
        let resolved = match &repository {
            Some(name) => Box::pin(self.resolve_hash(name, hash, token)).await.ok_or(UNKNOWN)?,
            None => self.resolve(&Method::GET, &url, token, None).await,
        };
        let found = match resolved {
            Ok(Resolved::File(found)) if is_offered(&found) => found,
            Ok(Resolved::Other(answer)) if answer.status().as_u16() >= 400 => {
                return Err((answer.status(), "the hub refused the request for this file"));
            }
            Ok(_) => return Err(UNKNOWN),
            Err(error) => return Ok(self.gateway.fail(&error)),
        };
        let range = web::part_of(
            web::text(asked, RANGE).unwrap_or("bytes=0-"),
            found.file.version.bytes.unwrap_or_default(),
        )
        .ok_or(NO_RANGE)?;
        let (task, ticket) = (found.file.task(), rand::random());
        if range.offset == 0 {
            self.gateway.deliveries.expect_all(task);
        }
        self.xet.tickets.lock().put(ticket, (Instant::now(), found));
        Ok(web::json(StatusCode::OK, &reconstruction(task, range, &format!("{base}xorbs/{ticket}"))))
    }

    async fn xorb(&self, ticket: &str, range: &str, asked: &HeaderMap) -> Result<WebAnswer, Refusal> {
        let known =
            ticket.parse::<u128>().ok().and_then(|ticket| self.xet.tickets.lock().get(&ticket).cloned());
        let (_, found) = known
            .filter(|(since, _)| since.elapsed() < TICKET_STANDS)
            .ok_or((StatusCode::FORBIDDEN, "this URL has expired"))?;
        let (HubFile { file, access, .. }, wanted) = (*found, format!("bytes={range}"));
        let length = web::part_of(&wanted, file.version.bytes.unwrap_or_default()).ok_or(NO_RANGE)?.length;
        let (head, part) = web::ranged(asked, HeaderMap::new(), framed_bytes(length));
        if part.length != framed_bytes(length) {
            return Err(NO_RANGE);
        }
        let wanted = HeaderMap::from_iter([(RANGE, web::value(wanted))]);
        let plain = self.gateway.give(&wanted, Offer::new(file, access, HeaderMap::new())).await;
        let plain = plain.ok().filter(|plain| plain.status() == StatusCode::PARTIAL_CONTENT);
        let plain = plain.ok_or((
            StatusCode::SERVICE_UNAVAILABLE,
            "failed to download the file from both other peers and the hub",
        ))?;
        let mut chunks = Chunks { at: 0, length };
        let frames = plain
            .into_data_stream()
            .map_ok(move |bytes| stream::iter(chunks.frame(bytes).into_iter().map(Frame::data).map(Ok)));
        Ok(head.map(|_| StreamBody::new(frames.try_flatten()).boxed_unsync()))
    }
}

/// A stretch of a file on its way into a xorb (<https://huggingface.co/docs/xet/xorb>).
struct Chunks {
    at: u64,
    length: u64,
}

impl Chunks {
    fn frame(&mut self, mut bytes: Bytes) -> Vec<Bytes> {
        let mut parts = Vec::new();
        while !bytes.is_empty() {
            let room = CHUNK_BYTES - self.at % CHUNK_BYTES;
            if room == CHUNK_BYTES {
                // Version 0 and the stored length; no compression and the plain length.
                let length = self.length.saturating_sub(self.at).min(CHUNK_BYTES);
                parts.push(Bytes::copy_from_slice(&(length << 8 | length << 40).to_le_bytes()));
            }
            let part = bytes.split_to(bytes.len().min(room as usize));
            self.at += part.len() as u64;
            parts.push(part);
        }
        parts
    }
}

fn framed_bytes(length: u64) -> u64 {
    length + length.div_ceil(CHUNK_BYTES) * HEADER_BYTES
}

fn reconstruction(task: TaskId, range: ByteRange, xorbs: &str) -> Value {
    let term = |offset| {
        let length = XORB_BYTES.min(range.end() - offset);
        let (stretch, chunks) = (
            format!("{offset}-{}", offset + length - 1),
            json!({ "start": 0, "end": length.div_ceil(CHUNK_BYTES) }),
        );
        // Clients cache by it.
        let hash = blake3::keyed_hash(&task.0, stretch.as_bytes()).to_string();
        let place = json!([{ "range": chunks, "url": format!("{xorbs}/{stretch}"), "url_range": { "start": 0, "end": framed_bytes(length) - 1 } }]);
        (json!({ "hash": hash, "unpacked_length": length, "range": chunks }), (hash, place))
    };
    let (terms, places): (Vec<_>, Map<_, _>) =
        (range.offset..range.end()).step_by(XORB_BYTES as usize).map(term).unzip();
    json!({ "offset_into_first_range": 0, "terms": terms, "fetch_info": places })
}

/// Some clients read the headers, some the body.
fn token(server: &str, asked: &HeaderMap) -> WebAnswer {
    let (token, end) =
        (bearer(asked), (SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default() + TOKEN_STANDS).as_secs());
    let mut answer =
        web::json(StatusCode::OK, &json!({ "casUrl": server, "accessToken": token, "exp": end }));
    let headers = [
        ("x-xet-cas-url", server),
        ("x-xet-access-token", token),
        ("x-xet-token-expiration", &end.to_string()),
        ("cache-control", "no-store"),
    ];
    answer
        .headers_mut()
        .extend(headers.map(|(name, value)| (HeaderName::from_static(name), web::value(value))));
    answer
}

fn bearer(asked: &HeaderMap) -> &str {
    web::text(asked, AUTHORIZATION).and_then(|value| value.strip_prefix("Bearer ")).unwrap_or(ANONYMOUS)
}

/// This server, as the client knows it.
fn base(asked: &HeaderMap) -> Option<String> {
    web::text(asked, HOST)
        .filter(|host| host.len() <= MAX_HOST_BYTES)
        .map(|host| format!("http://{host}{PREFIX}"))
}

#[cfg(test)]
mod tests;
