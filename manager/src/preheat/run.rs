//! [`Run`]: one job while a driver has it. It resolves the job's name, and keeps the rows of the peers that the gate has chosen.
//!
//! `orders` passes a preheat to the schedulers, and `removal` a removal.

mod orders;
mod removal;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use d7y_manager_core::policy::{RECOVERY, START_WAIT};
use d7y_manager_core::{Cluster, Outcome, PeerKey, Progress, Target, Verdict, name_some};
use d7y_manager_db::entity::job;
use d7y_manager_db::{DbError, JobState, Placement, PlacementState};
use d7y_origin::image::{ImageError, ImageName, Platform, Version};
use d7y_types::Sha256Digest;

use super::access::Access;
use super::content::JobContent;
use super::grants::Grant;
use super::order::{Keyring, Missed, OUT_OF_TIME, Terms, is_removal};
use super::pending_pods::has_waited_enough;
use super::place::Seen;
use super::placed::Placed;
use super::progress::Meter;
use super::request::MAX_IPS;
use super::resolve::{Reader, ResolveError};
use super::schedules;
use super::warm_up::NOBODY;
use crate::manager::Manager;

/// The pause before a registry that has failed is asked again for a job that has begun.
const REGISTRY_PAUSE: Duration = Duration::from_secs(5);
/// A peer has fewer reasons to leave content in place.
const MAX_EXCEPTIONS: usize = 10;
const ONLY_EARLIER: &str =
    "the registry has not resolved the name, so only its earlier preheats were removed";
const NOT_CONNECTED: &str = "the peer is not connected; start d7y-peer there again";

pub(super) struct Run {
    row: job::Model,
    terms: Terms,
    target: Target,
    content: JobContent,
    access: Access,
    placed: Placed,
    meter: Meter,
    /// The variants that each peer has been given.
    assigned: BTreeMap<PeerKey, BTreeSet<usize>>,
    /// By a scheduler's address and a variant.
    seen: HashMap<(String, usize), Seen>,
    /// The time at which each peer first could not be given its order.
    stalled: HashMap<PeerKey, Instant>,
    /// See [`JobContent::mismatch`].
    mismatch: Option<String>,
    /// The number of variants that [`Run::check_owners`] has accepted.
    checked_variants: usize,
    /// The first and the last time of the registry's failures in a row, with the last one's sentence.
    registry_failure: Option<(Instant, Instant, String)>,
}

/// The result of [`Run::prepare`].
pub(super) enum Prepared {
    Ready,
    Waits(String),
    Fails(String),
}

impl Run {
    /// Returns None for a row that cannot be read.
    pub async fn load(manager: &Manager, row: job::Model) -> Result<Option<Self>, DbError> {
        let Some((target, terms)) = Terms::of(&row).and_then(|terms| Some((terms.target(&row)?, terms)))
        else {
            return Ok(None);
        };
        let tasks = match is_removal(&row) {
            true => manager.db.layers(row.id).await?,
            false => manager.db.signed_layers(&manager.vault, row.id).await?,
        };
        let content = JobContent::new(terms.resolution.clone(), row.manifest.as_deref(), tasks);
        let placed = Placed::load(&manager.db, row.id).await?;
        let mut assigned: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for row in placed.all() {
            let variant = usize::try_from(row.layer).ok().and_then(|task| content.variant_of_task(task));
            assigned.entry((row.cluster_id, row.peer.clone())).or_default().extend(variant);
        }
        let (access, meter, seen, stalled, mismatch, registry_failure) = Default::default();
        Ok(Some(Self {
            row,
            terms,
            target,
            content,
            access,
            placed,
            meter,
            assigned,
            seen,
            stalled,
            mismatch,
            registry_failure,
            checked_variants: 0,
        }))
    }

    pub fn row(&self) -> &job::Model {
        &self.row
    }

    pub fn target(&self) -> &Target {
        &self.target
    }

    /// The peers that were chosen so far, also by an earlier driver.
    pub fn peers(&self) -> impl Iterator<Item = &PeerKey> {
        self.assigned.keys()
    }

    /// The digest of the first manifest, once it is known.
    pub fn manifest(&self) -> Option<Sha256Digest> {
        self.content.variants().first()?.manifest.parse().ok()
    }

