//! Takes a file's length and sha256 from the hub's listing, where a mirror has dropped them from its response.
//!
//! A commit's snapshot has both. Without one, the file's directory is listed, and [`Directories`] keeps it for the other files.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use d7y_origin::{Hub, HubEntry, HubListing, LISTING_TIMEOUT, RepositoryName, Resolved, read_bounded};
use d7y_peer_engine::bounded::Lru;
use d7y_types::Sha256Digest;
use http::header::ETAG;
use http::{HeaderMap, HeaderValue, StatusCode};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

/// A page of a listing has 1,000 entries of some hundred bytes.
pub const MAX_LISTING_BYTES: usize = 8 << 20;
/// A commit's listing never changes, but the hub's refusal of it may end.
const DIRECTORY_STANDS: Duration = Duration::from_secs(60);
/// Each takes about as much memory as its JSON.
const MAX_DIRECTORIES: usize = 16;
/// Git's name for an empty file, which needs no listing.
const EMPTY_BLOB: &str = "e69de29bb2d1d6434b8b29ae775ad8c2e48c5391";

type Lookup = Arc<OnceCell<Vec<HubEntry>>>;
/// A directory at a commit, and the hash of the token.
type LookupKey = (RepositoryName, Option<blake3::Hash>);

/// A file as a listing describes it.
#[derive(Clone, Copy)]
pub struct ListedFile {
    pub bytes: u64,
    pub digest: Option<Sha256Digest>,
}

/// The recent listings.
#[derive(Default)]
pub struct Directories(Mutex<Lru<LookupKey, (Instant, Lookup), MAX_DIRECTORIES>>);

impl Directories {
    /// `None` if the hub does not list the file for this caller.
    pub async fn find(
        &self,
        hub: &Hub,
        file: &RepositoryName,
        token: Option<&HeaderValue>,
    ) -> anyhow::Result<Option<ListedFile>> {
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
        Ok(entry.and_then(|entry| Some(ListedFile { bytes: entry.size?, digest: entry.digest() })))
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
pub fn name_to_list(resolved: &Resolved, path: &str) -> Option<RepositoryName> {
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

pub fn tag_of(said: &HeaderMap) -> Option<&HeaderValue> {
    said.get("x-linked-etag").or_else(|| said.get(ETAG))
}
