//! Keeps a job without the permission `write all-jobs` from removing other users' content and from shortening their pins.
//!
//! A peer has one pin and one keep time for each list of tasks, whichever name or user it came with. Pins and keep times are therefore
//! compared by their tasks. The peer itself protects the layers that a different list shares with them.

use std::collections::HashMap;

use d7y_manager_core::Scope;
use d7y_manager_db::entity::job;
use d7y_manager_db::{DbError, JobState, NewJob};
use d7y_types::Content;

use super::content::JobContent;
use super::holdings::task_of;
use super::order::{REMOVAL, Terms, is_removal};
use crate::auth::permission::ASK_FOR_ALL_JOBS;
use crate::manager::Manager;

/// A job that is checked against the jobs of other users.
pub(super) struct Intent<'a> {
    pub user_id: i64,
    pub clusters: &'a [i64],
    pub is_removal: bool,
    pub terms: &'a Terms,
    pub content: &'a JobContent,
}

struct StoredJob {
    row: job::Model,
    terms: Terms,
}

impl Manager {
    /// The refusal of a planned job, as far as its content is known yet. Its run checks the rest.
    pub(crate) async fn refusal_of_plan(&self, new: &NewJob) -> Result<Option<String>, DbError> {
        let Some((manifest, tasks)) = &new.resolved else { return Ok(None) };
        let terms: Terms = serde_json::from_str(&new.args).unwrap_or_default();
        let content = &JobContent::new(terms.resolution.clone(), Some(manifest.as_str()), tasks.clone());
        let (user_id, is_removal) = (new.user_id, new.kind == REMOVAL);
        self.refusal(&Intent { user_id, clusters: &new.clusters, is_removal, terms: &terms, content }).await
    }

    /// A removal skips the manifests of other users, and is refused only if that leaves none.
    pub(super) async fn refusal(&self, intent: &Intent<'_>) -> Result<Option<String>, DbError> {
        let claims = self.claims_of_other_users(intent).await?;
        let is_refused = !intent.is_removal || claims.len() == intent.content.variants().len();
        let claim = claims.into_values().min().filter(|_| is_refused);
        Ok(claim.map(|claim| format!("the content is protected: {claim}; {ASK_FOR_ALL_JOBS}")))
    }

    /// The manifests that the job must leave alone, each with the reason.
    pub(super) async fn claims_of_other_users(
        &self,
        intent: &Intent<'_>,
    ) -> Result<HashMap<String, String>, DbError> {
        let mut claims = HashMap::new();
        if !intent.terms.is_own_only {
            return Ok(claims);
        }
        // Pruning bounds the table. A smaller limit would let a user push a pin out of sight with new jobs.
        let rows = self.db.last_jobs(u32::MAX.into()).await?.into_iter();
        let all = Vec::from_iter(rows.filter_map(|row| Some(StoredJob { terms: Terms::of(&row)?, row })));
        let preheats = all.iter().filter(|job| !is_removal(&job.row));
        let (own, others): (Vec<_>, Vec<_>) = preheats.partition(|job| job.row.user_id == intent.user_id);
        // Ordinary cache belongs to each user who has preheated it.
        let mut foreign = Vec::from_iter(intent.content.variants().iter().map(|it| &it.manifest));
        foreign.retain(|manifest| intent.is_removal && !own.iter().any(|job| job.has(manifest)));
        let now = self.clock.wall().0.unsigned_abs() / 1000;
        let mut by_manifest: HashMap<&String, Vec<&StoredJob>> = HashMap::new();
        for job in all.iter().filter(|job| is_removal(&job.row) || job.terms.args.pin_until.is_some()) {
            job.manifests().for_each(|manifest| by_manifest.entry(manifest).or_default().push(job));
        }
        for other in others {
            let StoredJob { row, terms } = other;
            let (hold, mut clusters) = (other.hold_against(intent, now), row.cluster_ids());
            clusters.retain(|cluster| intent.clusters.contains(cluster));
            let mut open = Vec::from_iter(intent.content.variants());
            open.retain(|mine| {
                !claims.contains_key(&mine.manifest)
                    && (hold.is_some() || (foreign.contains(&&mine.manifest) && other.has(&mine.manifest)))
            });
            let is_in_force = |manifest: &String| {
                let later = by_manifest.get(manifest).map_or(&[][..], Vec::as_slice);
                clusters.iter().any(|cluster| !later.iter().any(|job| job.ends(other, *cluster)))
            };
            // A schedule leaves thousands of jobs for one manifest, and these checks spare a query for each.
            if open.is_empty()
                || !other.manifests().any(is_in_force)
                || (row.state == JobState::Failure && self.db.placements(row.id).await?.is_empty())
            {
                continue;
            }
            let (tasks, user) = (self.db.layers(row.id).await?, self.db.user(row.user_id).await?);
            let owner = user.map_or_else(|| "another user".to_owned(), |user| format!("user {}", user.name));
            let content = JobContent::new(terms.resolution.clone(), row.manifest.as_deref(), tasks);
            for theirs in content.variants().iter().filter(|theirs| is_in_force(&theirs.manifest)) {
                let claimed = open.iter().filter(|mine| match hold {
                    Some(_) => shares_pin(intent.content.tasks_of(mine), content.tasks_of(theirs)),
                    None => mine.manifest == theirs.manifest,
                });
                let claim = format!("job {} of {owner} {} it", row.id, hold.unwrap_or("has preheated"));
                claims.extend(claimed.map(|mine| (mine.manifest.clone(), claim.clone())));
            }
        }
        Ok(claims)
    }
}

