//! The sessions with all schedulers of the cluster, kept up by one task (`docs/adr/0045-several-schedulers.md`).
//!
//! `addresses` lists the schedulers, a `SchedulerLink` runs the session with each one, and the `Router` divides the tasks among the links that
//! are up. After every reconnect the peer announces its share again, because a scheduler remembers nothing over a restart.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use d7y_identity::Identity;
use d7y_manager_client::Discovered;
use d7y_peer_engine::cluster::Cluster;
use d7y_proto::scheduler::{Announce, PeerMessage, peer_message};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use prost::Message;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::addresses::{self, SchedulerList};
use super::context::Context;
pub use super::context::Order;
use super::link::SchedulerLink;
use super::report::Observed;
use super::roster::Roster;
use super::router::Router;

/// The shortest interval between reports, however many users look at this peer.
const REPORT_PAUSE: Duration = Duration::from_millis(500);
/// How long a working session outlives its place in the list. A manager that has just restarted lists only some schedulers, and peers
/// that dropped the others would form a second swarm until their next refresh. Gossip's list applies at once, because
/// peers that start later never dial a replaced scheduler.
const UNLISTED_GRACE: Duration = Duration::from_secs(90);
/// The longest wait after the start for DNS to resolve a configured scheduler's name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

pub struct Session {
    pub identity: Identity,
    pub cluster: Arc<Cluster>,
    pub observed: Observed,
    /// A scheduler wants a report.
    pub inspected: Notify,
    pub announce: Announce,
    /// One or more host:port, separated by commas. If empty, the discovered schedulers are used.
    pub scheduler: String,
    /// The manager's answers, if there is a manager.
    pub discovered: watch::Receiver<Discovered>,
    /// The core has been told that a session has begun.
    pub is_awaited: bool,
    /// The schedulers come from gossip.
    pub is_gossip: bool,
    /// Has the manager asked again.
    pub ask_manager: Arc<Notify>,
    pub orders: mpsc::Sender<Order>,
}

/// A running link. Dropping it ends the link.
struct Running {
    number: u64,
    listed_at: Instant,
    _stop: DropGuard,
}

impl Session {
    /// Keeps the sessions up for as long as the peer runs.
    pub async fn run(self) {
        let Self {
            identity,
            cluster,
            observed,
            inspected,
            announce,
            scheduler,
            discovered,
            is_awaited,
            is_gossip,
            ask_manager,
            orders,
        } = self;
        let roster = Roster::default();
        let context =
            Context { identity, cluster, observed, inspected, announce, ask_manager, orders, roster };
        let (list, listed) = watch::channel(SchedulerList::default());
        tokio::join!(
            Router::new(&context, is_awaited, (!is_gossip).then_some(LOOKUP_TIMEOUT))
                .run(context.roster.links.subscribe()),
            addresses::follow(&scheduler, discovered, &context.roster.lost, &list),
            keep_links(&context, listed, if is_gossip { Duration::ZERO } else { UNLISTED_GRACE }),
            send_reports(&context),
        );
    }
}

/// Runs one link for each listed address.
async fn keep_links(context: &Context, mut list: watch::Receiver<SchedulerList>, grace: Duration) {
    let mut links: HashMap<String, Running> = HashMap::new();
    let mut running = FuturesUnordered::new();
    let (mut cluster, mut next_number) = (String::new(), 0);
    loop {
        tokio::select! {
            Some(_) = running.next() => continue,
            Ok(()) = list.changed() => {}
            else => return,
        }
        let listed = list.borrow_and_update().clone();
        // The manager has sent this peer to another cluster.
        if !cluster.is_empty() && listed.cluster != cluster {
            links.clear();
        }
        cluster = listed.cluster;
        let is_up =
            |link: u64| context.roster.any(|number, state| number == link && state.candidate().is_some());
        let has_listed =
            listed.addresses.keys().any(|address| links.get(address).is_some_and(|it| is_up(it.number)));
        links.retain(|address, link| {
            if listed.addresses.contains_key(address) {
                link.listed_at = Instant::now();
                return true;
            }
            is_up(link.number) && (!has_listed || link.listed_at.elapsed() < grace)
        });
        for (address, entry) in listed.addresses {
            if links.contains_key(&address) {
                continue;
            }
            next_number += 1;
            let (link, stop) =
                (SchedulerLink::new(context, next_number, address.clone(), entry), CancellationToken::new());
            running.push(stop.clone().run_until_cancelled_owned(link.run()));
            links.insert(
                address,
                Running { number: next_number, listed_at: Instant::now(), _stop: stop.drop_guard() },
            );
        }
    }
}

/// Answers the schedulers that have asked for this peer's report.
async fn send_reports(context: &Context) {
    loop {
        context.inspected.notified().await;
        let inspectors = std::mem::take(&mut *context.roster.inspectors.lock());
        let report = context.observed.report().await.encode_to_vec();
        for send in inspectors.values().filter_map(mpsc::WeakSender::upgrade) {
            let message = PeerMessage { message: Some(peer_message::Message::Report(report.clone())) };
            // A stalled session must not keep the report from the others.
            let _ = send.send_timeout(message, REPORT_PAUSE).await;
        }
        tokio::time::sleep(REPORT_PAUSE).await;
    }
}
