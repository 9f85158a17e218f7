//! This peer's place in the control plane: its scheduler, its manager, and what they order.

use std::net::SocketAddr;
use std::sync::Arc;

use d7y_chassis::tasks::Tasks;
use d7y_identity::Identity;
use d7y_manager_client::{Asking, Discovered, ManagerConfig, Member};
use d7y_peer_core::{Event, SessionState};
use d7y_proto::manager::{Kind, Register};
use d7y_proto::scheduler::{self, Announce};
use tokio::sync::{Notify, mpsc, watch};

use crate::cluster::gossip::Gossip;
use crate::cluster::gossip::metrics::GossipMetrics;
use crate::cluster::report::Observed;
use crate::cluster::session::{Order, Session};
use crate::config::{Config, Role};
use crate::daemon::DAEMON;
use crate::supervisor::{supervise, supervise_until_closing};
use d7y_peer_engine::cluster::Cluster;
use d7y_peer_engine::cluster::seeds::SeedBook;
use d7y_peer_engine::metrics::Metrics;

/// Orders that wait.
const ORDER_QUEUE: usize = 64;

/// The peer's client of scheduler and manager, which talks to them once it is started.
pub struct Control {
    identity: Identity,
    cluster: Arc<Cluster>,
    pub seeds: Arc<SeedBook>,
    announce: Announce,
    /// host:port of the configured scheduler; empty without one.
    scheduler: String,
    discovered: watch::Receiver<Discovered>,
    ask_manager: Arc<Notify>,
    /// The manager or gossip keeps it up to date.
    known: watch::Sender<Discovered>,
    manager: Option<Manager>,
}

struct Manager {
    asking: Asking,
    /// A seed lets itself be found.
    member: Option<(ManagerConfig, Register)>,
}

impl Control {
    pub fn set_up(
        config: &Config,
        identity: &Identity,
        transfer: SocketAddr,
        metrics: &Arc<Metrics>,
    ) -> (Arc<Cluster>, Self) {
        let (known, discovered) = watch::channel(Discovered::default());
        let ask_manager = Arc::new(Notify::new());
        let peer_id = identity.name();
        let announce = announce(config, peer_id, transfer);
        let manager = config.manager.is_set().then(|| Manager {
            asking: Asking { again: ask_manager.clone(), ..config.asking(identity) },
            member: (config.role == Role::Seed)
                .then(|| (config.manager.clone(), register(config, &announce))),
        });
        let seeds = SeedBook::new(
            identity.clone(),
            announce.address.clone(),
            config.seeds.clone(),
            discovered.clone(),
        );
        let cluster = Arc::new(Cluster::new(metrics.clone()));
        let scheduler = config.scheduler.address.clone();
        let identity = identity.clone();
        let this = Self {
            identity,
            cluster: cluster.clone(),
            seeds: Arc::new(seeds),
            announce,
            scheduler,
            discovered,
            ask_manager,
            known,
            manager,
        };
        (cluster, this)
    }

    /// A subscription to the manager's answers; nothing without a manager.
    pub fn discovered(&self) -> Option<watch::Receiver<Discovered>> {
        self.manager.as_ref().map(|_| self.known.subscribe())
    }

    /// A subscription to the schedulers that the manager or gossip has named.
    pub fn known(&self) -> watch::Receiver<Discovered> {
        self.known.subscribe()
    }

    /// From now on scheduler and manager are spoken with; returns what they order.
    pub async fn begin(
        self,
        tasks: &Tasks,
        observed: Observed,
        gossip: Option<(Gossip, GossipMetrics)>,
    ) -> mpsc::Receiver<Order> {
        let is_gossip = gossip.is_some();
        // There is a scheduler, or somebody who knows one.
        let is_scheduled = self.manager.is_some() || is_gossip || !self.scheduler.is_empty();
        // A client may ask before the first session is up. Its opening must wait for that and not read the origin.
        // A manager that has yet to name a scheduler is not waited for.
        let is_awaited = is_gossip || !self.scheduler.is_empty();
        if is_awaited {
            observed.services.engine.downloader.feed(Event::Session(SessionState::Begun)).await;
        }
        if let Some((gossip, metrics)) = gossip {
            gossip.start(tasks, &self.identity, self.known, metrics);
        } else if let Some(Manager { asking, member }) = self.manager {
            supervise(tasks, "discovery", d7y_manager_client::discover(asking, self.known));
            if let Some((config, register)) = member {
                let member = Member { register, crowd: () };
                supervise_until_closing(
                    tasks,
                    "manager",
                    d7y_manager_client::keep_alive(config, self.identity.clone(), member),
                );
            }
        }
        supervise(tasks, "seeds", self.seeds.learn());
        let (send_orders, orders) = mpsc::channel(ORDER_QUEUE);
        if is_scheduled {
            let (cluster, closing) = (self.cluster.clone(), tasks.shutdown().closing());
            let services = observed.services.clone();
            let session = Session {
                identity: self.identity,
                cluster: self.cluster,
                observed,
                inspected: Notify::new(),
                announce: self.announce,
                scheduler: self.scheduler,
                discovered: self.discovered,
                is_awaited,
                is_gossip,
                ask_manager: self.ask_manager,
                orders: send_orders,
            };
            supervise(tasks, "scheduler session", async move {
                closing.run_until_cancelled(session.run()).await;
                // The scheduler sends nobody here any more. Work that is under way goes on with the peers that it knows.
                cluster.end_session();
                services.origin.budgets().lift();
                services.engine.downloader.feed(Event::Session(SessionState::Left)).await;
            });
        }
        orders
    }
}

fn announce(config: &Config, peer_id: &str, transfer: SocketAddr) -> Announce {
    let address = match config.transfer.advertise.is_empty() {
        true => transfer.to_string(),
        false => config.transfer.advertise.clone(),
    };
    let role = match config.role {
        Role::Node => scheduler::Role::Node,
        Role::Seed => scheduler::Role::Seed,
    };
    let incarnation: u64 = rand::random();
    Announce {
        peer_id: peer_id.to_owned(),
        hostname: peer_id.to_owned(),
        role: role.into(),
        address,
        version: DAEMON.version.to_owned(),
        incarnation: format!("{incarnation:016x}"),
        location: Some(scheduler::Location {
            zone: config.topology.zone.clone(),
            rack: config.topology.rack.clone(),
        }),
    }
}

fn register(config: &Config, announce: &Announce) -> Register {
    Register {
        kind: Kind::Seed.into(),
        name: announce.peer_id.clone(),
        cluster: config.manager.cluster.clone(),
        address: announce.address.clone(),
        version: announce.version.clone(),
    }
}
