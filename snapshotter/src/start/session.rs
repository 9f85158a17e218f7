//! Keeps the FUSE connection alive across restarts of the snapshotter and the peer.

use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use d7y_chassis::{Notifier, OnEnd, Tasks};
use d7y_fuse::Session;
use d7y_peer_client::{LinkState, LocalClient};

use crate::layers::{FUSE_DESCRIPTOR, Layers};

/// How long handing a descriptor to the peer may take before it is tried again.
const PARK_DEADLINE: Duration = Duration::from_secs(5);
const PARK_PAUSE: Duration = Duration::from_millis(200);
/// A peer that restarts is away for less, and nobody needs to look.
const PEER_RESTART: Duration = Duration::from_secs(3);
/// How long reads in flight may take at the stop; the others are left to the next snapshotter.
const SESSION_STOP: Duration = Duration::from_secs(2);

/// The peer holds the descriptor too, but may die together with the snapshotter.
pub fn keep_at_service_manager(session: &Session, is_new: bool) {
    let manager = Notifier::from_environment();
    if is_new {
        manager.remove_descriptor(FUSE_DESCRIPTOR);
    }
    match session.duplicate() {
        // Of one that it keeps already the manager takes no second.
        Ok(descriptor) => manager.store_descriptor(FUSE_DESCRIPTOR, descriptor.as_fd()),
        Err(error) => {
            tracing::warn!(%error, "failed to pass the FUSE descriptor to systemd; mounts may not survive a restart")
        }
    }
}

/// Says once when nobody answers on the peer's socket, and when somebody does again.
pub async fn watch_peer(peer: LocalClient, socket: PathBuf) {
    let mut link = peer.link();
    let is_up = |link: &LinkState| *link != LinkState::Down;
    loop {
        if tokio::time::timeout(PEER_RESTART, link.wait_for(is_up)).await.is_err() {
            tracing::warn!(
                socket = %socket.display(),
                "the peer does not answer, so reads of uncached data wait; start d7y-peer or correct peer.socket"
            );
            let _ = link.wait_for(is_up).await;
            tracing::info!("connected to d7y-peer");
        }
        if link.wait_for(|link| *link == LinkState::Down).await.is_err() {
            return;
        }
    }
}

/// Parks the FUSE descriptor with each new peer, and opens the layers anew there.
pub async fn follow_peer(peer: LocalClient, session: Arc<Session>, layers: Arc<Layers>) {
    let (mut link, mut parked_with) = (peer.link(), 0);
    loop {
        let now = *link.borrow_and_update();
        if let LinkState::Up(generation) = now
            && generation != parked_with
        {
            if let Err(error) = park(&peer, &session).await {
                tracing::warn!(
                    "failed to store the FUSE descriptor with the peer; mounts may not survive a restart: {error:#}"
                );
                tokio::time::sleep(PARK_PAUSE).await;
                continue;
            }
            if std::mem::replace(&mut parked_with, generation) != 0 {
                layers.refresh().await;
            }
        }
        if link.changed().await.is_err() {
            return;
        }
    }
}

async fn park(peer: &LocalClient, session: &Session) -> anyhow::Result<()> {
    let descriptor = session.duplicate().context("cannot duplicate the FUSE file descriptor")?;
    Ok(peer.put_descriptor(FUSE_DESCRIPTOR, descriptor.as_fd(), PARK_DEADLINE).await?)
}

/// A FUSE connection that ends by itself ends the snapshotter: the next one mounts anew.
pub fn watch_session(tasks: &Tasks, session: Arc<Session>) {
    let stopping = tasks.shutdown().stopping();
    tasks.spawn("fuse session", OnEnd::Fatal, async move {
        let waiting = Arc::clone(&session);
        let ended = tokio::task::spawn_blocking(move || waiting.wait());
        match stopping.run_until_cancelled(ended).await {
            Some(end) => bail!("the FUSE connection has ended: {:?}; restart the containers", end?),
            None => {
                let stopped = tokio::task::spawn_blocking(move || session.stop(SESSION_STOP)).await?;
                tracing::info!(?stopped, "leaving the FUSE mount in place for the next snapshotter");
                Ok(())
            }
        }
    });
}