    /// Finds the layers for each platform that the job's peers need, and a token for them.
    pub async fn prepare(&mut self, manager: &Manager, clusters: &[Cluster]) -> Result<Prepared, DbError> {
        let Some(image) = self.terms.args.image() else { return Ok(Prepared::Ready) };
        let has_begun = !self.assigned.is_empty();
        if has_begun
            && self.registry_failure.as_ref().is_some_and(|(_, last, _)| last.elapsed() < REGISTRY_PAUSE)
        {
            return Ok(Prepared::Ready);
        }
        let own = clusters.iter().filter(|cluster| self.target.clusters.contains(&cluster.id));
        let is_blind = own.clone().any(|cluster| cluster.outage.is_some());
        let names: Vec<String> = own.clone().map(|cluster| cluster.name.clone()).collect();
        let platforms: BTreeSet<_> = own.flat_map(|cluster| self.platforms_in(cluster)).collect();
        let result = match is_removal(&self.row) {
            true => return self.prepare_removal(manager, &image, &platforms).await,
            false => self.resolve(manager, &image, &platforms).await?,
        };
        self.mismatch = platforms.iter().find_map(|platform| self.content.mismatch(platform));
        let result = match (result, self.grant(0, names)) {
            (Ok(()), Some(grant)) => self.access.keep(manager, &image, grant).await,
            (Ok(()), None) => {
                let why = self.content.first_unavailable().unwrap_or_default().to_owned();
                // Without a scheduler, the nodes' platforms are not known yet.
                return Ok(if is_blind { self.wait_to_begin(why) } else { Prepared::Fails(why) });
            }
            (Err(error), _) => Err(error),
        };
        Ok(match result {
            Ok(()) => {
                self.registry_failure = None;
                Prepared::Ready
            }
            // Peers may have the layers from each other, or from before.
            Err(error) if error.is_transient() && has_begun => {
                self.wait_to_begin(error.sentence());
                Prepared::Ready
            }
            Err(error) if error.is_transient() && !has_waited_enough(&self.row, manager.clock.wall()) => {
                self.wait_to_begin(error.sentence())
            }
            Err(error) => Prepared::Fails(error.sentence()),
        })
    }

    /// Gives each chosen peer the rows that it lacks, and marks those of offline peers.
    pub async fn assign(
        &mut self,
        manager: &Manager,
        cluster: &Cluster,
        chosen: &[PeerKey],
    ) -> Result<(), DbError> {
        let (mut rows, mut new) = (Vec::new(), Vec::new());
        for peer in chosen {
            if !cluster.is_connected(&peer.1) {
                let waiting = self.placed.changed_to(peer, PlacementState::Waiting, NOT_CONNECTED);
                if !waiting.is_empty() {
                    // If only a census has missed the peer, its scheduler would not report the finished layers again.
                    self.seen.clear();
                }
                rows.extend(waiting);
                continue;
            }
            let needed = self.variants_for(cluster, &peer.1).into_iter().filter_map(|found| found?.ok());
            let is_new =
                |variant: &usize| self.assigned.get(peer).is_none_or(|known| !known.contains(variant));
            for variant in needed.filter(is_new).collect::<BTreeSet<_>>() {
                let tasks = self.content.variants()[variant].tasks.clone();
                rows.extend(tasks.map(|task| self.waiting(peer, task, manager.clock.wall().0)));
                new.push((peer, variant));
            }
        }
        self.placed.keep(&manager.db, rows).await?;
        for (peer, variant) in new {
            self.assigned.entry(peer.clone()).or_default().insert(variant);
        }
        Ok(())
    }

    pub fn progress(&self, cluster: &Cluster, peer: &PeerKey) -> Progress {
        if !cluster.is_connected(&peer.1) {
            return Progress::Running(String::new());
        }
        let variants = self.variants_for(cluster, &peer.1);
        let lacking: Vec<_> = variants.iter().filter_map(|found| found.and_then(Result::err)).collect();
        // A seed gets the platforms that the image has.
        if let Some(why) = lacking.first().filter(|_| lacking.len() == variants.len()) {
            return Progress::Failed(format!(
                "{why}; choose other nodes with a selector, or name a platform"
            ));
        }
        match self.placed.progress(peer) {
            Progress::Done if variants.contains(&None) => Progress::Running(
                self.registry_failure.as_ref().map(|(.., why)| why.clone()).unwrap_or_default(),
            ),
            progress => progress,
        }
    }

