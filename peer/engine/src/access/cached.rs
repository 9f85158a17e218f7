//! Decides whether a caller on this node may have cached content (`docs/adr/0006`). Every endpoint gets its bytes through this check.
//!
//! Content is cached under its digest, and any manifest, listing or command line can name a digest. An endpoint first has the origin
//! admit the caller to the *source* that the caller names: a repository of a registry or hub, or a URL. [`Access::admit_cached`] then
//! checks that this source has the bytes. That holds if they came from there, or if the source has returned some of them since.
//! Public content needs no check.
//!
//! For a blob from another repository, the source returns its first byte, and another registry also two pieces. For a file from the same
//! storage path with another signature, it returns the first byte. For any other file, it returns two or three pieces, which must not be
//! all zeros. A proof is stored beside the copy, with four exceptions that last until the peer restarts: another registry, a signed URL
//! outside a hub, a file of up to 64 KiB, and a copy that was still arriving.
//!
//! `proofs` applies the rule to image layers, whose proofs also expire.

use std::sync::Arc;

use d7y_store::StoredTask;
use d7y_types::{Content, FailureCode};

use super::user::{self, Requester};
use super::{Access, proofs};
use crate::failure::{OpenFailure, unavailable};
use crate::origin::key::{self, KeyKind};
use crate::origin::names::is_of_same_registry;
use crate::origin::{blob_of, is_guarded, is_local, plain_file};
use crate::stored;

/// The node's copy of some content.
#[derive(Clone, Copy)]
pub enum Cached<'a> {
    Stored(&'a Arc<StoredTask>),
    /// The staged pieces of a file, with the name under which they were downloaded.
    Arriving(&'a Content),
}

impl Cached<'_> {
    fn name(&self) -> &Content {
        match self {
            Self::Stored(task) => task.reference(),
            Self::Arriving(name) => name,
        }
    }
}

impl Access {
    /// Ok if a caller who may read the source that `asked` names may have this copy. It may send requests to that source.
    pub async fn admit_cached(
        self: &Arc<Self>,
        cached: Cached<'_>,
        asked: &Content,
        requester: Requester,
    ) -> Result<(), OpenFailure> {
        if let Cached::Stored(layer) = cached
            && !asked.is_verbatim()
        {
            return self.admit_layer(layer, asked).await;
        }
        if self.is_admitted(cached, asked, requester) {
            return Ok(());
        }
        // No endpoint has checked the source that a user names, so an earlier proof for it does not count.
        if requester == Requester::User {
            return self.probe_source(cached, asked).await;
        }
        let proof = self.sources.cell(source_id(asked));
        let proven = proof.get_or_try_init(|| Box::pin(self.prove_source(cached, asked))).await;
        proven.copied().map_err(|failure| match requester {
            // On this code a volume's mount reports the failure at once, and reads its own origin.
            Requester::Pod => OpenFailure::new(FailureCode::Unauthorized, failure.message),
            _ => failure,
        })
    }

    /// True if [`Self::admit_cached`] would admit the caller to this file without a request or a look at the disk.
    pub(crate) fn is_admitted(&self, cached: Cached<'_>, asked: &Content, requester: Requester) -> bool {
        // Any server can claim a blob. The opening has it return some bytes, but a download shows pieces before the opening ends.
        let is_at_registry = || match cached {
            Cached::Stored(layer) => self.is_at_registry(layer, asked),
            Cached::Arriving(name) => is_of_same_registry(name, asked),
        };
        if asked.is_blob() && !is_at_registry() {
            return false;
        }
        if requester == Requester::User {
            return !user::needs_proof(asked);
        }
        let is_public = || match cached {
            Cached::Stored(layer) => self.is_known_public(layer),
            Cached::Arriving(name) => !name.is_blob() && !is_guarded(name),
        };
        // The origin has accepted this caller's signature when the peer resolved the URL. A volume may have skipped that step.
        let is_same_url = || {
            requester == Requester::Owner
                && plain_file(asked).is_some_and(|file| file.hub().is_none())
                && cached.name().is_at_same_place(asked)
        };
        // Without a digest, or with a fingerprint of the caller's headers, the task's own name says where the file is from.
        !asked.claims_digest()
            || is_local(asked)
            || source(cached.name()) == source(asked)
            || is_same_url()
            || is_public()
            || (asked.is_blob() && !self.asks_for_tickets())
            || self.sources.cell(source_id(asked)).initialized()
    }

