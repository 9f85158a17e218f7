//! The clusters as their schedulers report them now: the peers with their platforms and labels, and the scheduler that reaches each.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_manager_core::{Cluster, Labels, Peer, PeerKey};
use d7y_manager_db::entity::member;
use d7y_manager_db::{DbError, Kind, PeerRole};
use d7y_proto::observe;
use d7y_types::Role;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::manager::Manager;

/// All jobs share one census of a cluster for this long.
const FRESH_FOR: Duration = Duration::from_millis(500);

type Shared = Arc<OnceCell<Option<Arc<View>>>>;

#[derive(Debug, Default)]
pub(super) struct Fleet {
    /// By cluster, each with the time at which it was requested.
    views: Mutex<HashMap<i64, (Instant, Shared)>>,
    /// As the peers last reported them, so that a selector can leave out an offline node.
    labels: Mutex<HashMap<PeerKey, Labels>>,
}

/// One cluster at one moment.
#[derive(Debug, Default)]
pub(super) struct View {
    cluster: Cluster,
    schedulers: Vec<member::Model>,
    /// The connected peers by name, each with an index into `schedulers`.
    sessions: HashMap<String, usize>,
    /// In Unix milliseconds, by name.
    offline_since: HashMap<String, i64>,
    /// The names of the peers of other clusters.
    elsewhere: HashSet<String>,
    wants_blobs: bool,
}

impl Fleet {
    /// A view that was taken after `not_before`, or None if the cluster was deleted.
    pub async fn view(
        &self,
        manager: &Manager,
        cluster: i64,
        not_before: Instant,
    ) -> Result<Option<Arc<View>>, DbError> {
        let shared = {
            let mut views = self.views.lock();
            views.retain(|id, (at, _)| at.elapsed() < FRESH_FOR && (*id != cluster || *at >= not_before));
            views.entry(cluster).or_insert_with(|| (Instant::now(), Shared::default())).1.clone()
        };
        shared.get_or_try_init(|| self.take_view(manager, cluster)).await.cloned()
    }

    /// Notes the labels in the last survey, and forgets those of peers that the manager no longer knows.
    pub fn remember_labels(&self, manager: &Manager) {
        let (surveyed, offline) = (manager.survey.clusters(), manager.survey.offline());
        let offline: HashSet<_> = offline.iter().map(|peer| (peer.cluster_id, peer.name.as_str())).collect();
        let mut labels = self.labels.lock();
        labels.retain(|(cluster, name), _| offline.contains(&(*cluster, name.as_str())));
        for (id, cluster) in surveyed.iter() {
            let known = cluster.peers.iter().filter_map(|(peer, _)| Some((peer, peer.vitals.as_ref()?)));
            labels.extend(
                known.map(|(peer, vitals)| ((*id, peer.name.clone()), labels_of(&peer.name, vitals))),
            );
        }
    }

    async fn take_view(&self, manager: &Manager, id: i64) -> Result<Option<Arc<View>>, DbError> {
        let Some(name) = manager.db.cluster(id).await?.map(|row| row.name) else { return Ok(None) };
        let mut schedulers = manager.alive(Kind::Scheduler).await?;
        schedulers.retain(|row| row.cluster_id == id);
        schedulers.sort_by_key(|row| row.id);
        let answers = join_all(schedulers.iter().map(|row| manager.survey.census(row))).await;
        let errors: Option<Vec<_>> = answers.iter().map(|answer| answer.as_ref().err()).collect();
        let outage =
            errors.map(|all| all.first().map_or_else(|| no_scheduler(&name), |why| silent(&name, why)));
        let (mut view, mut peers) = (View { schedulers, ..View::default() }, BTreeMap::new());
        // The database also has the peers that no scheduler has answered for.
        let (listed, offline) = (manager.peers().await?, manager.offline_peers().await?);
        let now = manager.clock.wall().0;
        let listed = listed.into_iter().map(|row| (now, row));
        for (since, row) in listed.chain(offline.into_iter().map(|row| (row.created_at, row))) {
            if row.cluster_id == id {
                let role = if row.role == PeerRole::Seed { Role::Seed } else { Role::Node };
                let labels = self.labels.lock().get(&(id, row.name.clone())).cloned();
                view.offline_since.insert(row.name.clone(), since);
                peers.insert(row.name, Peer::offline(role, labels));
            } else {
                view.elsewhere.insert(row.name);
            }
        }
        let mut newcomers = Vec::new();
        for (scheduler, census) in answers.into_iter().enumerate() {
            for peer in census.map(|census| census.peers).unwrap_or_default() {
                match peer.vitals {
                    Some(_) => peers.extend(view.connect(scheduler, peer)),
                    None => newcomers.push(peer.name),
                }
            }
        }
        // A peer's first heartbeat follows its connection at once.
        let is_settling = newcomers.iter().any(|name| !view.sessions.contains_key(name));
        view.cluster =
            Cluster { id, name, outage, is_settling, is_kubernetes: false, peers: Arc::new(peers) };
        Ok(Some(Arc::new(view)))
    }
}

impl View {
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// True for a peer of another cluster.
    pub fn is_elsewhere(&self, peer: &str) -> bool {
        self.elsewhere.contains(peer)
    }

    /// The address of the scheduler through which a connected peer gets its orders.
    pub fn scheduler_of(&self, peer: &str) -> Option<&str> {
        Some(&self.schedulers[*self.sessions.get(peer)?].address)
    }

    pub fn connected(&self) -> impl Iterator<Item = &str> {
        self.sessions.keys().map(String::as_str)
    }

    /// In Unix milliseconds.
    pub fn offline_since(&self, peer: &str) -> Option<i64> {
        self.offline_since.get(peer).copied()
    }

    /// True if a node pulls through the registry mirror.
    pub fn wants_blobs(&self) -> bool {
        self.wants_blobs
    }

    /// Returns the peer, unless an earlier scheduler has it too.
    fn connect(&mut self, scheduler: usize, peer: observe::Peer) -> Option<(String, Peer)> {
        let vitals = peer.vitals.filter(|_| !self.sessions.contains_key(&peer.name))?;
        let labels = Some(labels_of(&peer.name, &vitals));
        self.wants_blobs |= vitals.wants_blobs && !peer.is_seed;
        self.offline_since.remove(&peer.name);
        self.sessions.insert(peer.name.clone(), scheduler);
        let role = if peer.is_seed { Role::Seed } else { Role::Node };
        Some((peer.name, Peer { role, is_connected: true, platform: vitals.platform, labels, node: None }))
    }
}

/// Every peer has this label, with its name.
pub(super) const PEER_LABEL: &str = "d7y.io/peer";

pub(super) fn silent(cluster: &str, why: &str) -> String {
    format!("the scheduler of cluster {cluster} does not answer: {why}")
}

fn no_scheduler(cluster: &str) -> String {
    format!(
        "cluster {cluster} has no scheduler; start d7y-scheduler with manager.address set to this manager"
    )
}

/// The configured labels, and those that the kubelet would set.
fn labels_of(name: &str, vitals: &observe::Vitals) -> Labels {
    let known = ["kubernetes.io/os", "kubernetes.io/arch"].into_iter().zip(vitals.platform.split('/'));
    let configured = vitals.labels.iter().filter_map(|label| label.split_once('='));
    let all = known.chain([("kubernetes.io/hostname", name)]).chain(configured).chain([(PEER_LABEL, name)]);
    all.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}
