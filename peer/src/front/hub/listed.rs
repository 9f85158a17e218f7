//! Takes a file's length and sha256 from the hub's listing, where a mirror has dropped them from its response.
//!
//! A commit's snapshot has both. Without one, the file's directory is listed, and [`Directories`] keeps it for the other files.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use d7y_origin::{
    FileAccess, Hub, HubEntry, HubFile, HubListing, LISTING_TIMEOUT, OriginError, RepositoryName, Resolved,
    read_bounded,
};
use d7y_types::{FileRef, FileVersion, Sha256Digest};
use http::header::{AUTHORIZATION, ETAG};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use hyper::body::Incoming;
use lru::LruCache;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use url::Url;

use super::{HubEndpoint, MAX_LISTING_BYTES};
use crate::front::web::{self, WebAnswer};

/// A commit's listing never changes, but the hub's refusal of it may end.
const DIRECTORY_STANDS: Duration = Duration::from_secs(60);
/// Each takes about as much memory as its JSON.
const MAX_DIRECTORIES: NonZeroUsize = NonZeroUsize::new(16).expect("not zero");
/// Git's name for an empty file, which needs no listing.
const EMPTY_BLOB: &str = "e69de29bb2d1d6434b8b29ae775ad8c2e48c5391";

type Lookup = Arc<OnceCell<Vec<HubEntry>>>;
/// A directory at a commit, and the hash of the token.
type LookupKey = (RepositoryName, Option<blake3::Hash>);

/// A file as a listing describes it.
#[derive(Clone, Copy)]
pub struct Listed {
    pub bytes: u64,
    pub digest: Option<Sha256Digest>,
}

/// The recent listings.
pub struct Directories(Mutex<LruCache<LookupKey, (Instant, Lookup)>>);

impl HubEndpoint {
    /// Adds what the hub's response lacks. `known` comes from a snapshot. The inner error is the refusal if the listing fails.
    pub(super) async fn complete(
        &self,
        mut resolved: Resolved,
        request: &Request<Incoming>,
        url: &Url,
        known: Option<Listed>,
    ) -> Result<Result<Resolved, WebAnswer>, OriginError> {
        let token = request.headers().get(AUTHORIZATION);
        let name = name_to_list(&resolved, request.uri().path());
        let listed = match (known, name) {
            (None, Some(name)) => match Box::pin(self.directories.find(&self.hub, &name, token)).await {
                Ok(listed) => listed,
                Err(error) => {
                    let problem =
                        format!("failed to look up the file's sha256 in the hub's listing: {error:#}");
                    return Ok(Err(self.gateway.refuse(StatusCode::BAD_GATEWAY, &problem)));
                }
            },
            _ => known,
        };
        let Some(listed) = listed.filter(|it| it.bytes > 0) else { return Ok(Ok(resolved)) };
        let is_redirect = matches!(&resolved, Resolved::Other(answer) if answer.status().is_redirection());
        if is_redirect && listed.digest.is_some() {
            // The listing may confirm the redirect's tag, and its signed URL is then used.
            resolved = self.resolve(&Method::HEAD, url, token, listed.digest).await?;
        }
        let commit = resolved.commit_to_list();
        Ok(Ok(match resolved {
            Resolved::File(mut found) => {
                if found.file.digest.is_none() {
                    (found.file.digest, found.file.version.bytes) = (listed.digest, Some(listed.bytes));
                }
                Resolved::File(found)
            }
            Resolved::Other(answer) => {
                match commit.and_then(|it| self.at_commit(url, token, (&it, answer.headers()), listed)) {
                    Some(found) => Resolved::File(Box::new(found)),
                    None => Resolved::Other(answer),
                }
            }
        }))
    }

    /// The file under its URL at the commit, which fixes its content without a validator.
    fn at_commit(
        &self,
        url: &Url,
        token: Option<&HeaderValue>,
        (commit, said): (&str, &HeaderMap),
        listed: Listed,
    ) -> Option<HubFile> {
        let entity_tag = match listed.digest {
            Some(digest) => web::value(format!("\"{}\"", digest.to_hex())),
            None => tag_of(said)?.clone(),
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
}

impl Default for Directories {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(MAX_DIRECTORIES)))
    }
}

impl Directories {
    /// `None` if the hub does not list the file for this caller.
    async fn find(
        &self,
        hub: &Hub,
        file: &RepositoryName,
        token: Option<&HeaderValue>,
    ) -> anyhow::Result<Option<Listed>> {
        let path = file.path.rsplit_once('/').unwrap_or_default().0.to_owned();
        let directory = RepositoryName { path, ..file.clone() };
        let lookup = self.lookup((directory.clone(), token.map(|token| blake3::hash(token.as_bytes()))));
        let list = || async {
            let mut listing =
                HubListing::new(hub, &directory, token).without_subdirectories().or_description(&directory);
            let (texts, mut entries) = (pages(hub, &mut listing).await?, Vec::new());
            for text in texts {
                entries.extend(listing.entries(&text).context("it is not a list of files")?);
            }
            anyhow::Ok(entries)
        };
        let entry = lookup.get_or_try_init(list).await?.iter().find(|entry| entry.path == file.path);
        Ok(entry.and_then(|entry| Some(Listed { bytes: entry.size?, digest: entry.digest() })))
    }

    fn lookup(&self, key: LookupKey) -> Lookup {
        let mut recent = self.0.lock();
        let (since, lookup) = recent.get_or_insert_mut(key, || (Instant::now(), Lookup::default()));
        if since.elapsed() > DIRECTORY_STANDS {
            (*since, *lookup) = (Instant::now(), Lookup::default());
        }
        lookup.clone()
    }
}

/// The bodies of a listing's pages. There are none if the hub refuses the listing, as one without this API does.
pub async fn pages(hub: &Hub, listing: &mut HubListing<'_>) -> anyhow::Result<Vec<Vec<u8>>> {
    let read = async {
        let (mut texts, mut room) = (Vec::<Vec<u8>>::new(), MAX_LISTING_BYTES);
        while let Some(answer) = listing.next_page().await? {
            hub.check_outage(&answer)?;
            if answer.status() != StatusCode::OK {
                ensure!(texts.is_empty(), "the hub answers {} for its next page", answer.status());
                break;
            }
            let text = read_bounded(answer.into_body(), room).await?.context("it is larger than 8 MiB")?;
            room -= text.len();
            texts.push(text);
        }
        anyhow::Ok(texts)
    };
    tokio::time::timeout(LISTING_TIMEOUT, read).await.context("it has timed out")?
}

/// The requested file at its commit, if only a listing can show its length and whether it has a sha256.
fn name_to_list(resolved: &Resolved, path: &str) -> Option<RepositoryName> {
    if let Resolved::Other(answer) = resolved
        && tag_of(answer.headers()).is_some_and(|tag| tag.to_str().is_ok_and(|tag| tag.contains(EMPTY_BLOB)))
    {
        return None;
    }
    let revision = resolved.commit_to_list()?;
    if let Some(name) = RepositoryName::in_path(path, "resolve") {
        return Some(RepositoryName { revision, ..name });
    }
    // A name such as `gpt2` has one part. The API's URLs omit the empty second one.
    let name = RepositoryName::in_path(&path.replacen("/resolve/", "/-/resolve/", 1), "resolve")?;
    Some(RepositoryName { revision, repository: String::new(), ..name })
}

fn tag_of(said: &HeaderMap) -> Option<&HeaderValue> {
    said.get("x-linked-etag").or_else(|| said.get(ETAG))
}
