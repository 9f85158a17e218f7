//! The description and the files of a repository at one commit, as one document that peers cache and share (`docs/adr/0061`).
//!
//! With a [`Snapshot`], a cached model loads without its hub. [`Hub::find_snapshot`] says which documents to read from the cache, and
//! [`Origin::read_snapshot`] builds one for the peer that reads the origin.

use std::pin::pin;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use d7y_types::{Content, FileRef, FileVersion, Sha256Digest, is_commit};
use futures_util::{StreamExt, stream};
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::Instant;
use url::Url;

use super::name::RepositoryName;
use super::pages::ListingMemory;
use super::{Hub, HubFile, Resolved};
use crate::error::OriginError;
use crate::net::parsed_json_bytes;
use crate::origin::Origin;
use crate::read::ranged::BodyStream;
use crate::web::access::FileAccess;

/// The entity tag of these documents. No hub confirms it, so an older peer fails to read one instead of sharing other bytes.
const ENTITY_TAG: &str = "\"d7y snapshot 1\"";
/// The version of a document that answers "may this caller read the repository now?". It is `null` if not.
const CURRENT: &str = "current";
/// The version of a document that is used while the hub is down.
const KEPT: &str = "kept";
/// Each file costs the hub one request without a token, of which it allows 3,000 in five minutes.
pub(super) const MAX_ENTRIES: usize = 2500;
/// More files in Git LFS are cheaper through its batch API.
const MAX_LFS_FILES: usize = 1000;
/// The peer's socket carries this much in one answer.
const MAX_BYTES: usize = 4 << 20;
/// The memory for the parsed description and listing. A repository of [`MAX_ENTRIES`] files needs up to about 10 MiB.
pub(super) const MAX_PARSED_BYTES: usize = 16 << 20;
/// The cluster shares the answer that a repository has no public snapshot for this long.
const CURRENT_FOR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Each day of a proof's lifetime costs one lookup.
const MAX_PROOF_DAYS: u64 = 366;
/// After this time without the hub's answer, the kept document is used.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The head start of the current document.
const KEPT_AFTER: Duration = Duration::from_secs(1);
/// For all reads that may wait for the hub. `huggingface_hub` gives up on a request after 10 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);
/// For the test of the anonymous quota, which may follow such a lookup while the hub is down.
const QUOTA_TEST_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub struct Snapshot {
    endpoint: Url,
    /// Its revision is the commit.
    name: RepositoryName,
    document: SnapshotDocument,
    permission: Permission,
}

/// The reason why the caller may have the repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    Public,
    /// The hub has just accepted the caller's token.
    Confirmed,
    /// The hub is down, and has accepted this token on this node within the proof's lifetime.
    Proven,
}

#[derive(Debug, Serialize, Deserialize)]
struct SnapshotDocument {
    description: Value,
    entries: Vec<Value>,
}

/// A file of a [`Snapshot`].
pub struct SnapshotFile<'a> {
    pub path: &'a str,
    pub bytes: u64,
    /// Only files in Git LFS or Xet have one.
    pub digest: Option<Sha256Digest>,
    entry: &'a Value,
}

/// A document that the caller reads through its peer.
pub struct SnapshotRead {
    pub file: FileRef,
    /// It is read with the caller's token, and stays on the node.
    pub with_token: bool,
    /// The hub must not be asked for it.
    pub only_here: bool,
}

impl Snapshot {
    pub fn permission(&self) -> Permission {
        self.permission
    }

    pub fn commit(&self) -> &str {
        &self.name.revision
    }

    /// The hub's answer to `/api/KIND/ORG/NAME/revision/COMMIT`.
    pub fn description(&self) -> &Value {
        &self.document.description
    }

    /// The hub's recursive listing, with directories.
    pub fn entries(&self) -> &[Value] {
        &self.document.entries
    }

