//! The indexes, manifests and configs of images, kept for the time when their registry is down or has deleted them (`docs/adr/0066`).
//!
//! [`Documents`] stores each under its repository and digest, and announces it to the scheduler like a task. Other peers get only
//! those of public repositories, because a ticket needs the registry. Tags never leave this peer, because nothing could verify them.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use d7y_origin::image::{ImageName, Outline, Version};
use d7y_peer_core::policy::PARENT_GREETS;
use d7y_proto::local::{KeptDocument, PutLogin};
use d7y_proto::scheduler::inventory::State;
use d7y_store::{Store, StoredTask};
use d7y_transfer::{Open, OpenStream, Opened, Opening, Purpose};
use d7y_types::{Content, FailureCode, FileRef, Sha256Digest, TaskId, registry_host};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use prost::Message;

use crate::access::{Access, proofs};
use crate::config::EngineParts;
use crate::index::Opener;
use crate::origin::blob_of;
use crate::traces::Shelf;
use crate::{progress, stored};

/// A larger document is not kept. Usual ones have a few KiB.
pub const MAX_DOCUMENT_BYTES: usize = 1 << 20;
/// The holders of a document that are asked at once.
const MAX_HOLDERS: usize = 8;
/// The time in which another peer must answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// A document that is pulled again is written at most this often.
const WRITE_EVERY: Duration = Duration::from_secs(3600);
/// The beginnings of the names on the shelf.
const DOCUMENT: &str = "document-";
const TAG: &str = "tag-";
const PULL: &str = "pull-";

pub struct Documents {
    parts: EngineParts,
    store: Arc<Store>,
    shelf: Arc<Shelf>,
    opener: Arc<Opener>,
    access: Arc<Access>,
}

impl Documents {
    pub(crate) fn new(
        store: &Arc<Store>,
        parts: &EngineParts,
        shelf: &Arc<Shelf>,
        opener: &Arc<Opener>,
    ) -> Arc<Self> {
        let (access, _) = opener.owners();
        let (parts, store, shelf, opener) = (parts.clone(), store.clone(), shelf.clone(), opener.clone());
        Arc::new(Self { parts, store, shelf, opener, access })
    }

    /// Keeps a document that the registry has just served from `repository`, which includes the registry's name.
    pub async fn keep(&self, repository: String, body: Vec<u8>, is_public: bool) {
        let content = content_of(&repository, Sha256Digest::of(&body));
        let (task, is_shared) = (content.task(), is_public || !self.access.asks_for_tickets());
        let is_recent = |known: KeptDocument| {
            !known.is_hearsay && known.is_public == is_public && age_of(&known) < WRITE_EVERY
        };
        if body.len() > MAX_DOCUMENT_BYTES || self.read(DOCUMENT, task).await.is_some_and(is_recent) {
            return;
        }
        let document = KeptDocument { repository, body, is_public, served_at: now(), is_hearsay: false };
        self.write(DOCUMENT, task, &document).await;
        // A seed outlasts this node. The scheduler answers after it has heard of the new holder.
        if is_shared
            && let Some(told) = self.parts.cluster.holders(task).await
            && told.whereabouts.is_some_and(|found| found.holders.iter().all(|holder| !holder.is_seed))
            && let Some(seed) = told.seeds.first()
        {
            self.request(seed.address.clone(), &content, Purpose::KeepDocument).await;
        }
    }

    /// Keeps all documents of an image that another program has read from the registry, the one that `name` means first.
    pub async fn keep_image(&self, name: &ImageName, bodies: Vec<Vec<u8>>, had_login: bool) {
        let repository = format!("{}/{}", name.registry, name.repository);
        if let Some(root) = bodies.first().filter(|_| matches!(name.version, Version::Tag(_))) {
            let body = Sha256Digest::of(root).to_string().into_bytes();
            let tag = KeptDocument { body, served_at: now(), ..KeptDocument::default() };
            self.write(TAG, Sha256Digest::of_fields([name.to_string()]), &tag).await;
        }
        let layers: Vec<_> =
            bodies.iter().filter_map(|body| Outline::of(body)).flat_map(|it| it.layers).collect();
        // That program may have a login of which this peer knows nothing, so the layers must be public too.
        let is_public = !had_login
            && self.are_public(&layers).await
            && self.parts.origin.was_anonymous_at(&name.registry, &name.repository);
        join_all(bodies.into_iter().map(|body| self.keep(repository.clone(), body, is_public))).await;
    }

    /// Notes that the registry has given the image with the first document `root` to a kubelet's pull with this login.
    pub async fn note_pull(&self, name: &ImageName, root: &[u8], login: Option<&PutLogin>) {
        let (key, body) = self.pull_record(name, root, login);
        self.write(PULL, key, &KeptDocument { body, ..KeptDocument::default() }).await;
    }

