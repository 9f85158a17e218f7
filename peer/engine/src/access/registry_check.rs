//! Runs the check that another registry has a layer. `shown` explains the rule and keeps the results.

use std::sync::Arc;

use d7y_store::StoredTask;
use d7y_types::Content;
use tokio::sync::watch;

use super::Access;
use crate::failure::{OpenFailure, passing, unavailable};
use crate::origin::names::Asker;
use crate::progress::reporter::Reporter;
use crate::progress::{Outcome, Progress};
use crate::stored;

impl Access {
    /// True when the layer came from the registry that `content` names, or that registry has passed the check.
    pub(crate) fn is_at_registry(&self, known: &StoredTask, content: &Content) -> bool {
        self.shown.is_by(known, content)
    }

    /// Has the registry that `content` names show that it has the layer, once the `running` opening has brought the layer's index.
    /// Concurrent requests share one check.
    pub(crate) fn check_registry(
        self: &Arc<Self>,
        content: &Content,
        asker: Asker,
        running: Option<watch::Receiver<Progress>>,
    ) -> watch::Receiver<Progress> {
        let (progress, reporter) = self.shown.look(content);
        let Some(reporter) = reporter else { return progress };
        let (this, content, stopping) =
            (self.clone(), content.clone(), self.parts.tasks.shutdown().stopping());
        self.parts.tasks.detach("have a layer shown", async move {
            let looking = async {
                if let Some(running) = running {
                    reporter.follow(running).await;
                }
                this.look_at_registry(&content, asker, &reporter).await
            };
            let ended = || Err(unavailable("the check that the registry has the layer was interrupted"));
            let looked = tokio::select! {
                looked = stopping.run_until_cancelled(looking) => looked.unwrap_or_else(ended),
                () = reporter.deserted() => ended(),
            };
            this.shown.end(&content, &reporter, looked.map_or_else(Outcome::Failed, Outcome::Ready));
        });
        progress
    }

    async fn look_at_registry(
        &self,
        content: &Content,
        asker: Asker,
        reporter: &Reporter,
    ) -> Result<Arc<StoredTask>, OpenFailure> {
        let task = content.task();
        let gone =
            || passing("a concurrent download of the same layer from another repository failed; try again");
        let known = stored::load_intact(&self.store, task).await;
        let known = known.filter(|known| content.is_of_kind(known.reference())).ok_or_else(gone)?;
        let reads = self.origin_reads.named_by(asker);
        if !reporter.while_working(reads.look_at(&known, content, self.shown.choice(content))).await? {
            if self.parts.config.seed {
                stored::discard(&self.store, Some(known)).await;
            }
            let problem = "an older d7y version cached this layer, so it cannot be checked against the registry; try again";
            return Err(unavailable(problem));
        }
        tracing::info!(layer = %task, registry = content.host(), "verified that the image's registry has a layer that was cached from another registry");
        Ok(known)
    }
}