    pub fn files(&self) -> impl Iterator<Item = SnapshotFile<'_>> {
        self.entries().iter().filter_map(file_of)
    }

    pub fn file(&self, path: &str) -> Option<SnapshotFile<'_>> {
        self.files().find(|file| file.path == path)
    }

    /// The file under its own URL at the hub. Unless the repository is public, only a file without a digest can be read there, with
    /// the token. One with a digest is then found only in the cache.
    pub fn locate(&self, listed: &SnapshotFile<'_>, token: Option<&HeaderValue>) -> Option<HubFile> {
        let mut access = FileAccess::of_stranger();
        let token = token.filter(|_| self.permission != Permission::Public && listed.digest.is_none());
        access.headers.extend(token.map(|token| (AUTHORIZATION, token.clone())));
        let (revision, endpoint) = (&self.name.revision, self.endpoint.as_str().trim_end_matches('/'));
        let url = self.name.file_url(&self.endpoint, revision, listed.path);
        let file = FileRef {
            digest: listed.digest,
            is_private: access.has_headers(),
            tag: endpoint.to_owned(),
            title: url.as_str().strip_prefix(endpoint).and_then(super::name::title).unwrap_or_default(),
            ..FileRef::new(url.into(), FileVersion { bytes: Some(listed.bytes), ..FileVersion::default() })
        };
        let hash = listed.entry["lfs"]["oid"].as_str().or(listed.entry["oid"].as_str())?;
        let xet_hash = listed.entry["xetHash"].as_str().and_then(|hash| hash.parse().ok());
        let (commit, entity_tag) = (revision.parse().ok()?, format!("\"{hash}\"").parse().ok()?);
        Some(HubFile { file, access, commit, entity_tag, xet_hash })
    }

    /// The document that lets a cached file of a public repository load without its hub.
    pub fn kept_for(content: &Content) -> Option<FileRef> {
        let Content::File(file) = content else { return None };
        let (repository, commit) = file.commit_at_hub().filter(|_| !file.is_private)?;
        let (endpoint, name) = (Hub::parse(file.hub()?).ok()?, RepositoryName::parse(repository, commit)?);
        Some(document_file(&endpoint, &name, KEPT.to_owned()))
    }

    /// True for the file under which peers share a snapshot.
    pub fn is_document(file: &FileRef) -> bool {
        file.version.entity_tag == ENTITY_TAG
    }
}

impl Hub {
    /// The snapshot of a commit, from the caller's peer. `read` returns the bytes of a document, or `None` if it fails.
    /// `proof_lifetime` is given if the caller has a token. Without a result, the caller asks the hub for each file.
    pub async fn find_snapshot<F: Future<Output = Option<Vec<u8>>>>(
        &self,
        name: &RepositoryName,
        proof_lifetime: Option<Duration>,
        read: impl Fn(SnapshotRead) -> F,
    ) -> Option<Snapshot> {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let wanted = |version: String, with_token| SnapshotRead {
            file: document_file(self.root(), name, version),
            with_token,
            only_here: false,
        };
        let found = |document, permission| Snapshot {
            endpoint: self.root().clone(),
            name: name.at(&name.revision),
            document,
            permission,
        };
        let (hour, end) = (now.as_secs() / CURRENT_FOR.as_secs(), Instant::now() + LOOKUP_TIMEOUT);
        let get = |wanted| parsed(read(wanted), end.min(Instant::now() + READ_TIMEOUT));
        let mut current = pin!(get(wanted(format!("{CURRENT} {hour}"), false)));
        // The kept one is read even while the hub is up, so that the cache has it and counts it as used. A gated repository has none.
        let kept = get(wanted(KEPT.to_owned(), false));
        let documents = async {
            match tokio::time::timeout(KEPT_AFTER, &mut current).await {
                Ok(Some(None)) => (Some(None), None),
                Ok(current) => (current, kept.await),
                Err(_) => tokio::join!(current, kept),
            }
        };
        let is_closed = tokio::time::timeout(READ_TIMEOUT, Box::pin(self.is_closed(name)));
        let ((current, kept), is_closed) = tokio::join!(documents, is_closed);
        let here =
            |wanted| parsed(read(SnapshotRead { only_here: true, ..wanted }), Instant::now() + READ_TIMEOUT);
        if let Some(document) = current.or(kept).flatten() {
            // The node caches the hub's refusal, so that it outlasts the next outage.
            let refusal = wanted(format!("{CURRENT} refusal"), false);
            match is_closed.ok().flatten() {
                Some(true) => drop(get(refusal).await),
                None if matches!(here(refusal).await, Some(None)) => {}
                _ => return Some(found(document, Permission::Public)),
            }
        }
        let (today, days) =
            (now.as_secs() / DAY.as_secs(), proof_lifetime?.as_secs().div_ceil(DAY.as_secs()));
        let proof = |day| wanted(format!("{KEPT} {day}"), true);
        let refusal = |day| wanted(format!("{CURRENT} refusal {day}"), true);
        if let Some(answer) = get(wanted(format!("{CURRENT} {}", now.as_nanos()), true)).await {
            get(if answer.is_some() { proof(today) } else { refusal(today) }).await;
            return Some(found(answer?, Permission::Confirmed));
        }
        for day in (0..=today).rev().take(days.min(MAX_PROOF_DAYS) as usize) {
            if matches!(here(refusal(day)).await, Some(None)) {
                break;
            }
            if let Some(document) = here(proof(day)).await.flatten() {
                return Some(found(document, Permission::Proven));
            }
        }
        None
    }

