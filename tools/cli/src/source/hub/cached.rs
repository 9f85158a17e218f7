//! Lists and locates the files of a commit from its snapshot, which the cluster caches (`docs/adr/0061`).

use std::path::PathBuf;
use std::time::Duration;

use d7y_origin::{Permission, RepositoryName, Snapshot, SnapshotRead};
use d7y_peer::Config;
use d7y_peer_client::LocalClient;
use d7y_proto::file_to_wire;
use d7y_proto::local::{FileProgress, GetFile};
use d7y_types::{FileRef, is_commit};
use tokio::sync::OnceCell;

use super::Repository;
use crate::node_peer;
use crate::source::args::Purpose;
use crate::source::download::Download;

/// Longer than any wait of `Hub::find_snapshot`.
const PEER_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Snapshots {
    purpose: Purpose,
    socket: PathBuf,
    proof_lifetime: Duration,
    /// A command reads one commit.
    found: OnceCell<Option<Snapshot>>,
}

impl Snapshots {
    pub fn new(purpose: Purpose, config: &Config) -> Self {
        let (socket, proof_lifetime) = (config.local.socket.clone(), config.access.proof_lifetime.get());
        Self { purpose, socket, proof_lifetime, found: OnceCell::new() }
    }
}

impl Repository {
    /// `None` for a branch, and where the hub has to be asked for each file.
    pub(super) async fn snapshot(&self, revision: &str) -> Option<&Snapshot> {
        let is_wanted = match self.snapshots.purpose {
            Purpose::Download | Purpose::Preheat => is_commit(&self.name.revision),
            Purpose::Volume => true,
            Purpose::PreheatAtOlderManager => false,
        };
        let name = Some(self.name.at(revision)).filter(|_| is_wanted && is_commit(revision))?;
        let found = self.snapshots.found.get_or_init(|| Box::pin(self.find_snapshot(&name))).await;
        found.as_ref().filter(|snapshot| snapshot.commit() == revision)
    }

    /// The file of a URL at the hub, if it can be read without another request to the hub.
    pub(super) async fn locate_in_snapshot(&self, url: &str) -> Option<Download> {
        let name = RepositoryName::in_path(url.strip_prefix(self.hub.endpoint())?, "resolve")?;
        let snapshot = self.snapshot(&name.revision).await?;
        let file = snapshot.locate(&snapshot.file(&name.path)?, self.authorization.as_ref())?.file;
        let is_usable = match snapshot.permission() {
            _ if file.digest.is_none() => true,
            Permission::Public => true,
            // A seed needs a signed URL.
            Permission::Confirmed => false,
            Permission::Proven => {
                let here = SnapshotRead { file: file.clone(), with_token: false, only_here: true };
                self.ask_peer(&LocalClient::new(&self.snapshots.socket), here, u64::MAX).await.is_some()
            }
        };
        let FileRef { url, digest, version, is_private, .. } = file;
        let headers = self.token_header().filter(|_| is_private).into_iter().collect();
        is_usable.then(|| Download { digest, version: Some(version), ..Download::new(url, headers) })
    }

    async fn find_snapshot(&self, name: &RepositoryName) -> Option<Snapshot> {
        let Snapshots { purpose, socket, proof_lifetime, .. } = &self.snapshots;
        if *purpose == Purpose::Preheat {
            return self.hub.public_snapshot(name).await.ok()?;
        }
        node_peer::answers(socket).await.ok()?;
        let (peer, lifetime) =
            (&LocalClient::new(socket), self.authorization.as_ref().map(|_| *proof_lifetime));
        let read = |wanted| async move { Some(self.ask_peer(peer, wanted, 0).await?.sent) };
        let snapshot = self.hub.find_snapshot(name, lifetime, read).await?;
        if snapshot.permission() == Permission::Proven {
            eprintln!(
                "d7y: the hub does not answer; using the cached files, because it has recently accepted this token"
            );
        }
        Some(snapshot)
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
            headers: self.token_header().filter(|_| wanted.with_token).into_iter().collect(),
            only_here: wanted.only_here,
            send_from: Some(send_from),
            for_pod: self.snapshots.purpose == Purpose::Volume,
            ..GetFile::default()
        };
        let (progress, _) = peer.get_file(wanted, PEER_TIMEOUT, PEER_TIMEOUT).await.ok()?;
        progress.done.then_some(progress)
    }
}
