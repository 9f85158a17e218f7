//! Follows the repositories and tags in `followFile`: a seed gets each new release.
//!
//! Each entry is a schedule with the cron expression [`CRON`], which the API neither accepts nor shows. It is paused, so that it never
//! runs with its user's rights, also after a rollback. The entries of one registry are polled in turn, by the manager that has moved the
//! next time of the first one. `warm_up` gives the newest release to an entry's nodes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use d7y_manager_core::{Labels, Selector};
use d7y_manager_db::entity::{job, schedule};
use d7y_manager_db::{DbError, JobState, Timestamp};
use d7y_types::Content;
use futures_util::future::try_join_all;
use serde::Deserialize;
use serde_json::json;

use super::order::{Keyring, Unwished, Wish};
use super::request::PreheatArgs;
use super::tags::{self, Followed, Pace, ScheduleArgs, malformed};
use super::warm_up::{NOBODY, TIMEOUT};
use crate::auth::reach::Reach;
use crate::manager::Manager;

pub(crate) const CRON: &str = "every 20s";
pub(super) const POLL_EVERY: Duration = Duration::from_secs(20);
/// The least time between two requests to one registry.
const REQUEST_GAP: Duration = Duration::from_secs(1);
/// At one request a second, a round ends well within a minute.
pub(super) const MAX_ENTRIES: usize = 32;
/// Covers one entry's poll and its Event. A manager that is killed stops a registry's polls for this long.
const LEASE: Duration = Duration::from_secs(90);
/// The longest `Retry-After` that is obeyed.
const MAX_PAUSE: Duration = DAY;
/// The new tags that one poll preheats. Lower ones are skipped.
const MAX_TAGS_AT_ONCE: usize = 3;
/// The period of the two limits below, which apply to each entry.
const DAY: Duration = Duration::from_secs(24 * 3600);
const MAX_JOBS: u64 = 100;
/// New layers may have this share of the smallest seed's cache, by their size in the registry. They take about three times that.
const CACHE_PERCENT: u64 = 10;
/// The wait after a failed job. It doubles with each further one, up to [`MAX_DOUBLINGS`] times.
const RETRY_AFTER: Duration = Duration::from_secs(60);
const MAX_DOUBLINGS: usize = 8;

#[derive(Deserialize)]
#[serde(untagged, rename_all_fields = "camelCase", deny_unknown_fields)]
enum Entry {
    Image(String),
    Pool { image: String, node_selector: Option<Labels> },
}

impl Manager {
    pub(super) async fn apply_follow_file(&self) -> Result<(), DbError> {
        match read_list(self.config.follow_file.as_deref()).await {
            Ok(list) => self.apply_follow_list(list).await,
            Err(error) => {
                let message =
                    format!("The followed repositories are unchanged. Correct the value follow: {error:#}");
                self.warn(None, "FollowFailed", &message, &message).await;
                Ok(())
            }
        }
    }

    /// Polls nothing while the default cluster has no seed.
    pub(super) async fn poll_for_seeds(&self) -> Result<(), DbError> {
        let Some(max_bytes) = self.follow_budget() else { return Ok(()) };
        self.poll_followed(self.clock.wall(), max_bytes).await
    }

    /// Makes the schedules equal to the list.
    pub(crate) async fn apply_follow_list(&self, mut missing: Vec<PreheatArgs>) -> Result<(), DbError> {
        for row in self.db.schedules_with_cron(CRON).await? {
            let args = stored(&row).args;
            if missing.extract_if(.., |it| *it == args).count() == 0 {
                self.db.remove_schedule(row.id, None).await?;
            }
        }
        while let Some(args) = missing.first().cloned() {
            missing.retain(|it| *it != args);
            // A row needs a user, although these jobs do not run with that user's rights.
            let owner = self.db.users().await?.into_iter().find(|user| user.clusters.is_none());
            let row = schedule::Model {
                user_id: owner.map_or(NOBODY, |user| user.id),
                cron: CRON.to_owned(),
                bio: "follow".to_owned(),
                paused: true,
                args: json!(args).to_string(),
                clusters: "[]".to_owned(),
                timeout_seconds: TIMEOUT.as_secs().cast_signed(),
                created_at: self.clock.wall().0,
                ..schedule::Model::default()
            };
            self.db.add_schedule(row).await?.ok_or(DbError::TooMany("schedules"))?;
        }
        Ok(())
    }