    /// Whether the caller needs a token now, or may not reach the hub. `None` if the hub fails. Each load asks, because a repository can
    /// become private or gated.
    async fn is_closed(&self, name: &RepositoryName) -> Option<bool> {
        let about = name.api_url(self.root(), &["revision", &name.revision], Some("expand=gated"));
        let (hub, mut memory) = (Self { pause: None, ..self.clone() }, ListingMemory::default());
        match hub.document(about, None, &mut memory).await {
            Ok(found) => Some(found.is_none_or(|it| is_gated(&it))),
            Err(error) => matches!(error, OriginError::Address { .. }).then_some(true),
        }
    }

    /// The snapshot of any revision, from the hub itself. `None` unless the repository is public and small enough.
    ///
    /// # Errors
    /// The hub is down, or limits requests.
    pub async fn public_snapshot(&self, name: &RepositoryName) -> Result<Option<Snapshot>, OriginError> {
        // The caller can use its token instead of waiting for the limit on anonymous requests.
        let hub = Self { pause: None, ..self.clone() };
        let built = hub.in_time(Box::pin(hub.build_snapshot(name, None))).await?;
        let (endpoint, permission) = (self.root().clone(), Permission::Public);
        Ok(built.map(|(name, document)| Snapshot { endpoint, name, document, permission }))
    }

    /// Makes a public repository be read as a gated one is, if the quota for anonymous requests is used up and the caller's is not.
    /// That costs a caller with a token one request.
    pub async fn fall_back_to_token(&self, snapshot: Snapshot, token: Option<&HeaderValue>) -> Snapshot {
        let hub = Self { pause: None, ..self.clone() };
        let is_better = async {
            let token = token.filter(|_| snapshot.permission == Permission::Public)?;
            let largest = snapshot.files().max_by_key(|file| file.bytes)?;
            let url = snapshot.name.file_url(self.root(), snapshot.commit(), largest.path);
            let status = hub.peek(url.as_str(), HeaderMap::new()).await.ok()?.status();
            (status == StatusCode::TOO_MANY_REQUESTS).then_some(())?;
            matches!(hub.resolve(url, Some(token), largest.digest).await.ok()?, Resolved::File(_))
                .then_some(())
        };
        match tokio::time::timeout(QUOTA_TEST_TIMEOUT, Box::pin(is_better)).await {
            Ok(Some(())) => Snapshot { permission: Permission::Confirmed, ..snapshot },
            _ => snapshot,
        }
    }

    /// The caller's right to a commit that has no snapshot. It is tried on the file at `url`, which is not in Git LFS.
    pub async fn permission(
        &self,
        name: &RepositoryName,
        url: &Url,
        token: Option<&HeaderValue>,
    ) -> Option<Permission> {
        let is_file = |resolved| matches!(resolved, Ok(Resolved::File(found)) if found.file.digest.is_none());
        // A caller with a token need not wait for the quota of anonymous requests.
        let hub = Self { pause: self.pause.clone().filter(|_| token.is_none()), ..self.clone() };
        let about = name.api_url(self.root(), &["revision", &name.revision], Some("expand=gated"));
        let mut memory = ListingMemory::default();
        let may_be_public = match hub.in_time(Box::pin(hub.document(about, None, &mut memory))).await {
            Ok(Some(description)) => !is_gated(&description),
            Ok(None) => true,
            Err(error) => !error.is_outage(),
        };
        if may_be_public && is_file(hub.resolve(url.clone(), None, None).await) {
            return Some(Permission::Public);
        }
        is_file(self.resolve(url.clone(), Some(token?), None).await).then_some(Permission::Confirmed)
    }