    /// Ok if a stored file may be given to root by its task's ID, which names no source.
    pub(crate) async fn admit_export(&self, file: &Arc<StoredTask>) -> Result<(), OpenFailure> {
        let needs_login = match plain_file(file.reference()) {
            Some(plain) => plain.is_private,
            None => !self.is_public(file).await,
        };
        if needs_login {
            let problem =
                "the file's origin requires a login; run `d7y get` with that login to use the cached copy";
            return Err(OpenFailure::new(FailureCode::Unauthorized, problem));
        }
        Ok(())
    }

    /// The proof is kept on disk, so that a restarted peer serves the file while its origin is down.
    async fn prove_source(&self, cached: Cached<'_>, asked: &Content) -> Result<(), OpenFailure> {
        // A signed URL is not used again, and would leave a mark for each signature.
        let is_signed = plain_file(asked)
            .is_some_and(|file| !file.ignored_parameters.is_empty() && file.title.is_empty());
        let marked = match cached {
            Cached::Stored(file) if !file.is_small() && !is_signed => Some(file),
            _ => None,
        };
        let (file, name) = (marked.cloned(), asked.clone());
        let layer = blob_of(asked).and_then(|blob| self.store.peek(blob.task()));
        let has_mark = move || {
            file.is_some_and(|file| file.proven_at(source(&name)).is_some())
                // A repository that has shown a layer has its blob.
                || layer.is_some_and(|layer| proofs::proven_at(&layer, &name).is_some())
        };
        if tokio::task::spawn_blocking(has_mark).await.unwrap_or(false) {
            return Ok(());
        }
        self.probe_source(cached, asked).await?;
        if let Some(file) = marked {
            let source = source(asked).to_owned();
            stored::mark(&self.store, file, move |store, file| store.mark_proven(file, &source)).await;
        }
        Ok(())
    }

    /// Has the source show that it has the bytes.
    async fn probe_source(&self, cached: Cached<'_>, asked: &Content) -> Result<(), OpenFailure> {
        // A registry verifies each blob that it accepts. The opening has already checked any other registry than the copy's own.
        if asked.is_blob() {
            return self.probe_blob(asked).await.map_err(|failure| {
                let (place, cause) = (proofs::place(asked), failure.message);
                let problem = format!("{place} has not confirmed that it has a blob that this node has cached from another repository: {cause}");
                OpenFailure::new(failure.code, problem)
            });
        }
        if self.has_same_bytes(cached, asked).await {
            return Ok(());
        }
        // The URL may have expired during the download, and the client renews it after the origin's refusal. On the other code it reads
        // the origin itself.
        Err(self.origin_refusal(asked).await.unwrap_or_else(|| {
            let problem =
                "the origin does not confirm that this URL gives access to the file that the node has cached";
            unavailable(problem)
        }))
    }

    /// True if the caller's own URL and headers open the file, by the proofs that another peer would have to give.
    async fn has_same_bytes(&self, cached: Cached<'_>, asked: &Content) -> bool {
        let Some(file) = plain_file(asked) else { return false };
        let bytes = match cached {
            Cached::Stored(held) if !held.reference().is_blob() && self.is_known_public(held) => return true,
            Cached::Stored(held) => Some(held.content_bytes()),
            Cached::Arriving(name) => name.bytes(),
        };
        if let Some(bytes) = bytes.filter(|_| cached.name().is_at_same_place(asked))
            && Box::pin(self.origin.opens_file(file, bytes)).await
        {
            return true;
        }
        // The key is made of the hashes in the index.
        let Cached::Stored(held) = cached else { return false };
        let own = key::at_origin(&self.origin, file, &self.access_for(asked)).await;
        matches!((own, self.key_of(held, KeyKind::MiddleAndEnd).await), (Ok(own), Ok(held)) if own.0 == held.0)
    }
}

/// The source that a file's name claims. A hub signs a new URL for each request, so its files have a title with their repository and path.
fn source(file: &Content) -> &str {
    let title = plain_file(file).map(|file| file.title.as_str()).filter(|title| !title.is_empty());
    title.or(file.url()).unwrap_or_default()
}

fn source_id(file: &Content) -> blake3::Hash {
    blake3::keyed_hash(&file.task().0, source(file).as_bytes())
}
