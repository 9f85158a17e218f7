//! From a wish to a job: in which clusters, on which peers, with whose logins. People, schedules and pushes all come this way.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use d7y_manager_core::{Holders, Target};
use d7y_manager_db::entity::{cluster, job, peer};
use d7y_manager_db::{DbError, Ending, JobState, Kind, NewJob, PlacementState, RegistryLogin};
use d7y_types::Content;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::content::Resolution;
use super::progress::Rate;
use super::request::{PreheatArgs, RequestPart};
use crate::auth::reach::Reach;
use crate::manager::Manager;

/// As Dragonfly has it.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3600);
pub(crate) const MAX_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);
/// How long peers keep the content of a job that has succeeded. It covers a usual rollout; `--pin-until` covers a longer one.
const KEEP_SECONDS: u32 = 3600;
/// The beginning of the note of a job that lacked only time.
pub(crate) const OUT_OF_TIME: &str = "timed out";
/// The beginning of the note of a job that a user has ended.
pub(crate) const CANCELLED: &str = Ending::CANCELLED;
/// The type of a job that removes content, as Dragonfly names it.
pub(crate) const REMOVAL: &str = "delete_task";
/// The jobs that are searched for earlier preheats.
pub(crate) const NEWEST_JOBS: u64 = 1000;
/// Clusters that one sentence names.
const NAMED: usize = 32;

/// The arguments in a job's row: what was asked for, and what was decided then.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Terms {
    #[serde(flatten)]
    pub args: PreheatArgs,
    /// Clusters and names of peers. In a cluster that has some here the scope does not count.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub chosen: Vec<(i64, String)>,
    #[serde(default)]
    pub keyring: Keyring,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<RequestPart>,
    #[serde(default)]
    pub resolution: Resolution,
    #[serde(default)]
    pub keep_seconds: u32,
    /// Set for a removal or a pin of a caller without `all-jobs`. See `ownership`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_own_only: bool,
    /// Recorded when the job ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holders: Option<Holders>,
    /// Recorded when the job ends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missed: Vec<Missed>,
    /// The number of peers that the job did not reach or finish, if there are any. Recorded when the job ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed_peers: Option<usize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<Rate>,
    /// A reference to the Kubernetes pod that has caused the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_pod: Option<Value>,
}

/// A peer in a job's scope on which the job never began.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Missed {
    pub cluster: i64,
    pub name: String,
    /// Unix milliseconds. None for a connected peer.
    pub offline_since: Option<i64>,
    /// Why a chosen peer got nothing, or why a Node has no peer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The logins with which a registry may be asked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Keyring {
    /// The job's own, then a stored one, then those in the manager's files.
    #[default]
    All,
    /// The job's own alone: a tenant's.
    Own,
}

/// A preheat that is sound in itself.
#[derive(Debug, Clone, Default)]
pub(crate) struct Wish {
    pub args: PreheatArgs,
    pub bio: String,
    pub timeout: Duration,
    /// Empty for all that the user may preheat in.
    pub clusters: Vec<i64>,
    /// In place of those that `args` name.
    pub chosen: Vec<(i64, String)>,
    /// For the image's registry.
    pub login: Option<RegistryLogin>,
    pub resolved: Option<(String, Vec<Content>)>,
    /// The variants among the `resolved` tasks.
    pub resolution: Resolution,
    pub request: Option<RequestPart>,
    pub is_removal: bool,
    /// False for pushes, schedules and pods. Their content would fill the caches, so that a preheat before a rollout no longer fits.
    pub is_kept: bool,
    pub is_own_only: bool,
    pub waiting_pod: Option<Value>,
}

/// The reason why a wish makes no job, in one sentence.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unwished {
    /// It names what is not there.
    #[error("{0}")]
    Unknown(String),
    /// It cannot be as things stand.
    #[error("{0}")]
    Conflict(String),
    #[error(transparent)]
    Database(#[from] DbError),
}

impl Wish {
    pub fn new(args: PreheatArgs, bio: String, timeout: Duration) -> Self {
        Self { args, bio, timeout, is_kept: true, ..Self::default() }
    }
}

impl Terms {
    pub fn of(job: &job::Model) -> Option<Self> {
        serde_json::from_str(&job.args).ok()
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("terms are plain data")
    }

    /// Rows of release 0.5.0 have only the list of the peers that were not reached.
    pub fn missed_count(&self) -> usize {
        self.missed_peers.unwrap_or(self.missed.len())
    }

    /// None if the row is malformed.
    pub fn target(&self, job: &job::Model) -> Option<Target> {
        let has_content = self.args.image().is_some() || job.manifest.is_some();
        Some(Target {
            clusters: Some(job.cluster_ids()).filter(|ids| has_content && !ids.is_empty())?,
            scope: self.args.scope()?,
            selector: self.args.selector.parse().ok()?,
            pod: self.args.pod.clone(),
            allows_absent: self.args.allow_nodes_without_d7y,
            named: self.chosen.clone(),
            min_share: self.args.min_share,
        })
    }
}

