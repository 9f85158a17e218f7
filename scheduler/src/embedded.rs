//! A scheduler inside a peer's process, for clusters that find each other by gossip.
//!
//! It serves only sessions. Such a cluster has no manager, so nothing places preheats or asks for views.

use std::sync::Arc;

use d7y_chassis::tasks::{self, Starting};
use d7y_chassis::{OnEnd, Shutdown, Tasks};
use d7y_identity::Identity;
use d7y_proto::allowance::{Allowance, Long};
use d7y_proto::scheduler::scheduler_server::SchedulerServer;
use futures_util::future::BoxFuture;
use tokio::net::TcpListener;

use crate::config::Config;
use crate::hub::Hub;
use crate::metrics::Metrics;
use crate::session::Sessions;
use crate::{MAX_MESSAGE_BYTES, server_builder, tick};

/// Serves sessions on `listener` until `until` completes, then ends them and frees all state. `identity` must name a scheduler.
///
/// The future must be polled to its end, because it awaits the tasks that it has spawned.
pub fn run_embedded<'a>(
    config: &'a Config,
    listener: TcpListener,
    identity: Identity,
    until: BoxFuture<'a, ()>,
) -> Starting<'a, ()> {
    Box::pin(async move {
        let tasks = Tasks::new(Shutdown::new(config.shutdown.clone()));
        let closing = tasks.shutdown().closing();
        let hub = Arc::new(Hub::new(config.settle.get(), Metrics::default()));
        hub.set_embedded();
        let sessions = Sessions::new(hub.clone(), tasks.clone(), config);
        let service = SchedulerServer::new(sessions).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let incoming = d7y_identity::incoming(listener, identity);
        let serving = server_builder(config)
            .add_service(Allowance::default().count(service, Long::Sessions))
            .serve_with_incoming_shutdown(incoming, closing.clone().cancelled_owned());
        tasks.spawn("session acceptor", OnEnd::Fatal, tasks.shutdown().under_way(serving));
        tasks.run("ticker", OnEnd::Fatal, tasks::until(closing.clone(), tick(hub)));
        closing.run_until_cancelled(until).await;
        tasks.shutdown().begin("the embedded scheduler is no longer needed");
        Ok(tasks.finish().await?)
    })
}