    /// Writes the outcome to the job's rows and arguments, and returns the state and note with which the job ends.
    pub async fn record(
        &mut self,
        manager: &Manager,
        outcome: Outcome,
        clusters: &[Cluster],
        offline_since: impl Fn(&PeerKey) -> Option<i64>,
    ) -> Result<(JobState, String), DbError> {
        let problem = |(id, name): &PeerKey| {
            clusters.iter().find(|it| it.id == *id)?.peers.get(name)?.node.as_ref()?.problem.clone()
        };
        let unknown = |(id, _): &PeerKey| clusters.iter().find(|it| it.id == *id)?.unknown_state();
        self.terms.missed_peers = Some(outcome.missed.len() + outcome.lacking.len()).filter(|it| *it > 0);
        let missed = outcome
            .missed
            .iter()
            .map(|peer| (peer.clone(), unknown(peer).map(str::to_owned).or(problem(peer))));
        let (mut rows, mut missed) = (Vec::new(), Vec::from_iter(missed));
        for (peer, why) in outcome.lacking {
            if self.placed.of(&peer).next().is_none() {
                missed.push((peer, Some(why)));
            } else if self.placed.progress(&peer) == Progress::Done {
                rows.extend(self.placed.changed_to(&peer, PlacementState::Failed, &why));
            }
        }
        self.placed.keep(&manager.db, rows).await?;
        let missed = missed.into_iter().take(MAX_IPS).map(|(peer, reason)| Missed {
            offline_since: offline_since(&peer).filter(|_| unknown(&peer).is_none()),
            cluster: peer.0,
            name: peer.1,
            reason,
        });
        self.terms.missed = missed.collect();
        self.terms.holders = Some(outcome.holders);
        self.content.mark_unused(&self.assigned.values().flatten().copied().collect());
        self.save_terms(manager).await?;
        let remark = match outcome.verdict {
            Verdict::Success if is_removal(&self.row) => self
                .content
                .resolution()
                .root
                .is_none()
                .then_some(ONLY_EARLIER.to_owned())
                .filter(|_| self.terms.args.kind.is_image()),
            Verdict::Success => {
                self.content.first_unavailable().filter(|it| !outcome.note.contains(it)).map(str::to_owned)
            }
            _ => self.access.remark(),
        };
        let parts = [
            Some(outcome.note).filter(|note| !note.is_empty()),
            self.exceptions(),
            remark,
            self.mismatch.take(),
        ];
        let note = parts.into_iter().flatten().collect::<Vec<_>>().join("; ");
        Ok(match outcome.verdict {
            Verdict::Success => (JobState::Success, note),
            Verdict::Failure => (JobState::Failure, note),
            Verdict::TimedOut if note.is_empty() => {
                (JobState::Failure, format!("{OUT_OF_TIME}: other jobs of the request have not finished"))
            }
            Verdict::TimedOut => (JobState::Failure, format!("{OUT_OF_TIME}: {note}")),
        })
    }

    pub fn drop_keep_time(&mut self) {
        self.terms.keep_seconds = 0;
    }

    /// Says what the job waits for.
    pub async fn note(&mut self, manager: &Manager, note: String) -> Result<(), DbError> {
        if self.row.note != note {
            manager.db.note(self.row.id, &note, manager.clock.wall()).await?;
            self.row.note = note;
        }
        Ok(())
    }

    /// Notes that these peers cannot be given their order now. They fail once that has lasted as long as a peer may be offline.
    async fn stall(&mut self, manager: &Manager, peers: Vec<PeerKey>, why: &str) -> Result<(), DbError> {
        let mut rows = Vec::new();
        for peer in peers {
            let since = self.stalled.entry(peer.clone()).or_insert_with(Instant::now);
            let state =
                if since.elapsed() > RECOVERY { PlacementState::Failed } else { PlacementState::Waiting };
            rows.extend(self.placed.changed_to(&peer, state, why));
        }
        self.placed.keep(&manager.db, rows).await.map(drop)
    }

    async fn resolve(
        &mut self,
        manager: &Manager,
        image: &ImageName,
        platforms: &BTreeSet<String>,
    ) -> Result<Result<(), ResolveError>, DbError> {
        let mut failures = Vec::new();
        for text in platforms {
            let Some(platform) = text.parse().ok().filter(|_| self.content.variant_for(text).is_none())
            else {
                continue;
            };
            match manager.resolve(self.reader(), &self.pinned(image), &platform).await {
                Ok(found) => {
                    self.content.add_image(text, &found);
                    manager.documents.add(found);
                }
                // A mirror may have copied an index with only some of its manifests.
                Err(error) if self.terms.args.own_platforms && !error.is_transient() => {
                    failures.push((text, error));
                    continue;
                }
                Err(error) => return Ok(Err(error)),
            }
            self.save_content(manager).await?;
        }
        for (platform, error) in failures {
            if self.content.variants().is_empty()
                && !matches!(error, ResolveError::Image(ImageError::Platform { .. }))
            {
                return Ok(Err(error));
            }
            self.content.lacks(platform, error.sentence());
        }
        Ok(Ok(()))
    }

