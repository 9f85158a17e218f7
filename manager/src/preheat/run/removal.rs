//! A removal: every chosen peer is asked to drop each variant, until it has answered. A row's bytes are those that were freed.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use d7y_manager_core::{PeerKey, Progress};
use d7y_manager_db::{DbError, JobState, Placement, PlacementState};
use d7y_origin::image::{ImageName, Version};
use d7y_proto::scheduler as wire;
use d7y_proto::scheduler::answer::Delivery;

use super::{Prepared, Run};
use crate::manager::Manager;
use crate::preheat::content::Variant;
use crate::preheat::driver::Site;
use crate::preheat::fleet::View;
use crate::preheat::order::{NEWEST_JOBS, Terms, is_removal};
use crate::preheat::ownership::Intent;
use crate::preheat::place::{self, NO_ANSWER};

/// By peer and task.
type Rows = BTreeMap<PeerKey, BTreeMap<usize, Placement>>;

impl Run {
    /// Adds the image that the name has at its registry now to those that earlier jobs have preheated. It may be gone by now.
    pub(super) async fn prepare_removal(
        &mut self,
        manager: &Manager,
        image: &ImageName,
        platforms: &BTreeSet<String>,
    ) -> Result<Prepared, DbError> {
        if self.content.resolution().root.is_some() || self.content.first_unavailable().is_some() {
            return Ok(Prepared::Ready);
        }
        for (text, platform) in platforms.iter().filter_map(|text| Some((text, text.parse().ok()?))) {
            match manager.resolve(self.reader(), &self.pinned(image), &platform).await {
                Ok(found) => self.content.add_image(text, &found),
                Err(error) => self.content.lacks(text, error.sentence()),
            }
        }
        self.save_content(manager).await?;
        Ok(match self.content.first_unavailable().filter(|_| self.content.variants().is_empty()) {
            Some(why) => Prepared::Fails(format!("no earlier preheat has this name, and {why}")),
            None => Prepared::Ready,
        })
    }

    /// Fails a job that is ready, if its content belongs to another user. Each new variant is checked before a peer gets it.
    pub async fn check_owners(&mut self, manager: &Manager, prepared: Prepared) -> Result<Prepared, DbError> {
        if !matches!(prepared, Prepared::Ready) || self.checked_variants == self.content.variants().len() {
            return Ok(prepared);
        }
        if let Some(why) = manager.refusal(&self.intent(&self.target.clusters)).await? {
            return Ok(Prepared::Fails(why));
        }
        self.checked_variants = self.content.variants().len();
        Ok(prepared)
    }

    fn intent<'a>(&'a self, clusters: &'a [i64]) -> Intent<'a> {
        let Self { row, terms, content, .. } = self;
        Intent { user_id: row.user_id, clusters, is_removal: is_removal(row), terms, content }
    }