pub(crate) fn is_removal(job: &job::Model) -> bool {
    job.kind == REMOVAL
}

impl Keyring {
    pub fn of(reach: &Reach) -> Self {
        match reach {
            Reach::Whole => Self::All,
            Reach::Only(_) => Self::Own,
        }
    }
}

impl Manager {
    /// The job that this user's wish would be. Writes nothing.
    pub(crate) async fn plan(&self, user_id: i64, reach: &Reach, wish: Wish) -> Result<NewJob, Unwished> {
        let Wish { mut args, mut chosen, login, resolution, request, is_removal, is_kept, .. } = wish;
        let mut clusters = self.open_clusters(reach, &wish.clusters).await?;
        if chosen.is_empty() && !args.ips.is_empty() {
            let mut peers = self.peers().await?;
            peers.retain(|peer| clusters.contains(&peer.cluster_id));
            chosen = named(&peers, &args.ips)?;
            clusters.retain(|cluster| chosen.iter().any(|(of, _)| of == cluster));
        }
        let login = args.image().map(|image| image.registry.to_ascii_lowercase()).zip(login);
        // A removal covers the platforms of all nodes, whichever one was named.
        if is_removal {
            (args.platform, args.own_platforms) = (String::new(), true);
        }
        let ends_pin = (1..=self.clock.wall().0.unsigned_abs() / 1000).contains(&args.pin_seconds());
        let keep_seconds = if is_kept && !ends_pin && !is_removal { KEEP_SECONDS } else { 0 };
        let cause = request.as_ref().map(|request| request.cause(user_id));
        let terms = Terms {
            args,
            chosen,
            keyring: Keyring::of(reach),
            request,
            resolution,
            keep_seconds,
            waiting_pod: wish.waiting_pod,
            is_own_only: wish.is_own_only,
            ..Terms::default()
        };
        Ok(NewJob {
            kind: if is_removal { REMOVAL } else { "preheat" }.to_owned(),
            bio: wish.bio,
            args: terms.to_json(),
            clusters,
            deadline: self.clock.wall().plus(wish.timeout),
            user_id,
            login,
            resolved: wish.resolved,
            cause,
        })
    }

    /// Makes a job that begins at once.
    ///
    /// # Errors
    /// [`DbError::Taken`] when its cause has one.
    pub(crate) async fn begin(&self, new: NewJob) -> Result<job::Model, DbError> {
        let job = self.db.add_job(&self.vault, new, self.clock.wall()).await?;
        self.new_job.notify_one();
        Ok(job)
    }

