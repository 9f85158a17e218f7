//! An asker's place in the line of peers that relay a task while it is being read from its origin.

use std::sync::Arc;

use d7y_peer_core::Newcomer;
use d7y_peer_engine::clock;
use d7y_peer_engine::openings::{Progress, WORKING_EVERY};
use d7y_transfer::{Feeder, Open, Opening};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::services::Services;

/// Lines the asker up by its zone, if it has one. Returns the peer from which it is to get a file.
pub(super) async fn join(
    services: &Services,
    open: &Open,
    progress: &watch::Receiver<Progress>,
    send: &Feeder,
) -> Option<Arc<str>> {
    let relay = progress.borrow().relay.clone();
    if let Some(zone) = &open.zone {
        let mut progress = progress.clone();
        // This request may have begun the opening. Until it has a source, this peer knows neither its zone nor whether it reads the origin.
        let has_source = |now: &Progress| now.staging.is_some() || now.outcome.is_some();
        let _ = timeout(WORKING_EVERY, progress.wait_for(has_source)).await.map(drop);
        if services.engine.zone(open.content.task()).await.is_some_and(|own| *own != **zone) {
            // An asker that has gone is noticed when the first piece is sent.
            let _ = send.send(Opening::OtherZone).await;
        }
        if let Some(address) = &open.relay {
            let wait = relay.lock().join(address, zone, open.content.bytes(), clock::now());
            let _ = timeout(wait, progress.wait_for(|now| now.outcome.is_some())).await.map(drop);
        }
    }
    let address = open.relay.as_ref().filter(|_| open.content.is_verbatim())?;
    relay.lock().of_file(Newcomer { address, has: open.from }, open.content.bytes())
}
