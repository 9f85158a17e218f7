//! Keeps comparing each cluster's warm-up list and followed releases with what its nodes have, and starts jobs for the nodes that lack an image.
//!
//! The jobs for one cluster, image and platform form a *series*. Its newest manifest names the layers to look for, so a comparison
//! costs the registry nothing. Each job's cause names the job before it, so replicas that decide alike create only one.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use d7y_manager_db::entity::{cluster, job};
use d7y_manager_db::{DbError, JobState, Timestamp};
use d7y_proto::observe::Peer;
use d7y_types::Sha256Digest;

use super::refill::{self, Attempt};
use super::{CAUSE as WAVE_CAUSE, NOBODY, TIMEOUT};
use crate::auth::reach::Reach;
use crate::channels::chain;
use crate::manager::Manager;
use crate::preheat::holdings::Holdings;
use crate::preheat::order::{Terms, Unwished, Wish, switched_off};
use crate::preheat::request::PreheatArgs;
use crate::survey::Cluster;

/// The beginning of the causes of these jobs.
const CAUSE: &str = "keep warm ";
/// Pending jobs of all series. They do not take the places of waves, for which new nodes wait.
const MAX_JOBS: usize = 32;
/// The jobs of a series that count for a node's wait. It covers a day of retries for an image that does not exist.
const MAX_ATTEMPTS: u64 = 128;

/// The nodes that lacked an image at a comparison, by series.
type Lacking = HashMap<String, BTreeSet<String>>;

struct Series<'a> {
    cluster: i64,
    image: &'a str,
    platform: &'a str,
    /// The beginning of the causes of its jobs.
    name: String,
    /// False for a followed image, which is ordinary cache.
    is_kept: bool,
}

impl Manager {
    /// Runs for as long as the manager does.
    pub(crate) async fn keep_warm(&self) {
        let mut before = Lacking::new();
        loop {
            tokio::time::sleep(self.config.discovery.refresh.get()).await;
            let (surveyed, mut lacking) = (self.survey.clusters(), Lacking::new());
            for row in surveyed.rows.iter().filter(|row| switched_off(row).is_none()) {
                let Some(cluster) = surveyed.get(&row.id) else { continue };
                match self.compare(row, cluster, &before).await {
                    Ok(found) => lacking.extend(found),
                    // The pulse reports the outage.
                    Err(Unwished::Database(DbError::Unavailable(..))) => {}
                    Err(error) => {
                        tracing::warn!(
                            cluster = row.name,
                            "cannot keep the warm-up images on the nodes: {}",
                            chain(&error)
                        )
                    }
                }
            }
            before = lacking;
        }
    }

    async fn compare(
        &self,
        row: &cluster::Model,
        cluster: &Cluster,
        before: &Lacking,
    ) -> Result<Lacking, Unwished> {
        let mut lacking = Lacking::new();
        let mut images: Vec<_> = row.warm_up_images().into_iter().map(|image| (image, None)).collect();
        if row.is_default {
            match self.followed_pools(row.id).await {
                Ok(pools) => images.extend(pools.into_iter().map(|(image, pool)| (image, Some(pool)))),
                Err(error) => tracing::warn!("cannot keep followed images on their nodes: {error}"),
            }
        }
        for (image, pool) in &images {
            for (platform, mut nodes) in nodes_by_platform(cluster) {
                nodes.retain(|node| pool.as_ref().is_none_or(|pool| pool.contains(&node.name)));
                let hash = Sha256Digest::of_fields([image.clone(), platform.to_owned()]).to_hex();
                let name = format!("{CAUSE}{} {hash} ", row.id);
                let series = Series { cluster: row.id, image, platform, name, is_kept: pool.is_none() };
                let now = self.lacking(&series, cluster, nodes).await?;
                // A node that has just connected to a scheduler may not have announced its tasks yet.
                let still = before.get(&series.name).into_iter().flat_map(|before| before.intersection(&now));
                self.refill(&series, still.collect()).await?;
                lacking.entry(series.name).or_default().extend(now);
            }
        }
        Ok(lacking)
    }