    async fn build_snapshot(
        &self,
        name: &RepositoryName,
        token: Option<&HeaderValue>,
    ) -> Result<Option<(RepositoryName, SnapshotDocument)>, OriginError> {
        let url = name.api_url(self.root(), &["revision", &name.revision], None);
        let mut memory = ListingMemory::default();
        let Some(description) = self.document(url, token, &mut memory).await? else { return Ok(None) };
        let is_meant =
            |commit: &&str| is_commit(commit) && (*commit == name.revision || !is_commit(&name.revision));
        let commit = description["sha"]
            .as_str()
            .filter(is_meant)
            .filter(|_| token.is_some() || !is_gated(&description));
        let Some(name) = commit.map(|commit| name.at(commit)) else { return Ok(None) };
        let Some(entries) = self.pages(&name, token, &mut memory).await? else {
            return Ok(None);
        };
        if entries.iter().filter(|entry| entry["lfs"].is_object()).count() > MAX_LFS_FILES {
            return Ok(None);
        }
        let files = entries.iter().filter(|entry| entry["type"] != "directory").map(file_of);
        let files = files.collect::<Option<Vec<_>>>().unwrap_or_default();
        let Some(largest) = files.into_iter().max_by_key(|it| it.bytes) else { return Ok(None) };
        // A gated repository shows its listing and its README to everybody.
        let url = name.file_url(self.root(), &name.revision, largest.path);
        let is_readable = match self.resolve(url, token, largest.digest).await? {
            // A truncated file keeps its digest, so that it fails its verification.
            Resolved::File(it) if largest.digest.is_some() => it.file.digest == largest.digest,
            Resolved::File(it) => it.file.digest.is_none() && it.file.version.bytes == Some(largest.bytes),
            Resolved::Other(answer) => self.check_outage(&answer).map(|()| false)?,
        };
        Ok(is_readable.then_some((name, SnapshotDocument { description, entries })))
    }
}

impl Origin {
    /// Builds the document for which [`Snapshot::is_document`] holds, and gives it from this byte on.
    ///
    /// # Errors
    /// The hub is down, or refuses a document that is to be kept.
    pub async fn read_snapshot(
        &self,
        file: &FileRef,
        access: &FileAccess,
        from: u64,
    ) -> Result<BodyStream, OriginError> {
        let hub = Hub::new(file.hub().unwrap_or_default(), self.forwarder_for(access)?)?;
        let (host, path) = (file.host().to_owned(), file.url.strip_prefix(hub.endpoint()));
        let name = path.and_then(|path| RepositoryName::in_path(path, "revision"));
        let name = name.ok_or_else(|| OriginError::Url("the listing of a repository".into()))?;
        let built =
            hub.in_time(Box::pin(hub.build_snapshot(&name, access.headers.get(AUTHORIZATION)))).await?;
        let bytes = built.and_then(|(_, document)| serde_json::to_vec(&document).ok());
        let bytes = match bytes.filter(|bytes| bytes.len() <= MAX_BYTES) {
            Some(bytes) => Bytes::from(bytes),
            None if file.version.modified.starts_with(CURRENT) => Bytes::from_static(b"null"),
            None => return Err(OriginError::NoFile { host, status: StatusCode::NOT_FOUND }),
        };
        let rest = bytes.slice((from as usize).min(bytes.len())..);
        Ok(stream::iter([Ok(rest)]).boxed())
    }
}

fn is_gated(description: &Value) -> bool {
    !matches!(description["gated"], Value::Null | Value::Bool(false))
}

fn document_file(endpoint: &Url, name: &RepositoryName, version: String) -> FileRef {
    let RepositoryName { owner, repository, revision, .. } = name;
    let version =
        FileVersion { entity_tag: ENTITY_TAG.to_owned(), modified: version, ..FileVersion::default() };
    FileRef {
        tag: endpoint.as_str().trim_end_matches('/').to_owned(),
        title: format!("hf://{owner}/{repository}@{revision} (list of files)"),
        ..FileRef::new(name.api_url(endpoint, &["revision", revision], None).into(), version)
    }
}

/// `None` if the read has failed, and `Some(None)` if the caller may not have the repository.
async fn parsed(
    read: impl Future<Output = Option<Vec<u8>>>,
    end: Instant,
) -> Option<Option<SnapshotDocument>> {
    let text = tokio::time::timeout_at(end, read).await.ok()??;
    // Another peer may have built the document, so its cost is checked here too.
    (parsed_json_bytes(&text) <= MAX_PARSED_BYTES).then(|| serde_json::from_slice(&text).ok())?
}

/// `None` for a directory, and for an entry whose digest the hub hides.
fn file_of(entry: &Value) -> Option<SnapshotFile<'_>> {
    let digest = match entry["lfs"]["oid"].as_str() {
        Some(hex) => Some(format!("sha256:{hex}").parse().ok()?),
        None => entry["oid"].as_str().filter(|_| entry["type"] != "directory").map(|_| None)?,
    };
    Some(SnapshotFile { path: entry["path"].as_str()?, bytes: entry["size"].as_u64()?, digest, entry })
}

#[cfg(test)]
mod tests;