    /// Returns true if any peer has answered.
    pub(super) async fn remove(&mut self, site: &Site, view: &View, cluster: i64) -> Result<bool, DbError> {
        let Site { manager, schedulers, .. } = site;
        let mut open: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for peer in self.assigned.keys().filter(|(of, _)| *of == cluster) {
            if let (Progress::Running(_), Some(scheduler)) =
                (self.placed.progress(peer), view.scheduler_of(&peer.1))
            {
                open.entry(scheduler).or_default().push(peer.1.clone());
            }
        }
        if open.is_empty() {
            return Ok(false);
        }
        let mut claims = self.claims_of_other_names(manager, cluster).await?;
        claims.extend(manager.claims_of_other_users(&self.intent(&[cluster])).await?);
        let (mut rows, mut silent) = (BTreeMap::new(), Vec::new());
        // A layer that two variants share stays until the keep times of both have ended, so the first is asked again after the last.
        let variants = self.content.variants();
        for (scheduler, mut peers) in open {
            for variant in variants.iter().chain(&variants[..variants.len().saturating_sub(1)]) {
                if let Some(kept_because) = claims.get(&variant.manifest).cloned() {
                    let parts = vec![wire::RemovedPart { freed_bytes: 0, kept_because }; variant.tasks.len()];
                    let answer = wire::Answer { parts, ..wire::Answer::default() };
                    for peer in peers.iter().map(|name| (cluster, name.clone())) {
                        self.note_removed(&mut rows, &peer, variant, &answer);
                    }
                    continue;
                }
                let (layers, files) = place::to_wire(self.content.tasks_of(variant));
                let removal = wire::query::Kind::Removal(wire::Removal { layers, files });
                for answer in schedulers.query(scheduler, std::mem::take(&mut peers), removal).await {
                    let peer = (cluster, answer.peer.clone());
                    if answer.delivery() == Delivery::Answered {
                        peers.push(answer.peer.clone());
                        self.note_removed(&mut rows, &peer, variant, &answer);
                    } else {
                        rows.remove(&peer);
                        silent.push(peer);
                    }
                }
            }
        }
        let has_moved = !rows.is_empty();
        self.placed.keep(&manager.db, rows.into_values().flat_map(BTreeMap::into_values).collect()).await?;
        self.stall(manager, silent, NO_ANSWER).await?;
        Ok(has_moved)
    }

    /// The manifests that a preheat of another name still keeps or pins, each with the reason. Peers know content only by its tasks, so
    /// the removal of a release candidate's tag would take the release with it. A removal by digest means the content itself.
    async fn claims_of_other_names(
        &self,
        manager: &Manager,
        cluster: i64,
    ) -> Result<HashMap<String, String>, DbError> {
        let (mut claims, now) = (HashMap::new(), manager.clock.wall().0);
        if self.terms.args.image().is_some_and(|image| matches!(image.version, Version::Digest(_))) {
            return Ok(claims);
        }
        let jobs = manager.db.last_jobs(NEWEST_JOBS).await?;
        let mut removed = Vec::from_iter(self.terms.args.url.split('#').next().map(str::to_owned));
        for job in jobs.iter().filter(|job| job.cluster_ids().contains(&cluster)) {
            let Some(Terms { args, resolution, keep_seconds, is_own_only, .. }) = Terms::of(job) else {
                continue;
            };
            let is_kept = job.updated_at + i64::from(keep_seconds) * 1000 > now;
            let is_pinned = args.pin_seconds() * 1000 > now.unsigned_abs();
            if is_removal(job) {
                // A removal without `all-jobs` may have left the name's content in place.
                let counts = !is_own_only || job.user_id == self.row.user_id;
                removed.extend(args.url.split('#').next().filter(|_| counts).map(str::to_owned));
            } else if job.state == JobState::Success
                && (is_kept || is_pinned)
                && !removed.iter().any(|name| args.has_name(name))
            {
                let manifests = resolution.variants.into_iter().map(|variant| variant.manifest);
                let reason = format!("job {} keeps or pins it under another name", job.id);
                claims.extend(manifests.chain(job.manifest.clone()).map(|it| (it, reason.clone())));
            }
        }
        Ok(claims)
    }

    fn note_removed(&self, rows: &mut Rows, peer: &PeerKey, variant: &Variant, answer: &wire::Answer) {
        let rows = rows.entry(peer.clone()).or_default();
        for (place, task) in variant.tasks.clone().enumerate() {
            let Some(before) = rows.get(&task).or_else(|| self.placed.get(peer, task)) else { continue };
            let (state, freed, error) = match answer.parts.get(place) {
                Some(part) if answer.problem.is_empty() => {
                    (PlacementState::Done, part.freed_bytes, &*part.kept_because)
                }
                _ => (PlacementState::Failed, 0, &*answer.problem),
            };
            let bytes = before.bytes_done.saturating_add(place::bytes(freed));
            let row = Placement {
                state,
                bytes_done: bytes,
                bytes_total: bytes,
                error: place::clipped(error),
                ..before.clone()
            };
            rows.insert(task, row);
        }
    }
}