    /// Polls the registries that are due. `max_bytes` is the size of the layers that each entry may add in a day.
    pub(crate) async fn poll_followed(&self, now: Timestamp, max_bytes: u64) -> Result<(), DbError> {
        let mut registries = BTreeMap::<_, Vec<_>>::new();
        for row in self.db.schedules_with_cron(CRON).await? {
            let registry = stored(&row).args.url.split('/').next().unwrap_or_default().to_owned();
            registries.entry(registry).or_default().push(row);
        }
        // A time beyond all pauses comes from a wrong clock.
        let waiting = now.0 + 1..now.plus(2 * MAX_PAUSE).0;
        registries.retain(|_, rows| !waiting.contains(&rows[0].next_at));
        let polls: Vec<_> =
            registries.into_values().map(|rows| self.poll_registry(rows, now, max_bytes)).collect();
        try_join_all(polls).await.map(drop)
    }

    /// The newest release of each entry that has a node selector, with the names of its nodes.
    pub(super) async fn followed_pools(
        &self,
        cluster: i64,
    ) -> Result<Vec<(String, BTreeSet<String>)>, Unwished> {
        let mut entries: Vec<_> = self.db.schedules_with_cron(CRON).await?.iter().map(stored).collect();
        entries.retain(|it| it.args.scope == "all_peers" && !it.newest.is_empty());
        if entries.is_empty() {
            return Ok(Vec::new());
        }
        let cluster = self.preview(&Reach::Whole, &[cluster]).await?.pop().unwrap_or_default();
        let pool = |entry: ScheduleArgs| {
            let selector: Selector = entry.args.selector.parse().ok()?;
            let nodes = cluster
                .peers
                .iter()
                .filter(|(_, peer)| peer.labels.as_ref().is_some_and(|it| selector.matches(it)));
            Some((
                Followed::any(&entry.args.url)?.with_tag(&entry.newest),
                nodes.map(|(name, _)| name.clone()).collect(),
            ))
        };
        Ok(entries.into_iter().filter_map(pool).collect())
    }

    fn follow_budget(&self) -> Option<u64> {
        let surveyed = self.survey.clusters();
        let cluster = surveyed.get(&surveyed.rows.iter().find(|row| row.is_default)?.id)?;
        let seeds = cluster.peers.iter().filter(|(peer, _)| peer.is_seed);
        let limits = seeds.filter_map(|(seed, _)| Some(seed.vitals.as_ref()?.store_limit_bytes));
        Some(limits.filter(|bytes| *bytes > 0).min()? / 100 * CACHE_PERCENT)
    }

    async fn poll_registry(
        &self,
        mut rows: Vec<schedule::Model>,
        now: Timestamp,
        max_bytes: u64,
    ) -> Result<(), DbError> {
        let mut pace = Pace::new(REQUEST_GAP);
        for index in 0..rows.len() {
            if !self.move_to(&mut rows[0], self.clock.wall().max(now).plus(LEASE)).await? {
                return Ok(());
            }
            let (image, row) = (stored(&rows[index]).args.url, &mut rows[index]);
            row.note = match self.follow(row, &mut pace, now, max_bytes).await {
                Ok(()) => String::new(),
                Err(Unwished::Database(error @ DbError::Unavailable(..))) => return Err(error),
                Err(why) => {
                    let message = format!(
                        "Cannot follow {image}. Check the chart's values follow and pullSecrets: {why}"
                    );
                    self.warn(None, "FollowFailed", &image, &message).await;
                    why.to_string()
                }
            };
            if pace.limited_for().is_some() {
                break;
            }
        }
        let pause = pace.limited_for().unwrap_or_default().clamp(REQUEST_GAP, MAX_PAUSE);
        let next = now.plus(POLL_EVERY).max(self.clock.wall().max(now).plus(pause));
        for row in rows.iter_mut().rev() {
            self.move_to(row, next).await?;
        }
        Ok(())
    }

    /// Saves the row with this next time. False if it is gone, or another manager has moved it.
    async fn move_to(&self, row: &mut schedule::Model, next: Timestamp) -> Result<bool, DbError> {
        let due = std::mem::replace(&mut row.next_at, next.0);
        self.db.advance_schedule(Timestamp(due), row).await
    }

