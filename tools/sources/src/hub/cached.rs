//! Lists and locates the files of a commit from its snapshot, which the cluster caches (`docs/adr/0061`).

use std::sync::OnceLock;
use std::time::Duration;

use d7y_origin::{MAX_GIT_FILE_BYTES, Permission, RepositoryName, Snapshot, SnapshotRead};
use d7y_peer_client::LocalClient;
use d7y_proto::file_to_wire;
use d7y_proto::local::{FileProgress, GetFile};
use d7y_types::{FileRef, FileVersion, is_commit};
use tokio::sync::OnceCell;

use super::Repository;
use crate::args::Purpose;
use crate::download::Download;
use crate::found::Found;
use crate::node_peer;

/// Longer than any wait of `Hub::find_snapshot`.
const PEER_TIMEOUT: Duration = Duration::from_secs(30);
/// The most requests that a check of the caller's right takes. It saves one for each small file.
const PERMISSION_REQUESTS: usize = 3;

#[derive(Default)]
pub struct Snapshots {
    /// A command reads one commit.
    found: OnceCell<Option<Snapshot>>,
    /// The caller's right to that commit, if it has no snapshot.
    listed: OnceCell<Option<Permission>>,
    has_many_small_files: OnceLock<bool>,
}

impl Repository {
    /// `None` for a branch, and where the hub has to be asked for each file.
    pub(super) async fn snapshot(&self, revision: &str) -> Option<&Snapshot> {
        let name = self.pinned_at(revision)?;
        let found = self.snapshots.found.get_or_init(|| Box::pin(self.find_snapshot(&name))).await;
        found.as_ref().filter(|snapshot| snapshot.commit() == revision)
    }

    /// The repository at a commit whose files are named by their listing.
    fn pinned_at(&self, revision: &str) -> Option<RepositoryName> {
        let is_wanted = match self.choice.purpose {
            Purpose::Download | Purpose::Preheat => is_commit(&self.name.revision),
            Purpose::Volume => true,
        };
        (is_wanted && is_commit(revision)).then(|| self.name.at(revision))
    }

    pub(super) fn note_listing(&self, files: &[Found]) {
        let small_files = files.iter().filter_map(|file| self.small_file(file)).count();
        self.snapshots.has_many_small_files.get_or_init(|| small_files > PERMISSION_REQUESTS);
    }

    /// The repository and commit of a file outside Git LFS. If a listing omits the digest of a larger file, the hub is asked for it.
    fn small_file(&self, found: &Found) -> Option<RepositoryName> {
        let is_small = found.digest.is_none() && (1..=MAX_GIT_FILE_BYTES).contains(&found.version.bytes?);
        let file = self.name_in(&found.name).filter(|_| is_small)?;
        // A gated repository shows these to everybody, so they say nothing about the other files.
        let is_shown = ["README", "LICENSE"].iter().any(|it| file.path.starts_with(it));
        (!is_shown && is_commit(&file.revision)).then(|| self.name.at(&file.revision))
    }

    /// A small file of a commit without a snapshot, under the name that a snapshot would give it. The hub is asked once for all of them.
    pub(super) async fn locate_as_listed(&self, found: &Found) -> Option<Download> {
        let name = self.small_file(found)?;
        let is_wanted = match (self.choice.purpose, self.snapshots.has_many_small_files.get()) {
            (Purpose::Download, Some(false)) => false,
            (Purpose::Download | Purpose::Preheat, Some(true)) => true,
            _ => self.pinned_at(&name.revision).is_some(),
        };
        let version = is_wanted.then(|| FileVersion { bytes: found.version.bytes, ..Default::default() })?;
        let ask = || async {
            Box::pin(self.hub.permission(&name, &found.name.parse().ok()?, self.authorization.as_ref())).await
        };
        let permission = (*self.snapshots.listed.get_or_init(ask).await)?;
        let headers = self.headers(permission != Permission::Public);
        Some(Download { version: Some(version), ..Download::new(found.name.clone(), headers) })
    }

    /// The file of a URL at the hub, if it can be read without another request to the hub.
    pub(super) async fn locate_in_snapshot(&self, url: &str) -> Option<Download> {
        let name = self.name_in(url)?;
        let snapshot = self.snapshot(&name.revision).await?;
        let file = snapshot.locate(&snapshot.file(&name.path)?, self.authorization.as_ref())?.file;
        let is_usable = match snapshot.permission() {
            _ if file.digest.is_none() => true,
            Permission::Public => true,
            // A seed needs a signed URL.
            Permission::Confirmed => false,
            Permission::Proven => {
                let here = SnapshotRead { file: file.clone(), with_token: false, only_here: true };
                self.ask_peer(&LocalClient::new(&self.choice.peer_socket), here, u64::MAX).await.is_some()
            }
        };
        let FileRef { url, digest, version, is_private, .. } = file;
        let headers = self.headers(is_private);
        is_usable.then(|| Download { digest, version: Some(version), ..Download::new(url, headers) })
    }

    async fn find_snapshot(&self, name: &RepositoryName) -> Option<Snapshot> {
        if self.choice.purpose == Purpose::Preheat {
            return self.hub.public_snapshot(name).await.ok()?;
        }
        let peer = &node_peer::connect(&self.choice.peer_socket).await.ok()?;
        let lifetime = self.authorization.as_ref().map(|_| self.choice.proof_lifetime);
        let read = |wanted| async move { Some(self.ask_peer(peer, wanted, 0).await?.sent) };
        let snapshot = self.hub.find_snapshot(name, lifetime, read).await?;
        if snapshot.permission() == Permission::Proven {
            notice!(
                "d7y: the hub does not answer; using the cached files, because it has recently accepted this token"
            );
        }
        Some(self.hub.fall_back_to_token(snapshot, self.authorization.as_ref()).await)
    }

    /// Waits for a whole file. The answer has its bytes from `send_from` on.
    async fn ask_peer(
        &self,
        peer: &LocalClient,
        wanted: SnapshotRead,
        send_from: u64,
    ) -> Option<FileProgress> {
        let wanted = GetFile {
            file: Some(file_to_wire(&wanted.file)),
            headers: self.headers(wanted.with_token),
            only_here: wanted.only_here,
            send_from: Some(send_from),
            for_pod: self.choice.purpose == Purpose::Volume,
            ..GetFile::default()
        };
        let (progress, _) = peer.get_file(wanted, PEER_TIMEOUT, PEER_TIMEOUT).await.ok()?;
        progress.done.then_some(progress)
    }
}