    /// The same for a cause; None when somebody else was first.
    pub(crate) async fn begin_once(&self, cause: String, new: NewJob) -> Result<Option<i64>, DbError> {
        match self.begin(NewJob { cause: Some(cause), ..new }).await {
            Ok(job) => Ok(Some(job.id)),
            Err(DbError::Taken) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The rest of a job that has ended: the same layers, for the peers that it missed or did not finish, and the clusters in which it never began.
    pub(crate) async fn rest_of(&self, job: &job::Model) -> Result<Wish, Unwished> {
        let nothing =
            || Unwished::Conflict(format!("job {} has nothing left to retry; start a new job", job.id));
        let Terms { args, mut chosen, missed, resolution, .. } = Terms::of(job).ok_or_else(nothing)?;
        let (rows, existing) = (self.db.placements(job.id).await?, self.db.clusters().await?);
        let has_begun =
            |cluster: i64| job.state == JobState::Success || rows.iter().any(|row| row.cluster_id == cluster);
        chosen.retain(|(cluster, _)| !has_begun(*cluster));
        let lacking = rows.iter().filter(|row| row.state != PlacementState::Done);
        chosen.extend(lacking.map(|row| (row.cluster_id, row.peer.clone())));
        chosen.extend(
            missed.into_iter().filter(|peer| has_begun(peer.cluster)).map(|peer| (peer.cluster, peer.name)),
        );
        chosen.sort_unstable();
        chosen.dedup();
        // The share was of the whole scope, and says nothing about this part of it.
        let mut args = PreheatArgs { min_share: None, ..args };
        // A pin in the past would end a newer pin of the same content.
        if args.pin_seconds() * 1000 <= self.clock.wall().0.unsigned_abs() {
            args.pin_until = None;
        }
        let mut clusters = job.cluster_ids();
        clusters.retain(|id| existing.iter().any(|cluster| cluster.id == *id));
        clusters.retain(|id| !has_begun(*id) || chosen.iter().any(|(of, _)| of == id));
        if clusters.is_empty() {
            return Err(nothing());
        }
        let resolved = match job.manifest.clone() {
            Some(manifest) => Some((manifest, self.db.signed_layers(&self.vault, job.id).await?)),
            None => None,
        };
        let timeout = Duration::from_millis(job.deadline_at.abs_diff(job.created_at));
        Ok(Wish {
            clusters,
            chosen,
            resolved,
            resolution,
            is_removal: is_removal(job),
            ..Wish::new(args, format!("retry of job {}", job.id), timeout)
        })
    }

    /// The ids of clusters that are named by id or by name. Those beyond the reach are not there.
    pub(crate) async fn cluster_ids(
        &self,
        reach: &Reach,
        ids: &[i64],
        names: &[String],
    ) -> Result<Vec<i64>, Unwished> {
        let known = self.clusters_in(reach).await?;
        let by_id = ids.iter().map(|id| find(&known, *id).map(|cluster| cluster.id));
        let by_name = names.iter().map(|name| match known.iter().find(|cluster| cluster.name == *name) {
            Some(cluster) => Ok(cluster.id),
            None => Err(unknown_cluster(&format!("{:?}", name.chars().take(64).collect::<String>()), &known)),
        });
        let mut all = by_id.chain(by_name).collect::<Result<Vec<_>, _>>()?;
        all.sort_unstable();
        all.dedup();
        Ok(all)
    }

    pub(crate) async fn clusters_in(&self, reach: &Reach) -> Result<Vec<cluster::Model>, DbError> {
        let mut all = self.db.clusters().await?;
        all.retain(|cluster| reach.has(cluster.id));
        Ok(all)
    }

    /// Those that are named; else, of those that take preheats, all that have a scheduler or offline peers; else the first, which may still get one.
    pub(super) async fn open_clusters(&self, reach: &Reach, named: &[i64]) -> Result<Vec<i64>, Unwished> {
        let known = self.clusters_in(reach).await?;
        let open =
            |id: &i64| switched_off(find(&known, *id)?).map_or(Ok(*id), |why| Err(Unwished::Conflict(why)));
        if !named.is_empty() {
            return named.iter().map(open).collect();
        }
        let schedulers = self.alive(Kind::Scheduler).await?;
        let mut meant: Vec<i64> = known.iter().map(|cluster| cluster.id).collect();
        let first = *meant.first().ok_or_else(|| unknown_cluster("to preheat in", &known))?;
        // Leaving out a cluster whose scheduler is down would report a success while its nodes are cold.
        let mut used: Vec<_> = schedulers.iter().map(|scheduler| scheduler.cluster_id).collect();
        if meant.iter().any(|id| !used.contains(id)) {
            used.extend(self.offline_peers().await?.iter().map(|peer| peer.cluster_id));
        }
        meant.retain(|id| used.contains(id));
        let switched_on: Vec<i64> = meant.iter().filter_map(|id| open(id).ok()).collect();
        match switched_on.is_empty() {
            true => Ok(vec![open(meant.first().unwrap_or(&first))?]),
            false => Ok(switched_on),
        }
    }
}

/// The refusal of a cluster in which a switch is off that preheats need.
pub(super) fn switched_off(cluster: &cluster::Model) -> Option<String> {
    let switches = [("preheats", cluster.preheats), ("schedule", cluster.schedule)];
    let ((switch, _), name) = (switches.into_iter().find(|(_, is_on)| !is_on)?, &cluster.name);
    Some(format!("the switch `{switch}` of cluster {name} is off; turn it on in the cluster's settings"))
}

fn find(known: &[cluster::Model], id: i64) -> Result<&cluster::Model, Unwished> {
    known.iter().find(|cluster| cluster.id == id).ok_or_else(|| unknown_cluster(&id.to_string(), known))
}

pub(crate) fn unknown_cluster(cluster: &str, known: &[cluster::Model]) -> Unwished {
    let names: Vec<_> = known.iter().take(NAMED).map(|cluster| format!("{:?}", cluster.name)).collect();
    let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    Unwished::Unknown(format!("there is no cluster {cluster} (known clusters: {names})"))
}

/// The peers with these addresses or names; each has to be one's.
fn named(peers: &[peer::Model], words: &[String]) -> Result<Vec<(i64, String)>, Unwished> {
    let ip = |peer: &peer::Model| peer.address.parse::<SocketAddr>().ok().map(|at| at.ip().to_canonical());
    let peers: Vec<_> = peers.iter().map(|peer| (peer, ip(peer))).collect();
    let mut chosen = Vec::new();
    for word in words {
        let address = word.parse::<IpAddr>().ok().map(|address| address.to_canonical());
        let fitting =
            peers.iter().filter(|(peer, ip)| peer.name == *word || (address.is_some() && *ip == address));
        let before = chosen.len();
        chosen.extend(fitting.map(|(peer, _)| (peer.cluster_id, peer.name.clone())));
        if chosen.len() == before {
            return Err(Unwished::Unknown(format!(
                "no peer with the address or name {word} is connected in these clusters; look for it in the lists of connected and offline peers"
            )));
        }
    }
    chosen.sort_unstable();
    chosen.dedup();
    Ok(chosen)
}