    /// The right of these clusters' peers to a variant's documents. `None` for files, and before the image is resolved.
    fn grant(&self, variant: usize, clusters: Vec<String>) -> Option<Grant> {
        let (image, variant) = (self.terms.args.image()?.to_string(), self.content.variants().get(variant)?);
        let (reader, manifest) = (self.reader(), variant.manifest.parse().ok()?);
        let (root, platform) =
            (self.content.resolution().root.unwrap_or(manifest), variant.platforms.first().cloned());
        Some(Grant { reader, image, root, manifest, platform, clusters, ends: None, is_of_node: false })
    }

    /// The image by the digest that its name had first.
    fn pinned(&self, image: &ImageName) -> ImageName {
        let version = self.content.resolution().root.map_or_else(|| image.version.clone(), Version::Digest);
        ImageName { version, ..image.clone() }
    }

    async fn save_content(&mut self, manager: &Manager) -> Result<(), DbError> {
        let Some(first) = self.content.variants().first().cloned() else { return Ok(()) };
        if let Some(platform) =
            first.platforms.first().filter(|_| self.terms.args.own_platforms && !is_removal(&self.row))
        {
            self.terms.args.platform.clone_from(platform);
        }
        self.save_terms(manager).await?;
        manager.db.keep_layers(self.row.id, &first.manifest, self.content.tasks(), manager.clock.wall()).await
    }

    async fn save_terms(&mut self, manager: &Manager) -> Result<(), DbError> {
        self.terms.resolution = self.content.resolution().clone();
        manager.db.set_job_args(self.row.id, &self.terms.to_json()).await
    }

    fn wait_to_begin(&mut self, why: String) -> Prepared {
        let first = self.registry_failure.as_ref().map_or_else(Instant::now, |(first, ..)| *first);
        self.registry_failure = Some((first, Instant::now(), why.clone()));
        if first.elapsed() > START_WAIT { Prepared::Fails(why) } else { Prepared::Waits(why) }
    }

    /// The platforms that the user has named, or else those of the nodes, or else the manager's.
    fn platforms_in(&self, cluster: &Cluster) -> Vec<String> {
        let of_nodes: Vec<_> = match self.terms.args.own_platforms {
            true => self.target.platforms(cluster).into_iter().map(str::to_owned).collect(),
            false => return self.terms.args.platform.split(',').map(str::to_owned).collect(),
        };
        if of_nodes.is_empty() { vec![Platform::own().to_string()] } else { of_nodes }
    }

    /// For each platform that a connected peer needs, the result of [`JobContent::variant_for`].
    fn variants_for(&self, cluster: &Cluster, peer: &str) -> Vec<Option<Result<usize, &str>>> {
        match cluster.peers.get(peer) {
            _ if is_removal(&self.row) => (0..self.content.variants().len()).map(|it| Some(Ok(it))).collect(),
            Some(node) if self.terms.args.own_platforms && !cluster.is_seed(peer) => {
                vec![self.content.variant_for(&node.platform)]
            }
            _ => {
                self.platforms_in(cluster).iter().map(|platform| self.content.variant_for(platform)).collect()
            }
        }
    }

    /// A row that is done has an error only if its pin is missing, or if a removal has left the task in place.
    fn exceptions(&self) -> Option<String> {
        let mut peers: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for row in self.placed.all().filter(|row| row.state == PlacementState::Done && !row.error.is_empty())
        {
            peers.entry(&row.error).or_default().insert(&row.peer);
        }
        let what = if is_removal(&self.row) { "content stays" } else { "preheated but not pinned" };
        let sentence = |(why, names): (&str, BTreeSet<&str>)| {
            Some(format!("{what} on {}: {why}", name_some(names.into_iter())?))
        };
        let sentences: Vec<_> = peers.into_iter().take(MAX_EXCEPTIONS).filter_map(sentence).collect();
        (!sentences.is_empty()).then(|| sentences.join("; "))
    }

    fn reader(&self) -> Reader {
        let (job, keyring) = (self.row.id, self.terms.keyring);
        let is_scheduled = self.row.cause.as_ref().is_some_and(|cause| cause.starts_with(schedules::CAUSE));
        let is_automatic = self.row.user_id == NOBODY || (is_scheduled && keyring == Keyring::All);
        Reader { job, keyring, started_by: self.target.clusters.first().copied().filter(|_| is_automatic) }
    }

    fn waiting(&self, (cluster, peer): &PeerKey, task: usize, now: i64) -> Placement {
        Placement {
            job_id: self.row.id,
            cluster_id: *cluster,
            peer: peer.clone(),
            layer: i32::try_from(task).unwrap_or(i32::MAX),
            state: PlacementState::Waiting,
            bytes_done: 0,
            bytes_total: 0,
            error: String::new(),
            updated_at: now,
        }
    }
}
