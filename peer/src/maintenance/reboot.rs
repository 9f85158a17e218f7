//! Verifies the data that this node's images had before the last reboot, also if no container uses them.
//!
//! A power cut can lose data of a complete layer. Such a layer is incomplete once it is verified, so the engine downloads it again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use d7y_peer_core::policy::{COMPLETION_EVERY, VERIFY_RESTS_TIMES, YIELDS_TIMES};
use d7y_store::Store;
use tokio::time::sleep;

use crate::services::Services;

/// Runs for as long as the peer does, because a cached layer can become part of an image at any time.
pub async fn verify_images(services: Arc<Services>, store: Arc<Store>) {
    let (completer, downloader) = (&services.engine.completer, &services.engine.downloader);
    let unverified = |task| store.peek(task).filter(|layer| layer.recheck().is_due());
    let with_time =
        |task| Some((unverified(task)?.device_file().metadata().and_then(|it| it.modified()).ok(), task));
    let rest = |worked: Duration| sleep((worked * VERIFY_RESTS_TIMES).max(downloader.starts_last()));
    loop {
        sleep(COMPLETION_EVERY.max(services.origin_fallback_after * YIELDS_TIMES)).await;
        let mut due: BTreeSet<_> = completer.layers().into_iter().filter_map(with_time).collect();
        // The layers that were written last come first, because a power cut loses those.
        while let Some((_, task)) = due.pop_last() {
            if let Some(layer) = unverified(task) {
                downloader.recheck_in_turns(&layer, rest).await;
            }
        }
    }
}
