//! An asker's place in the line of peers that relay a task while it is being read from its origin.

use std::sync::Arc;

use d7y_image::LARGE_CHUNK_BYTES;
use d7y_peer_core::Newcomer;
use d7y_transfer::{Feeder, Open, Opening};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::clock;
use crate::fetch::Fetcher;
use crate::progress::{Progress, Taken, WORKING_EVERY};

/// An asker's place in the line.
pub enum LinePlace {
    /// It is to open the file at this peer.
    Elsewhere(Arc<str>),
    /// It gets a layer's pieces from this peer, or from here if there is none. The zones' order does not wait for the first piece.
    Behind(Option<Arc<str>>),
    /// It stays here. For a layer it gets a place when the first piece comes.
    Open,
}

impl LinePlace {
    /// For a layer: the right to be served here, which one asker has at a time, and the peer before this asker in the line.
    /// `relay` is the address at which the asker passes pieces on.
    pub(super) fn at_first_piece(
        &self,
        relay: Option<&str>,
        layer_bytes: u64,
        now: &Progress,
    ) -> (Option<Taken>, Option<Arc<str>>) {
        match (self, relay) {
            (Self::Behind(Some(before)), _) => (None, Some(before.clone())),
            (Self::Behind(None), _) => (now.head.take(), None),
            // A relay has a second follower where the line branches.
            (_, None) => (now.ahead.take().or_else(|| (!now.reads_origin()).then(|| now.head.take())?), None),
            (_, Some(address)) => {
                // Locked first, so that the first of the line is the one that is served here.
                let mut line = now.relay.lock();
                (now.head.take(), line.of_layer(address, layer_bytes, LARGE_CHUNK_BYTES))
            }
        }
    }
}

/// Lines the asker up for a file, and for a layer if it has a zone.
pub(super) async fn join(
    fetcher: &Fetcher,
    open: &Open,
    progress: &watch::Receiver<Progress>,
    send: &Feeder,
) -> LinePlace {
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
    let (Some(address), mut relay) = (&open.relay, relay.lock()) else { return LinePlace::Open };
    if open.content.is_verbatim() {
        let before = relay.of_file(Newcomer { address, has: open.from }, open.content.bytes());
        return before.map_or(LinePlace::Open, LinePlace::Elsewhere);
    }
    relay.count_layer_follower();
    let bytes = open.content.bytes().unwrap_or_default();
    match relay.has_zone(address) {
        true => LinePlace::Behind(relay.of_layer(address, bytes, LARGE_CHUNK_BYTES)),
        false => LinePlace::Open,
    }
}
