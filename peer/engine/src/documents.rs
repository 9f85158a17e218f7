//! The indexes, manifests and configs of images, kept for the time when their registry is down or has deleted them (`docs/adr/0066`).
//!
//! [`Documents`] stores each under its repository and digest, and announces it to the scheduler like a task. Other peers get only
//! those of public repositories, because a ticket needs the registry. Tags never leave this peer, because nothing could verify them.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use d7y_origin::image::{ImageName, Outline, Version};
use d7y_peer_core::policy::PARENT_GREETS;
use d7y_proto::local::KeptDocument;
use d7y_proto::scheduler::inventory::State;
use d7y_store::{Layer, Store};
use d7y_transfer::{Open, OpenStream, Opened, Opening, Purpose};
use d7y_types::{Content, FailureCode, FileRef, Sha256Digest, TaskId};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use prost::Message;
use ring::digest::SHA256;

use crate::config::EngineParts;
use crate::content::blob_of;
use crate::open::Opener;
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

pub struct Documents {
    parts: EngineParts,
    store: Arc<Store>,
    shelf: Arc<Shelf>,
    opener: Arc<Opener>,
    asks_for_tickets: bool,
}

impl Documents {
    pub(crate) fn new(
        store: &Arc<Store>,
        parts: &EngineParts,
        shelf: &Arc<Shelf>,
        opener: &Arc<Opener>,
    ) -> Arc<Self> {
        let (asks_for_tickets, opener) = (opener.parts().0.asks_for_tickets(), opener.clone());
        Arc::new(Self {
            parts: parts.clone(),
            store: store.clone(),
            shelf: shelf.clone(),
            opener,
            asks_for_tickets,
        })
    }

    /// Keeps a document that the registry has just served from `repository`, which includes the registry's name.
    pub async fn keep(&self, repository: String, body: Vec<u8>, is_public: bool) {
        let content = content_of(&repository, digest_of(&body));
        let (task, is_shared) = (content.task(), is_public || !self.asks_for_tickets);
        let is_recent = |known: KeptDocument| known.is_public == is_public && age_of(&known) < WRITE_EVERY;
        if body.len() > MAX_DOCUMENT_BYTES || self.read(DOCUMENT, task).await.is_some_and(is_recent) {
            return;
        }
        self.write(DOCUMENT, task, &KeptDocument { repository, body, is_public, served_at: now() }).await;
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
            let body = digest_of(root).to_string().into_bytes();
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

    /// The verified document of this name, from this peer or from another one.
    pub async fn find(&self, name: &ImageName) -> Option<KeptDocument> {
        let (digest, tagged_at) = match name.version {
            Version::Digest(digest) => (digest, u64::MAX),
            Version::Tag(_) => {
                let tag = self.read(TAG, Sha256Digest::of_fields([name.to_string()])).await?;
                (str::from_utf8(&tag.body).ok()?.parse::<Sha256Digest>().ok()?, tag.served_at)
            }
        };
        let found =
            self.obtain(&content_of(&format!("{}/{}", name.registry, name.repository), digest)).await?;
        Some(KeptDocument { served_at: found.served_at.min(tagged_at), ..found })
    }

    /// Answers another peer.
    pub(crate) async fn answer(&self, open: &Open) -> Opening {
        let found = match open.purpose == Purpose::KeepDocument && self.parts.config.seed {
            true => self.obtain(&open.content).await,
            false => self.read(DOCUMENT, open.content.task()).await,
        };
        let message = "this peer has no such document of a public image".to_owned();
        match found.filter(|found| found.is_public || !self.asks_for_tickets) {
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

    async fn obtain(&self, content: &Content) -> Option<KeptDocument> {
        let task = content.task();
        if let Some(found) = self.read(DOCUMENT, task).await.filter(|found| is_of(found, task)) {
            return Some(found);
        }
        let told = self.parts.cluster.holders(task).await.and_then(|told| told.whereabouts);
        let holders = told.unwrap_or_default().holders.into_iter().take(MAX_HOLDERS);
        let mut addresses: Vec<String> = holders.map(|holder| holder.address).collect();
        // The scheduler may be down too.
        addresses.extend(self.parts.seeds.of(task).first().map(|seed| seed.address.to_string()));
        let mut answers = FuturesUnordered::new();
        for address in addresses {
            answers.push(self.request(address, content, Purpose::Document));
        }
        loop {
            if let Some(found) = answers.next().await? {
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
        let access = self.opener.parts().0;
        for digest in layers {
            if let Some(running) = self.opener.running(*digest) {
                progress::outcome(running).await;
            }
            let is_it =
                |layer: &Arc<Layer>| blob_of(layer.reference()).is_some_and(|it| it.digest == *digest);
            // The store does not list small blobs.
            let blob = FileRef { digest: Some(*digest), ..FileRef::new(String::new(), Default::default()) };
            let small = stored::load(&self.store, blob.task()).await;
            if !self
                .store
                .layers()
                .into_iter()
                .chain(small)
                .any(|it| is_it(&it) && access.is_known_public(&it))
            {
                return false;
            }
        }
        !layers.is_empty()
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

pub fn digest_of(body: &[u8]) -> Sha256Digest {
    Sha256Digest(ring::digest::digest(&SHA256, body).as_ref().try_into().expect("SHA-256 has 32 bytes"))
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
        && content_of(&document.repository, digest_of(&document.body)).task() == task
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_must_have_the_requested_repository_and_digest() {
        let task = content_of("r.example/app", digest_of(b"{}")).task();
        for (repository, body, expected) in
            [("r.example/app", "{}", true), ("r.example/app", "[]", false), ("r.example/other", "{}", false)]
        {
            let document =
                KeptDocument { repository: repository.into(), body: body.into(), ..Default::default() };
            assert_eq!(is_of(&document, task), expected, "{repository} {body}");
        }
    }
}
