//! What the schedulers say of their peers, asked again and again, and the last hour of each cluster's traffic. In memory only.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use d7y_identity::Identity;
use d7y_manager_db::Timestamp;
use d7y_manager_db::entity::{cluster, member, peer};
use d7y_proto::observe::observation_client::ObservationClient;
use d7y_proto::observe::{
    Census, Holder, InspectRequest, LocateRequest, Peer, Report, SurveyRequest, Traffic, Vitals,
};
use futures_util::future::join_all;
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tonic::transport::Channel;

use crate::channels::{Channels, MAX_ANSWER_BYTES, said};
use crate::zones::{Zone, zones_of};

/// As often as peers beat by default.
pub(crate) const EVERY: Duration = Duration::from_secs(5);
/// An hour.
const SAMPLES: usize = 720;
/// Of people, to schedulers, at once.
const QUESTIONS: usize = 16;
pub(crate) const NO_SCHEDULER: &str =
    "no scheduler is connected to the manager; start d7y-scheduler, or check its manager.address";

#[derive(Debug)]
pub(crate) struct Survey {
    channels: Channels,
    questions: Semaphore,
    began: Instant,
    clusters: Mutex<Arc<Surveyed>>,
    offline: Mutex<Arc<Vec<peer::Model>>>,
}

/// The last look: by id, the clusters that have had a scheduler since the start.
#[derive(Debug, Default)]
pub(crate) struct Surveyed {
    clusters: BTreeMap<i64, Cluster>,
    /// All clusters, as the database had them.
    pub rows: Vec<cluster::Model>,
    /// For each [`PeerOrder`]; made when the first asks for it.
    orders: [OnceLock<Vec<PeerPlace>>; PeerOrder::Waiting as usize + 1],
}

/// A peer of a [`Surveyed`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerPlace {
    pub cluster: i64,
    index: usize,
}

#[derive(Debug, Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PeerOrder {
    #[default]
    Health,
    Name,
    Store,
    Download,
    Upload,
    ColdStart,
    Waiting,
}

/// A cluster at the last look.
#[derive(Debug, Default)]
pub(crate) struct Cluster {
    pub schedulers: Vec<member::Model>,
    /// By name; each with the place of its scheduler.
    pub peers: Vec<(Peer, usize)>,
    pub nodes: Sum,
    pub seeds: Sum,
    pub zones: Vec<Zone>,
    pub problems: Vec<Problem>,
    pub history: VecDeque<Sample>,
}

/// Totals of all connected peers of one role. `traffic` is counted since their schedulers started.
#[derive(Debug, Clone, Copy, Default, Serialize, JsonSchema)]
pub(crate) struct Sum {
    count: u64,
    /// Always 0, for clients of release 0.5.0.
    uncounted: u64,
    store_bytes: u64,
    traffic: Traffic,
    per_second: Traffic,
    /// Histogram of cold start times, since each node's snapshotter started.
    cold_starts: [u64; Vitals::COLD_START_CLASSES],
}

/// A Unix time in milliseconds, followed by the bytes per second from origins, seeds and nodes.
#[derive(Debug, Clone, Copy, Serialize, JsonSchema)]
pub(crate) struct Sample(i64, u64, u64, u64);

/// A current problem.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "LiveProblem")]
pub(crate) struct Problem {
    pub kind: Trouble,
    pub peer: Option<String>,
    pub detail: String,
}

/// The kind of a problem, ordered from most to least severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Trouble {
    UnhealthyManager,
    NoScheduler,
    SchedulerUnreachable,
    NoSeed,
    PeersOffline,
    Unhealthy,
    ImagesAtRisk,
    ImagesNotShared,
    UntrustedSeed,
    DamagedDisk,
    VersionSkew,
}

impl Survey {
    pub fn new(identity: Identity) -> Self {
        Self {
            channels: Channels::new(identity),
            questions: Semaphore::new(QUESTIONS),
            began: Instant::now(),
            clusters: Mutex::default(),
            offline: Mutex::default(),
        }
    }

    pub fn clusters(&self) -> Arc<Surveyed> {
        self.clusters.lock().clone()
    }

    /// The offline peers at the last survey.
    pub fn offline(&self) -> Arc<Vec<peer::Model>> {
        self.offline.lock().clone()
    }

    pub fn set_offline(&self, peers: Vec<peer::Model>) {
        *self.offline.lock() = Arc::new(peers);
    }