impl StoredJob {
    fn manifests(&self) -> impl Iterator<Item = &String> {
        self.terms.resolution.variants.iter().map(|variant| &variant.manifest).chain(&self.row.manifest)
    }

    fn has(&self, manifest: &str) -> bool {
        self.manifests().any(|own| own == manifest)
    }

    /// A verb for this job's pin or keep time, if the intent would shorten it. A longer pin takes nothing away.
    fn hold_against(&self, intent: &Intent<'_>, now: u64) -> Option<&'static str> {
        // Only a removal and the end of a pin have no keep time of their own.
        let releases = intent.terms.keep_seconds == 0;
        let kept_until = self.row.updated_at.unsigned_abs() / 1000 + u64::from(self.terms.keep_seconds);
        if self.terms.args.pin_seconds() > if releases { now } else { intent.terms.args.pin_seconds() } {
            return Some("pins");
        }
        (releases && self.row.state == JobState::Success && kept_until > now).then_some("keeps")
    }

    /// True if this removal or pin of a manifest of `preheat` has reached all of that job's peers, and had the right to.
    fn ends(&self, preheat: &Self, cluster: i64) -> bool {
        let Self { row, terms } = self;
        let peers =
            |it: &Terms| (it.args.scope(), it.args.selector.clone(), it.args.pod.clone(), it.chosen.clone());
        let all_peers = (Some(Scope::AllPeers), String::new(), None, Vec::new());
        // The removal of another name leaves a pin in place.
        (!is_removal(row)
            || terms.args.url.split('#').next().is_some_and(|name| preheat.terms.args.has_name(name)))
            && row.id > preheat.row.id
            && row.state == JobState::Success
            && (row.user_id == preheat.row.user_id || !terms.is_own_only)
            && row.cluster_ids().contains(&cluster)
            && [all_peers, peers(&preheat.terms)].contains(&peers(terms))
    }
}

/// True if a peer may give both lists one pin. It appends a hub's listing to a list of files, and `mine` may name that listing itself.
fn shares_pin(mine: &[Content], theirs: &[Content]) -> bool {
    let may_be_longer = matches!(theirs.first(), Some(Content::File(_)));
    let compared = if may_be_longer { theirs.len() } else { mine.len() };
    mine.iter().take(compared).map(task_of).eq(theirs.iter().map(task_of))
}
