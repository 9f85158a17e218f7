//! Finds out whether a repository serves a cached layer without a login, and records the answer beside the layer (`docs/adr/0006`).
//!
//! A node that is logged in reads public images with its login too, so a download does not tell. The peer asks while the registry
//! answers, because the difference matters when it does not: a public image starts then, and a private one needs a proof of access.

use std::sync::Arc;
use std::time::Duration;

use d7y_origin::OriginError;
use d7y_store::{StoredTask, Visibility};
use d7y_types::Content;

use super::Access;
use crate::access::proofs::place;
use crate::clock;
use crate::origin::answers::id_of;
use crate::origin::blob_of;
use crate::origin::names::Name;
use crate::stored;

/// A repository that refused a request without a login is asked at most this often, so that an image costs one request.
const ASK_REPOSITORY_EVERY: Duration = Duration::from_secs(600);
/// The time that a container's start waits for a refusal from a registry that has just failed to answer.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);

impl Access {
    /// Asks the registry without a login and records its answer. `None` when it gives none.
    pub(super) async fn classify(&self, task: &Arc<StoredTask>, name: &Content) -> Option<Visibility> {
        let visibility = self.ask_anonymously(&self.origin, name).await?;
        self.record_visibility(task, name, visibility).await;
        Some(visibility)
    }

    /// Classifies a layer that a node has just obtained with a login. A seed asks when it reads the origin.
    pub(crate) fn classify_new(self: &Arc<Self>, task: &Arc<StoredTask>, name: &Content) {
        let needs_proof = self.asks_for_tickets() && !self.is_known_public(task);
        if needs_proof && !self.parts.config.seed && !name.is_verbatim() && !self.was_anonymous(name) {
            self.classify_in_background(task, name);
        }
    }

    /// Classifies a cached file that was fetched with a signed URL and is now asked for under its hub's own URL.
    pub(crate) fn classify_cached(self: &Arc<Self>, task: &Arc<StoredTask>, name: &Content) {
        if name.is_anonymous_at_hub() && !self.is_known_public(task) {
            let (this, task, name) = (self.clone(), task.clone(), name.clone());
            self.parts.tasks.background("classify a file", async move {
                this.is_public_at_hub(&task, &name).await;
            });
        }
    }

    /// Classifies a task that this peer has read from its origin. A seed asks now, because the registry may be away when a node comes.
    pub(crate) async fn classify_read(self: &Arc<Self>, ready: &Arc<StoredTask>, name: &Content) {
        self.note_used_urls(name);
        let is_from_hub = |used: &Name| used.was_read && used.content.is_anonymous_at_hub();
        if self.was_anonymous(name) || self.origin_reads.names.of(name).iter().any(is_from_hub) {
            self.mark_public(ready).await;
        } else if self.parts.config.seed && self.asks_for_tickets() {
            let (this, ready) = (self.clone(), ready.clone());
            self.parts.tasks.detach("ask whether a layer is public", async move {
                this.is_public(&ready).await;
            });
        }
    }

    /// Classifies a layer that its repository has just served to this node.
    pub(super) fn classify_in_background(self: &Arc<Self>, task: &Arc<StoredTask>, name: &Content) {
        let (this, task, name) = (self.clone(), task.clone(), name.clone());
        self.parts.tasks.background("classify a layer", async move {
            if let Some(visibility) = this.ask_repository(&name).await {
                this.record_visibility(&task, &name, visibility).await;
            }
        });
    }

    /// True when the registry answers this node's login with 401 or 403; the layer is recorded as private then. Without this check a
    /// registry that fails only requests without a login would never lock a node out.
    pub(super) async fn refuses_login(&self, task: &Arc<StoredTask>, name: &Content) -> bool {
        let Some(blob) = blob_of(name) else { return false };
        let request = Box::pin(self.origin.gives_first_byte(&blob));
        let answer = tokio::time::timeout(REFUSAL_TIMEOUT, request).await;
        let is_refused = matches!(answer, Ok(Err(OriginError::Unauthorized { .. })));
        if is_refused {
            self.record_visibility(task, name, Visibility::Private).await;
        }
        is_refused
    }

    /// The layers of a private repository share one request. Each public layer needs its own, because other peers may have it then.
    async fn ask_repository(&self, name: &Content) -> Option<Visibility> {
        if self.is_known_private(name) {
            return Some(Visibility::Private);
        }
        let answers = &self.repositories;
        let id = blake3::hash(format!("{}/{}", name.host(), name.repository()).as_bytes());
        let is_stale = |asked| clock::now().since(asked) >= ASK_REPOSITORY_EVERY;
        if answers.cell(id).get().is_some_and(|(asked, ..)| is_stale(*asked)) {
            answers.forget(id);
        }
        let ask = || async { (clock::now(), name.task(), self.ask_anonymously(&self.origin, name).await) };
        let (_, task, answer) = *answers.cell(id).get_or_init(ask).await;
        if task == name.task() || answer == Some(Visibility::Private) {
            return answer;
        }
        self.ask_anonymously(&self.origin, name).await
    }

    /// Only the repository that a layer came from can make it public for everybody. Another one speaks for its own images.
    async fn record_visibility(&self, task: &Arc<StoredTask>, name: &Content, visibility: Visibility) {
        if visibility == Visibility::Public && id_of(name) == id_of(task.reference()) {
            return self.mark_public(task).await;
        }
        let place = place(name);
        stored::mark(&self.store, task, move |store, task| store.mark_visibility(task, &place, visibility))
            .await;
    }
}