    /// All nodes while the image's layers are unknown, and none while a scheduler does not answer.
    async fn lacking(
        &self,
        series: &Series<'_>,
        cluster: &Cluster,
        mut nodes: Vec<&Peer>,
    ) -> Result<BTreeSet<String>, DbError> {
        if let Some(job) = self.db.last_resolved_job(&series.name).await? {
            let holdings =
                Holdings::ask(&self.survey, &cluster.schedulers, &self.db.layers(job).await?).await;
            let wants_blobs = |node: &Peer| node.vitals.as_ref().is_some_and(|vitals| vitals.wants_blobs);
            nodes.retain(|node| {
                holdings.silent().is_none() && !holdings.has_all(&node.name, wants_blobs(node))
            });
        }
        Ok(nodes.into_iter().map(|node| node.name.clone()).collect())
    }

    /// With the stored logins: only users of all clusters set a cluster's images.
    async fn refill(&self, series: &Series<'_>, mut nodes: Vec<&String>) -> Result<(), Unwished> {
        if nodes.is_empty() || self.db.pending_causes(CAUSE).await?.len() >= MAX_JOBS {
            return Ok(());
        }
        let (jobs, now) = (self.db.jobs_of_series(&series.name, MAX_ATTEMPTS).await?, self.clock.steady());
        let attempts: Vec<_> = jobs.iter().map(|job| attempt(job, now)).collect();
        let in_waves = self.nodes_in_waves(series).await?;
        nodes.retain(|node| !in_waves.contains(*node) && refill::is_due(node, &attempts));
        if nodes.is_empty() {
            return Ok(());
        }
        let (url, platform) = (series.image.to_owned(), series.platform.to_owned());
        let args = PreheatArgs { url, platform, scope: "all_peers".to_owned(), ..PreheatArgs::default() };
        let bio = format!("warm-up list for {} node(s)", nodes.len());
        let chosen = nodes.into_iter().map(|node| (series.cluster, node.clone())).collect();
        let wish = Wish {
            clusters: vec![series.cluster],
            chosen,
            is_kept: series.is_kept,
            ..Wish::new(args, bio, TIMEOUT)
        };
        let cause = format!("{}{}", series.name, jobs.first().map_or(0, |job| job.id));
        self.begin_once(cause, self.plan(NOBODY, &Reach::Whole, wish).await?).await?;
        Ok(())
    }

    /// The nodes whose wave has a pending job for the image.
    async fn nodes_in_waves(&self, series: &Series<'_>) -> Result<BTreeSet<String>, DbError> {
        let mut nodes = BTreeSet::new();
        for cause in self.db.pending_causes(WAVE_CAUSE).await? {
            if let Some(wave) = super::wave_of(&cause, series.cluster, series.image) {
                nodes.extend(self.db.wave(series.cluster, wave).await?);
            }
        }
        Ok(nodes)
    }
}

fn nodes_by_platform(cluster: &Cluster) -> BTreeMap<&str, Vec<&Peer>> {
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    for (node, _) in cluster.peers.iter().filter(|(peer, _)| !peer.is_seed) {
        if let Some(vitals) = &node.vitals {
            nodes.entry(vitals.platform.as_str()).or_default().push(node);
        }
    }
    nodes
}

fn attempt(job: &job::Model, now: Timestamp) -> Attempt {
    // The lease of a job that has ended holds the time of its end, by the steady clock.
    let ago = Duration::from_millis(u64::try_from(now.0.saturating_sub(job.lease_until)).unwrap_or(0));
    Attempt {
        nodes: Terms::of(job).into_iter().flat_map(|terms| terms.chosen).map(|(_, node)| node).collect(),
        ended_ago: (job.state != JobState::Pending).then_some(ago),
        has_manifest: job.manifest.is_some(),
    }
}