    /// Whether schedulers may still be on their way back to a manager that has just started.
    pub fn is_settling(&self) -> bool {
        self.began.elapsed() < EVERY * 3
    }

    /// A reason for each shown cluster that has none of these schedulers. A cluster that is not in use is left out, so that
    /// it does not make every figure of the others unknown.
    pub fn unscheduled(&self, schedulers: &[&member::Model], is_shown: impl Fn(i64) -> bool) -> Vec<String> {
        if !schedulers.iter().any(|row| is_shown(row.cluster_id)) {
            return vec![NO_SCHEDULER.to_owned()];
        }
        let (surveyed, offline) = (self.clusters(), self.offline());
        let is_lacking = |id: i64| {
            schedulers.iter().all(|row| row.cluster_id != id)
                && (surveyed.contains_key(&id) || offline.iter().any(|peer| peer.cluster_id == id))
        };
        let lacking = surveyed.rows.iter().filter(|row| is_shown(row.id) && is_lacking(row.id));
        lacking.map(|row| format!("cluster {}: {NO_SCHEDULER}", row.name)).collect()
    }

    pub async fn look(&self, rows: Vec<cluster::Model>, schedulers: Vec<member::Model>, now: Timestamp) {
        let answers = join_all(schedulers.iter().map(|scheduler| self.census(scheduler))).await;
        self.take(rows, schedulers.into_iter().zip(answers).collect(), now);
    }

    /// Puts the schedulers' answers in the place of the last ones.
    pub fn take(
        &self,
        rows: Vec<cluster::Model>,
        answers: Vec<(member::Model, Result<Census, String>)>,
        now: Timestamp,
    ) {
        let anew = |(id, before): (&i64, &Cluster)| {
            (*id, Cluster { history: before.history.clone(), ..Cluster::default() })
        };
        let mut clusters: BTreeMap<_, _> = self.clusters().iter().map(anew).collect();
        for (scheduler, answer) in answers {
            clusters.entry(scheduler.cluster_id).or_default().hear(scheduler, answer);
        }
        clusters.retain(|id, _| rows.iter().any(|row| row.id == *id));
        clusters.values_mut().for_each(|cluster| cluster.sum_up(now));
        let surveyed = Arc::new(Surveyed { clusters, rows, ..Surveyed::default() });
        let _before = std::mem::replace(&mut *self.clusters.lock(), surveyed);
    }

    pub async fn inspect(&self, scheduler: &member::Model, peer: String) -> Result<Report, String> {
        let _turn = self.questions.acquire().await;
        Ok(self
            .client(scheduler)?
            .inspect(InspectRequest { peer })
            .await
            .map_err(|status| said(&status))?
            .into_inner())
    }

    pub async fn locate(
        &self,
        scheduler: &member::Model,
        tasks: Vec<Vec<u8>>,
    ) -> Result<Vec<Holder>, String> {
        let _turn = self.questions.acquire().await;
        Ok(self
            .client(scheduler)?
            .locate(LocateRequest { tasks })
            .await
            .map_err(|status| said(&status))?
            .into_inner()
            .holders)
    }

    pub async fn census(&self, scheduler: &member::Model) -> Result<Census, String> {
        match tokio::time::timeout(EVERY, self.client(scheduler)?.survey(SurveyRequest {})).await {
            Ok(Ok(census)) => Ok(census.into_inner()),
            Ok(Err(status)) => Err(said(&status)),
            Err(_) => Err(format!("no answer in {EVERY:?}")),
        }
    }

    fn client(&self, scheduler: &member::Model) -> Result<ObservationClient<Channel>, String> {
        Ok(ObservationClient::new(self.channels.to(&scheduler.address)?)
            .max_decoding_message_size(MAX_ANSWER_BYTES))
    }
}

impl Surveyed {
    /// The peers of all clusters.
    pub fn order(&self, by: PeerOrder) -> &[PeerPlace] {
        self.orders[by as usize].get_or_init(|| {
            let places = |(&cluster, seen): (&i64, &Cluster)| {
                (0..seen.peers.len()).map(move |index| PeerPlace { cluster, index })
            };
            let mut all: Vec<_> = self.clusters.iter().flat_map(places).collect();
            all.sort_by_cached_key(|place| {
                let peer = self.peer_at(*place);
                (Reverse(by.rank(peer)), &peer.name)
            });
            all
        })
    }

