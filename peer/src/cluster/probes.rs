//! Measures the round-trip times by which a scheduler places a peer that has no zone.

use std::time::Duration;

use d7y_proto::scheduler::{Measure, PeerMessage, RoundTrip, RoundTrips, Target, peer_message};
use futures_util::future::join_all;
use tokio::sync::{mpsc, watch};

/// As many as a scheduler names.
const MAX_TARGETS: usize = 8;
/// Bounds the connections that a faulty scheduler can cause.
const PAUSE: Duration = Duration::from_millis(100);

/// Answers the latest request of one session, until that session ends.
pub(super) async fn answer(mut requests: watch::Receiver<Measure>, send: &mpsc::Sender<PeerMessage>) {
    while requests.changed().await.is_ok() {
        let targets = requests.borrow_and_update().targets.clone();
        let measured = join_all(targets.into_iter().take(MAX_TARGETS).map(measure)).await;
        let answer = RoundTrips { round_trips: measured.into_iter().flatten().collect() };
        if send.send(PeerMessage { message: Some(peer_message::Message::RoundTrips(answer)) }).await.is_err()
        {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn measure(target: Target) -> Option<RoundTrip> {
    let micros = d7y_transfer::round_trip(&target.address).await?.as_micros().try_into().ok()?;
    Some(RoundTrip { peer_id: target.peer_id, micros })
}
