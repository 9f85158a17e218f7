//! Runs a scheduler in this process while gossip has chosen this peer.
//!
//! The listener stays open between terms. A peer that hears of the choice before this one waits in its backlog.

use std::net::SocketAddr;
use std::time::Duration;

use d7y_gossip::SCHEDULER_SETTLE;
use d7y_identity::Identity;
use d7y_manager_client::Discovered;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// The time in which all members hear of a new choice and connect. A new scheduler takes over tasks only after it, and a replaced one
/// keeps serving for as long.
const HANDOVER: Duration = Duration::from_secs(5);

pub async fn run(
    listener: TcpListener,
    address: SocketAddr,
    identity: Identity,
    mut known: watch::Receiver<Discovered>,
    closing: CancellationToken,
) -> anyhow::Result<()> {
    let (listener, address) = (listener.into_std()?, address.to_string());
    let is_chosen = |known: &Discovered| known.schedulers.contains(&address);
    loop {
        let chosen = async { known.wait_for(is_chosen).await.map(|known| known.schedulers.len() == 1) };
        let Some(Ok(is_alone)) = closing.run_until_cancelled(chosen).await else { return Ok(()) };
        let config = d7y_scheduler::Config {
            name: identity.name().to_string(),
            // A lone peer has no other peer to wait for.
            settle: if is_alone { Duration::ZERO } else { SCHEDULER_SETTLE }.into(),
            join_delay: HANDOVER.into(),
            ..d7y_scheduler::Config::default()
        };
        let replaced = async {
            while known.wait_for(|known| !is_chosen(known)).await.is_ok()
                && timeout(HANDOVER, known.wait_for(is_chosen)).await.is_ok_and(|found| found.is_ok())
            {
            }
        };
        let term_ends = async { closing.run_until_cancelled(replaced).await.unwrap_or_default() };
        tracing::info!(address, "gossip has chosen this peer to act as a scheduler");
        let sessions = TcpListener::from_std(listener.try_clone()?)?;
        d7y_scheduler::run_embedded(&config, sessions, identity.clone(), Box::pin(term_ends)).await?;
        tracing::info!("this peer has stopped its scheduler");
    }
}