    /// True if the repository's last successful pull with a login had this one. Without a login, the same image must have been
    /// pulled without one, because the repository may have been public at the time of another image's pull.
    pub async fn was_pulled_with(&self, name: &ImageName, root: &[u8], login: Option<&PutLogin>) -> bool {
        let (key, body) = self.pull_record(name, root, login);
        self.read(PULL, key).await.is_some_and(|record| record.body == body)
    }

    /// The name and content of a pull's record. The hash is keyed, so that a password cannot be guessed from it.
    fn pull_record(
        &self,
        name: &ImageName,
        root: &[u8],
        login: Option<&PutLogin>,
    ) -> (Sha256Digest, Vec<u8>) {
        let place = [name.registry.clone(), name.repository.clone()];
        let Some(PutLogin { username, password, auth, identity_token, .. }) = login else {
            return (
                Sha256Digest::of_fields(place.into_iter().chain([Sha256Digest::of(root).to_string()])),
                Vec::new(),
            );
        };
        let secret = Sha256Digest::of_fields([username, password, auth, identity_token].map(String::clone));
        let key = blake3::derive_key("d7y-peer 2027-01-10 login of a pull", &self.parts.trust.encryption_key);
        (Sha256Digest::of_fields(place), blake3::keyed_hash(&key, &secret.0).as_bytes().to_vec())
    }

    /// True if a client that only a kept public manifest has led to this blob cannot get private content through it.
    pub async fn is_blob_open(&self, name: &ImageName, blob: Sha256Digest) -> bool {
        match self.is_layer_public(blob).await {
            _ if !self.access.asks_for_tickets() => true,
            Some(is_public) => is_public,
            None => !self.has_private_access(name).await,
        }
    }

    /// The verified document of this name, from this peer or from another one. It looks for a public one younger than `public_for`.
    pub async fn find(&self, name: &ImageName, public_for: Duration) -> Option<KeptDocument> {
        let (digest, tagged_at) = match name.version {
            Version::Digest(digest) => (digest, u64::MAX),
            Version::Tag(_) => {
                let tag = self.read(TAG, Sha256Digest::of_fields([name.to_string()])).await?;
                (str::from_utf8(&tag.body).ok()?.parse::<Sha256Digest>().ok()?, tag.served_at)
            }
        };
        let content = content_of(&format!("{}/{}", name.registry, name.repository), digest);
        let found = self.obtain(&content, public_for).await?;
        // Any member can make up a public manifest that names a repository's private layers.
        let is_doubted =
            found.is_hearsay && self.access.asks_for_tickets() && self.has_private_access(name).await;
        let (is_public, served_at) = (found.is_public && !is_doubted, found.served_at.min(tagged_at));
        Some(KeptDocument { is_public, served_at, ..found })
    }

    /// Answers another peer.
    pub(crate) async fn answer(&self, open: &Open) -> Opening {
        let found = match open.purpose == Purpose::KeepDocument && self.parts.config.seed {
            true => self.obtain(&open.content, Duration::MAX).await,
            false => self.read(DOCUMENT, open.content.task()).await,
        };
        let message = "this peer has no such document of a public image".to_owned();
        match found.filter(|found| found.is_public || !self.access.asks_for_tickets()) {
            Some(found) => Opening::Index(found.encode_to_vec().into()),
            None => Opening::Failed { code: FailureCode::NotHeld, message },
        }
    }

    /// The tasks under which the documents on this peer are announced.
    pub(crate) async fn tasks(&self) -> Vec<TaskId> {
        let shelf = self.shelf.clone();
        let names =
            tokio::task::spawn_blocking(move || shelf.names_after(DOCUMENT)).await.unwrap_or_default();
        names.iter().filter_map(|hex| format!("sha256:{hex}").parse().ok()).collect()
    }

    async fn obtain(&self, content: &Content, public_for: Duration) -> Option<KeptDocument> {
        let task = content.task();
        let is_current = |found: &KeptDocument| !found.is_public || age_of(found) < public_for;
        if let Some(found) =
            self.read(DOCUMENT, task).await.filter(|found| is_of(found, task) && is_current(found))
        {
            return Some(found);
        }
        let told = self.parts.cluster.holders(task).await.and_then(|told| told.whereabouts);
        let holders = told.unwrap_or_default().holders.into_iter().take(MAX_HOLDERS);
        let mut addresses: Vec<String> = holders.map(|holder| holder.address).collect();
        // A scheduler of release 0.5.0 sends no addresses.
        addresses.retain(|address| !address.is_empty());
        // The scheduler may be down too.
        addresses.extend(self.parts.seeds.of(task).first().map(|seed| seed.address.to_string()));
        let ask = |address: String| self.request(address, content, Purpose::Document);
        let mut answers: FuturesUnordered<_> = addresses.into_iter().map(ask).collect();
        loop {
            if let Some(found) = answers.next().await?.filter(is_current) {
                let found = KeptDocument { is_hearsay: true, served_at: found.served_at.min(now()), ..found };
                self.write(DOCUMENT, task, &found).await;
                return Some(found);
            }
        }
    }

