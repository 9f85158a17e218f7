//! This peer's place in the control plane: its scheduler, its manager, and what they order.

use std::net::SocketAddr;
use std::sync::Arc;

use d7y_chassis::tasks::{OnEnd, until};
use d7y_identity::Identity;
use d7y_manager_client::{Asking, Discovered, Member};
use d7y_peer_core::{Event, SessionState};
use d7y_proto::manager::{Kind, Register};
use d7y_proto::scheduler::{self, Announce};
use tokio::sync::{Notify, mpsc, watch};

use crate::cluster::context::{Context, Order};
use crate::cluster::gossip::Gossip;
use crate::cluster::gossip::metrics::GossipMetrics;
use crate::cluster::roster::Roster;
use crate::cluster::session;
use crate::config::{Config, DAEMON, Role};
use crate::services::Services;
use d7y_peer_engine::cluster::seeds::SeedBook;

/// Orders that wait.
const ORDER_QUEUE: usize = 64;

/// The peer's client of scheduler and manager, which talks to them once it is started.
pub struct Control {
    pub seeds: Arc<SeedBook>,
    announce: Announce,
    /// The manager or gossip keeps it up to date.
    known: watch::Sender<Discovered>,
}

impl Control {
    pub fn new(config: &Config, identity: &Identity, transfer: SocketAddr) -> Self {
        let (known, discovered) = watch::channel(Discovered::default());
        let announce = announce(config, identity.name(), transfer);
        let seeds =
            SeedBook::new(identity.clone(), announce.address.clone(), config.seeds.clone(), discovered);
        Self { seeds: Arc::new(seeds), announce, known }
    }

    /// A subscription to the schedulers that the manager or gossip has named.
    pub fn known(&self) -> watch::Receiver<Discovered> {
        self.known.subscribe()
    }

    /// From now on scheduler and manager are spoken with; returns what they order.
    pub async fn begin(
        self,
        services: &Arc<Services>,
        gossip: Option<(Gossip, GossipMetrics)>,
    ) -> mpsc::Receiver<Order> {
        let (config, identity, tasks) = (&services.config, &services.identity, &services.tasks);
        let discovered = self.known();
        let (ask_manager, (send_orders, orders)) = (Arc::new(Notify::new()), mpsc::channel(ORDER_QUEUE));
        // A client may ask before the first session is up. Its opening must wait for that and not read the origin.
        // A manager that has yet to name a scheduler is not waited for.
        let is_awaited = gossip.is_some() || !config.scheduler.address.is_empty();
        if is_awaited {
            services.engine.downloader.fetcher().feed(Event::Session(SessionState::Begun)).await;
        }
        if let Some((gossip, metrics)) = gossip {
            gossip.start(tasks, identity, self.known, metrics);
        } else if config.manager.is_set() {
            let asking = Asking { again: ask_manager.clone(), ..config.asking(identity) };
            tasks.supervise("discovery", d7y_manager_client::discover(asking, self.known));
            // A seed lets itself be found.
            if config.role == Role::Seed {
                let member = Member { register: register(config, &self.announce), crowd: () };
                let alive = d7y_manager_client::keep_alive(config.manager.clone(), identity.clone(), member);
                // From the beginning of a stop on, this peer is no longer a parent or a seed.
                tasks.run("manager", OnEnd::Fatal, until(tasks.shutdown().closing(), alive));
            }
        }
        tasks.supervise("seeds", self.seeds.learn());
        if is_awaited || config.manager.is_set() {
            let context = Context {
                services: services.clone(),
                cluster: services.cluster.clone(),
                inspected: Notify::new(),
                announce: self.announce,
                ask_manager,
                orders: send_orders,
                roster: Roster::default(),
            };
            let closing = tasks.shutdown().closing();
            tasks.supervise("scheduler session", async move {
                let sessions = session::run(&context, discovered, is_awaited);
                closing.run_until_cancelled(sessions).await;
                // The scheduler sends nobody here any more. Work that is under way goes on with the peers that it knows.
                context.cluster.end_session();
                context.budgets().lift();
                context.tell(Event::Session(SessionState::Left)).await;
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
