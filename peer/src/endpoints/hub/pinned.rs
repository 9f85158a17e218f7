//! Answers requests that name a commit from the repository's snapshot, which the cluster caches (`docs/adr/0061`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_origin::{FileAccess, Hub, Permission, RepositoryName, Snapshot, SnapshotRead};
use d7y_peer_engine::bounded::Lru;
use d7y_types::is_commit;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::OnceCell;

use crate::endpoints::web::{self, WebAnswer};
use crate::services::Services;

/// The many requests of one download share a lookup, which takes seconds while the hub is down.
const SNAPSHOT_STANDS: Duration = Duration::from_secs(60);
/// Each takes at most some MiB.
const MAX_SNAPSHOTS: usize = 32;

type Lookup = Arc<OnceCell<Option<Arc<Snapshot>>>>;
/// A repository, and the hash of the token.
type LookupKey = (RepositoryName, Option<blake3::Hash>);

/// The recent lookups.
pub struct Snapshots {
    recent: Mutex<Lru<LookupKey, (Instant, Lookup), MAX_SNAPSHOTS>>,
    services: Arc<Services>,
    hub: Hub,
}

impl Snapshots {
    pub fn new(services: &Arc<Services>, hub: &Hub) -> Self {
        Self { recent: Mutex::default(), services: services.clone(), hub: hub.clone() }
    }

    /// `None` unless the name's revision is a commit.
    pub async fn of(&self, name: &RepositoryName, token: Option<&HeaderValue>) -> Option<Arc<Snapshot>> {
        let name = Some(name.at(&name.revision)).filter(|name| is_commit(&name.revision))?;
        let lookup = {
            let mut recent = self.recent.lock();
            let (since, lookup) =
                recent.get_or_insert_mut(key(&name, token), || (Instant::now(), Lookup::default()));
            if since.elapsed() > SNAPSHOT_STANDS {
                (*since, *lookup) = (Instant::now(), Lookup::default());
            }
            lookup.clone()
        };
        let lifetime = token.map(|_| self.services.config.access.proof_lifetime.get());
        let find = || async {
            let snapshot = self.hub.find_snapshot(&name, lifetime, |it| self.read(it, token)).await?;
            Some(Arc::new(self.hub.fall_back_to_token(snapshot, token).await))
        };
        Box::pin(lookup.get_or_init(find)).await.clone()
    }

    /// The answer to a GET of a commit's description or listing. `None` if the hub has to answer.
    pub async fn document(&self, uri: &Uri, token: Option<&HeaderValue>) -> Option<WebAnswer> {
        let path = Some(uri.path()).filter(|path| path.starts_with("/api/"))?;
        let query = uri.query().unwrap_or_default().to_ascii_lowercase();
        let has_only = |known: &[&str]| query.split('&').all(|pair| pair.is_empty() || known.contains(&pair));
        let listing = RepositoryName::in_path(path, "tree");
        let listing = listing.filter(|_| has_only(&["recursive=true", "recursive=false", "expand=false"]));
        let description = RepositoryName::in_path(path, "revision").filter(|_| has_only(&["expand=sha"]));
        let name = listing.as_ref().or(description.as_ref())?;
        // A load begins with one of these, and the repository may have become private since the last one.
        self.recent.lock().pop(&key(name, token));
        let snapshot = self.of(name, token).await;
        let snapshot = snapshot.filter(|snapshot| snapshot.permission() != Permission::Confirmed)?;
        let body = match listing {
            None => snapshot.description().to_string(),
            Some(name) => match entries_below(&snapshot, &name.directory(), query.contains("recursive=true"))
            {
                entries if entries.is_empty() => return Some(not_found(&snapshot)),
                entries => Value::Array(entries).to_string(),
            },
        };
        Some(web::typed(StatusCode::OK, "application/json", body))
    }

    async fn read(&self, wanted: SnapshotRead, token: Option<&HeaderValue>) -> Option<Vec<u8>> {
        let (SnapshotRead { mut file, with_token, only_here }, engine) = (wanted, &self.services.engine);
        let mut access = FileAccess::of_stranger();
        if with_token {
            access = FileAccess::with_headers([("Authorization", token?.to_str().ok()?)]).ok()?.restricted();
            engine.access.keep_private(&mut file, &access);
        }
        if only_here && !engine.files.is_here(file.task()) {
            return None;
        }
        engine.files.read_small(file, access).await
    }
}

fn key(name: &RepositoryName, token: Option<&HeaderValue>) -> LookupKey {
    (name.at(&name.revision), token.map(|token| blake3::hash(token.as_bytes())))
}

/// The hub's answer for a path that the commit does not have. Loaders look for many files that a model need not have.
pub fn not_found(snapshot: &Snapshot) -> WebAnswer {
    let headers = [
        ("x-error-code", "EntryNotFound"),
        ("x-error-message", "Entry not found"),
        ("x-repo-commit", snapshot.commit()),
    ];
    let headers = headers.map(|(name, value)| (HeaderName::from_static(name), web::value(value)));
    web::whole(StatusCode::NOT_FOUND, HeaderMap::from_iter(headers), "Entry not found")
}

/// Without their Xet hashes, with which a client would not ask for the files by HTTP.
fn entries_below(snapshot: &Snapshot, directory: &str, is_recursive: bool) -> Vec<Value> {
    let is_below = |entry: &&Value| {
        let rest = entry["path"].as_str().and_then(|path| path.strip_prefix(directory));
        rest.is_some_and(|rest| is_recursive || !rest.contains('/'))
    };
    let mut entries: Vec<_> = snapshot.entries().iter().filter(is_below).cloned().collect();
    entries.iter_mut().filter_map(Value::as_object_mut).for_each(|entry| drop(entry.remove("xetHash")));
    entries
}