    /// Starts the jobs for an entry's new releases, or repeats the last one if it has failed.
    async fn follow(
        &self,
        row: &mut schedule::Model,
        pace: &mut Pace,
        now: Timestamp,
        max_bytes: u64,
    ) -> Result<(), Unwished> {
        let mut entry = stored(row);
        let followed = Followed::any(&entry.args.url).ok_or_else(malformed)?;
        let mut listed = self.matching_tags(&followed, Keyring::All, pace).await?;
        listed.sort_by_cached_key(|tag| Reverse(numbers_in(tag)));
        // The first listing has a repository's whole history. Its highest tag may have come while the manager had no database.
        let mut new =
            entry.new_among(&listed, if entry.known_tags.is_empty() { 1 } else { MAX_TAGS_AT_ONCE });
        let series = format!("follow {} ", tags::hash(&entry.args.url));
        let mut jobs = self.db.jobs_of_series(&series, MAX_JOBS).await?;
        let mut last_job = jobs.first().map_or(0, |job| job.id);
        if new.is_empty() && listed.contains(&entry.newest) && is_retry_due(&jobs, now) {
            new.push(entry.newest.clone());
        }
        jobs.retain(|job| job.created_at > now.minus(DAY).0);
        if !new.is_empty() && (jobs.len() as u64 >= MAX_JOBS || self.added_bytes(&jobs).await? > max_bytes) {
            return Err(Unwished::Conflict(format!(
                "new releases wait, because those of the last 24 hours have had {MAX_JOBS} jobs or {CACHE_PERCENT} % of a seed's cache; \
                 use a narrower pattern or larger seeds"
            )));
        }
        for tag in new.into_iter().rev() {
            let clusters = vec![self.db.default_cluster(now).await?.id];
            let args = PreheatArgs { url: followed.with_tag(&tag), ..PreheatArgs::default() };
            let args = args.checked().map_err(Unwished::Conflict)?;
            let wish = Wish { clusters, is_kept: false, ..Wish::new(args, "follow".to_owned(), TIMEOUT) };
            let job = self.plan(NOBODY, &Reach::Whole, wish).await?;
            // If another manager was first, its job may be for another tag. The next poll then repeats this one.
            let Some(job) = self.begin_once(format!("{series}{last_job}"), job).await? else { return Ok(()) };
            (last_job, entry.newest) = (job, tag);
        }
        // A plain tag may move back to an earlier digest.
        if !followed.is_pattern() {
            entry.known_tags.clear();
        }
        entry.remember(&listed, &listed);
        row.args = json!(entry).to_string();
        Ok(())
    }

    /// The size of the layers that the jobs have added to those of the oldest one, which is the last.
    async fn added_bytes(&self, jobs: &[job::Model]) -> Result<u64, DbError> {
        let (mut seen, mut bytes) = (HashSet::new(), 0_u64);
        for job in jobs.iter().rev() {
            let is_first = seen.is_empty();
            for task in self.db.layers(job.id).await? {
                if let Content::Layer(layer) = task
                    && seen.insert(layer.digest)
                    && !is_first
                {
                    bytes = bytes.saturating_add(layer.size);
                }
            }
        }
        Ok(bytes)
    }
}

fn numbers_in(tag: &str) -> Vec<u64> {
    tag.split(|letter: char| !letter.is_ascii_digit()).filter_map(|it| it.parse().ok()).collect()
}

/// `jobs` has the newest first.
fn is_retry_due(jobs: &[job::Model], now: Timestamp) -> bool {
    let failures =
        jobs.iter().take_while(|job| job.state == JobState::Failure).take(MAX_DOUBLINGS + 1).count();
    failures > 0 && jobs[0].updated_at <= now.minus(RETRY_AFTER * (1_u32 << (failures - 1))).0
}

fn stored(row: &schedule::Model) -> ScheduleArgs {
    serde_json::from_str(&row.args).unwrap_or_default()
}

pub(crate) async fn read_list(file: Option<&Path>) -> anyhow::Result<Vec<PreheatArgs>> {
    let Some(file) = file else { return Ok(Vec::new()) };
    let text = tokio::fs::read(file).await.with_context(|| format!("cannot read {}", file.display()))?;
    let entries: Vec<Entry> = serde_json::from_slice(&text)
        .context("it must list strings, or objects with image and nodeSelector")?;
    ensure!(entries.len() <= MAX_ENTRIES, "it has more than {MAX_ENTRIES} entries");
    entries.into_iter().map(Entry::into_args).collect()
}

impl Entry {
    fn into_args(self) -> anyhow::Result<PreheatArgs> {
        let (image, labels) = match self {
            Self::Image(image) => (image, None),
            Self::Pool { image, node_selector } => (image, node_selector),
        };
        ensure!(!image.contains('@'), "{image} has a digest, which never changes");
        let has_tag = image.rsplit('/').next().is_some_and(|name| name.contains(':'));
        let followed = Followed::any(&if has_tag { image.clone() } else { format!("{image}:*") });
        let url = followed.with_context(|| format!("{image} is not the name of an image"))?.image();
        let selector =
            Vec::from_iter(labels.iter().flatten().map(|(key, value)| format!("{key}={value}"))).join(",");
        selector.parse::<Selector>().map_err(anyhow::Error::msg)?;
        let scope = if labels.is_some() { "all_peers" } else { "single_seed_peer" }.to_owned();
        Ok(PreheatArgs { url, scope, selector, ..PreheatArgs::default() })
    }
}
