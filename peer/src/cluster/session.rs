//! The sessions with all schedulers of the cluster, kept up by one task (`docs/adr/0045-several-schedulers.md`).
//!
//! `addresses` lists the schedulers, a `SchedulerLink` runs the session with each one, and the `Router` divides the tasks among the links that
//! are up. After every reconnect the peer announces its share again, because a scheduler remembers nothing over a restart.

use std::collections::HashMap;
use std::time::Duration;

use d7y_manager_client::Discovered;
use d7y_proto::scheduler::{PeerMessage, peer_message};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use prost::Message;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::addresses::{self, SchedulerList};
use super::context::Context;
use super::link::SchedulerLink;
use super::report::report;
use super::router::Router;

/// The shortest interval between reports, however many users look at this peer.
const REPORT_PAUSE: Duration = Duration::from_millis(500);
/// How long a working session outlives its place in the list. A manager that has just restarted lists only some schedulers, and peers
/// that dropped the others would form a second swarm until their next refresh. Gossip's list applies at once, because
/// peers that start later never dial a replaced scheduler.
const UNLISTED_GRACE: Duration = Duration::from_secs(90);

/// A running link. Dropping it ends the link.
struct Running {
    number: u64,
    listed_at: Instant,
    _stop: DropGuard,
}

/// Keeps the sessions up for as long as the peer runs. The `configured` schedulers come before those of the manager or of gossip.
pub(super) async fn run(context: &Context, discovered: watch::Receiver<Discovered>, is_awaited: bool) {
    let (list, listed) = watch::channel(SchedulerList::default());
    let config = &context.services.config;
    let (configured, is_gossip) = (&config.scheduler, config.gossip.is_enabled());
    tokio::join!(
        Router::new(context, is_awaited).run(context.roster.links.subscribe()),
        addresses::follow(configured, discovered, &context.roster.lost, &list),
        keep_links(context, listed, if is_gossip { Duration::ZERO } else { UNLISTED_GRACE }),
        send_reports(context),
    );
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
        let report = report(&context.services).await.encode_to_vec();
        for send in inspectors.values().filter_map(mpsc::WeakSender::upgrade) {
            let message = PeerMessage { message: Some(peer_message::Message::Report(report.clone())) };
            // A stalled session must not keep the report from the others.
            let _ = send.send_timeout(message, REPORT_PAUSE).await;
        }
        tokio::time::sleep(REPORT_PAUSE).await;
    }
}