    async fn request(&self, address: String, content: &Content, purpose: Purpose) -> Option<KeptDocument> {
        let open = Open { purpose, ..Open::new(content) };
        let stream = OpenStream::connect(address.as_str(), &self.parts.identity, &open, PARENT_GREETS);
        let mut stream = Box::pin(stream).await.ok()?;
        let Opened::Index(answer) = stream.next(ANSWER_TIMEOUT).await.ok()? else { return None };
        KeptDocument::decode(answer).ok().filter(|found| is_of(found, content.task()))
    }

    /// True if this peer has each of these layers, in any form, and knows that it needs no login.
    async fn are_public(&self, layers: &[Sha256Digest]) -> bool {
        for digest in layers {
            if self.is_layer_public(*digest).await != Some(true) {
                return false;
            }
        }
        !layers.is_empty()
    }

    /// `None` if this peer has the layer in no form.
    async fn is_layer_public(&self, digest: Sha256Digest) -> Option<bool> {
        if let Some(running) = self.opener.openings().running(digest) {
            let _ = progress::outcome(running).await;
        }
        // The store does not list small blobs.
        let blob = FileRef { digest: Some(digest), ..FileRef::new(String::new(), Default::default()) };
        let small = stored::load(&self.store, blob.task()).await;
        let is_it = |task: &Arc<StoredTask>| blob_of(task.reference()).is_some_and(|it| it.digest == digest);
        let copies = self.store.tasks().into_iter().chain(small).filter(is_it);
        copies.map(|copy| self.access.is_known_public(&copy)).max()
    }

    /// True if this peer has a login for the repository, has used one, or has private layers of it.
    async fn has_private_access(&self, name: &ImageName) -> bool {
        let (origin, registry, repository) = (&self.parts.origin, &name.registry, &name.repository);
        if !origin.was_anonymous_at(registry, repository)
            || Box::pin(origin.has_login(registry, repository)).await
        {
            return true;
        }
        let place = format!("{}/{repository}", registry_host(registry));
        let mut private = self.store.tasks();
        private.retain(|task| !self.access.is_known_public(task));
        let is_of_place = move |task: &Arc<StoredTask>| {
            proofs::place(task.reference()) == place || task.proven_at(&place).is_some()
        };
        tokio::task::spawn_blocking(move || private.iter().any(is_of_place)).await.unwrap_or(true)
    }

    async fn read(&self, kind: &str, key: Sha256Digest) -> Option<KeptDocument> {
        let stored = tokio::fs::read(self.shelf.path(&format!("{kind}{}", key.to_hex()))).await.ok()?;
        KeptDocument::decode(stored.as_slice()).ok()
    }

    async fn write(&self, kind: &str, key: Sha256Digest, document: &KeptDocument) {
        let (shelf, name, bytes) =
            (self.shelf.clone(), format!("{kind}{}", key.to_hex()), document.encode_to_vec());
        if let Err(failure) = stored::on_disk(move || shelf.keep_as(name, &bytes)).await {
            tracing::warn!(
                error = failure.message,
                "failed to keep an image's manifest or config for a registry outage"
            );
        } else if kind == DOCUMENT {
            self.parts.cluster.announce(key, State::Complete);
        }
    }
}

/// The time since the registry last served the document.
pub fn age_of(document: &KeptDocument) -> Duration {
    Duration::from_secs(now().saturating_sub(document.served_at))
}

fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// The name of a document between peers.
fn content_of(repository: &str, digest: Sha256Digest) -> Content {
    let fields = ["d7y document 1".to_owned(), repository.to_owned(), digest.to_string()];
    FileRef::imported(Sha256Digest::of_fields(fields)).into()
}

fn is_of(document: &KeptDocument, task: TaskId) -> bool {
    document.body.len() <= MAX_DOCUMENT_BYTES
        && content_of(&document.repository, Sha256Digest::of(&document.body)).task() == task
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_must_have_the_requested_repository_and_digest() {
        let task = content_of("r.example/app", Sha256Digest::of(b"{}")).task();
        for (repository, body, expected) in
            [("r.example/app", "{}", true), ("r.example/app", "[]", false), ("r.example/other", "{}", false)]
        {
            let document =
                KeptDocument { repository: repository.into(), body: body.into(), ..Default::default() };
            assert_eq!(is_of(&document, task), expected, "{repository} {body}");
        }
    }
}