    pub fn peer_at(&self, place: PeerPlace) -> &Peer {
        &self.clusters[&place.cluster].peers[place.index].0
    }
}

impl Deref for Surveyed {
    type Target = BTreeMap<i64, Cluster>;

    fn deref(&self) -> &Self::Target {
        &self.clusters
    }
}

impl PeerOrder {
    fn rank(self, peer: &Peer) -> u64 {
        let Traffic { origin_bytes, seed_bytes, node_bytes, uploaded_bytes, .. } =
            peer.per_second.unwrap_or_default();
        match (self, &peer.vitals) {
            (Self::Name, _) | (_, None) => 0,
            (Self::Health, _) => problems_of(peer).len() as u64 * 2 + u64::from(peer.is_seed),
            (Self::Store, Some(vitals)) => vitals.store_bytes,
            (Self::Waiting, Some(vitals)) => vitals.waiting_reads,
            (Self::ColdStart, Some(vitals)) => {
                vitals.cold_starts.iter().rposition(|count| *count > 0).map_or(0, |class| class as u64 + 1)
            }
            (Self::Download, _) => origin_bytes.saturating_add(seed_bytes).saturating_add(node_bytes),
            (Self::Upload, _) => uploaded_bytes,
        }
    }
}

impl Cluster {
    /// One that no scheduler has been seen of, although there was time.
    pub fn unseen() -> Self {
        let mut cluster = Self::default();
        cluster.has(Trouble::NoScheduler, String::new());
        cluster
    }

    /// The reason why its peers and totals are not all known.
    pub fn unknown(&self) -> Option<String> {
        match self.problems.iter().find(|problem| problem.kind == Trouble::SchedulerUnreachable) {
            Some(problem) => Some(unreachable_scheduler(&problem.detail)),
            None => self.schedulers.is_empty().then(|| NO_SCHEDULER.to_owned()),
        }
    }

    pub fn peer(&self, name: &str) -> Option<(&Peer, &member::Model)> {
        let (peer, scheduler) =
            &self.peers[self.peers.binary_search_by_key(&name, |(peer, _)| &peer.name).ok()?];
        Some((peer, &self.schedulers[*scheduler]))
    }

    fn hear(&mut self, scheduler: member::Model, answer: Result<Census, String>) {
        match answer {
            Ok(Census { peers, of_nodes, of_seeds }) => {
                self.peers.extend(peers.into_iter().map(|peer| (peer, self.schedulers.len())));
                self.nodes.traffic = self.nodes.traffic.plus(of_nodes.unwrap_or_default());
                self.seeds.traffic = self.seeds.traffic.plus(of_seeds.unwrap_or_default());
            }
            Err(error) => self.has(
                Trouble::SchedulerUnreachable,
                format!("{} ({}): {error}", scheduler.name, scheduler.address),
            ),
        }
        self.schedulers.push(scheduler);
    }

    fn sum_up(&mut self, now: Timestamp) {
        if self.schedulers.is_empty() {
            return self.has(Trouble::NoScheduler, String::new());
        }
        let is_whole = self.problems.is_empty();
        // A peer is connected to every scheduler.
        self.peers.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
        self.peers.dedup_by(|(a, _), (b, _)| a.name == b.name);
        let mut versions: BTreeSet<_> =
            self.schedulers.iter().map(|scheduler| scheduler.version.as_str()).collect();
        for (peer, _) in &self.peers {
            if peer.is_seed { &mut self.seeds } else { &mut self.nodes }.add(peer);
            versions.extend(peer.vitals.as_ref().map(|vitals| vitals.version.as_str()));
            self.problems.extend(problems_of(peer));
        }
        self.zones = zones_of(self.peers.iter().map(|(peer, _)| peer));
        if versions.len() > 1 {
            self.has(Trouble::VersionSkew, versions.into_iter().take(8).collect::<Vec<_>>().join(", "));
        }
        if is_whole {
            if self.seeds.count == 0 {
                self.has(Trouble::NoSeed, String::new());
            }
            let all = self.nodes.per_second.plus(self.seeds.per_second);
            self.history.drain(..self.history.len().saturating_sub(SAMPLES - 1));
            self.history.push_back(Sample(now.0, all.origin_bytes, all.seed_bytes, all.node_bytes));
        }
        self.problems.sort_by_key(|problem| problem.kind);
    }

