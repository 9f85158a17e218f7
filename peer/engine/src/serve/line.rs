//! An asker's place in the line of peers that relay a file while it is being read from its origin.

use std::sync::Arc;

use d7y_peer_core::Newcomer;
use d7y_transfer::{Feeder, Open, Opening};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::clock;
use crate::fetch::Fetcher;
use crate::progress::{Progress, WORKING_EVERY};

/// Returns the peer at which the asker is to open a file. `None` if it is served here, as it is for any layer.
pub(super) async fn join(
    fetcher: &Fetcher,
    open: &Open,
    progress: &watch::Receiver<Progress>,
    send: &Feeder,
) -> Option<Arc<str>> {
    if !open.content.is_verbatim() {
        return None;
    }
    let relay = progress.borrow().relay.clone();
    if let Some(zone) = &open.zone {
        let mut progress = progress.clone();
        // This request may have begun the opening. Until it has a source, this peer knows neither its zone nor whether it reads the origin.
        let has_source = |now: &Progress| now.staging.is_some() || now.outcome.is_some();
        let _ = timeout(WORKING_EVERY, progress.wait_for(has_source)).await.map(drop);
        if fetcher.zone(open.content.task()).await.is_some_and(|own| *own != **zone) {
            // An asker that has gone is noticed when the first piece is sent.
            let _ = send.send(Opening::OtherZone).await;
        }
        if let Some(address) = &open.relay {
            loop {
                let wait = relay.lock().join(address, zone, open.content.bytes(), clock::now());
                if wait.is_zero()
                    || timeout(wait, progress.wait_for(|now| now.outcome.is_some())).await.is_ok()
                {
                    break;
                }
            }
        }
    }
    let newcomer = Newcomer { address: open.relay.as_ref()?, has: open.from };
    relay.lock().of_file(newcomer, open.content.bytes())
}