    fn has(&mut self, kind: Trouble, detail: String) {
        self.problems.push(Problem { kind, peer: None, detail });
    }
}

impl Sum {
    fn add(&mut self, peer: &Peer) {
        self.count += 1;
        self.per_second = self.per_second.plus(peer.per_second.unwrap_or_default());
        let Some(vitals) = &peer.vitals else { return };

        self.store_bytes = self.store_bytes.saturating_add(vitals.store_bytes);
        for (sum, count) in self.cold_starts.iter_mut().zip(&vitals.cold_starts) {
            *sum = sum.saturating_add(*count);
        }
    }
}

/// `detail` names the scheduler and the error.
pub(crate) fn unreachable_scheduler(detail: &str) -> String {
    format!("the manager cannot query the scheduler {detail}")
}

/// The sum of the clusters' histories, the oldest first.
pub(crate) fn throughput<'a>(clusters: impl Iterator<Item = &'a Cluster>) -> Vec<Sample> {
    let mut sums = BTreeMap::new();
    for Sample(at, origin, seed, node) in clusters.flat_map(|cluster| cluster.history.iter().copied()) {
        let sum = sums.entry(at).or_insert(Sample(at, 0, 0, 0));
        *sum =
            Sample(at, sum.1.saturating_add(origin), sum.2.saturating_add(seed), sum.3.saturating_add(node));
    }
    let older = sums.len().saturating_sub(SAMPLES);
    sums.into_values().skip(older).collect()
}

pub(crate) fn problems_of(peer: &Peer) -> Vec<Problem> {
    let Some(vitals) = &peer.vitals else { return Vec::new() };
    let damaged = if vitals.damaged_chunks > 0 { vitals.damaged_chunks.to_string() } else { String::new() };
    [
        (Trouble::Unhealthy, &vitals.unhealthy),
        (Trouble::ImagesAtRisk, &vitals.images_at_risk),
        (Trouble::ImagesNotShared, &vitals.images_not_shared),
        (Trouble::UntrustedSeed, &vitals.untrusted_seed),
        (Trouble::DamagedDisk, &damaged),
    ]
    .into_iter()
    .filter(|(_, detail)| !detail.is_empty())
    .map(|(kind, detail)| Problem { kind, peer: Some(peer.name.clone()), detail: detail.clone() })
    .collect()
}

#[cfg(test)]
mod tests {
    use d7y_manager_db::Kind;

    use super::*;

    fn heard(answers: Vec<Result<Vec<Peer>, String>>) -> (Cluster, Vec<Trouble>) {
        let mut cluster = Cluster::default();
        for answer in answers {
            let [name, address, version] = ["s", "s:1", "1"].map(String::from);
            cluster.hear(
                member::Model {
                    id: 1,
                    kind: Kind::Scheduler,
                    cluster_id: 1,
                    name,
                    address,
                    version,
                    last_keep_alive_at: 0,
                    created_at: 0,
                    updated_at: 0,
                },
                answer.map(|peers| Census { peers, ..Census::default() }),
            );
        }
        cluster.sum_up(Timestamp(0));
        let troubles = cluster.problems.iter().map(|problem| problem.kind).collect();
        (cluster, troubles)
    }

    #[test]
    fn what_is_not_known_is_neither_a_missing_seed_nor_a_quiet_moment() {
        assert_eq!(heard(vec![]).1, [Trouble::NoScheduler]);
        let (cluster, troubles) = heard(vec![Err("refused".into()), Ok(vec![])]);
        assert_eq!((troubles, cluster.history.len()), (vec![Trouble::SchedulerUnreachable], 0));
    }

    #[test]
    fn each_peer_counts_once_whatever_it_says() {
        let peer = |name: &str, version: &str, unhealthy: &str| Peer {
            name: name.into(),
            vitals: Some(Vitals {
                version: version.into(),
                unhealthy: unhealthy.into(),
                store_bytes: u64::MAX,
                ..Vitals::default()
            }),
            ..Peer::default()
        };
        let (cluster, troubles) = heard(vec![
            Ok(vec![peer("b", "1", "full"), peer("a", "2", "")]),
            Ok(vec![peer("b", "1", "full")]),
        ]);
        assert_eq!(troubles, [Trouble::NoSeed, Trouble::Unhealthy, Trouble::VersionSkew]);
        assert!(cluster.nodes.count == 2 && cluster.peer("a").is_some() && cluster.peer("c").is_none());
    }
}
