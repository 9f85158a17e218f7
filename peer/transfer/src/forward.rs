//! The way of an opening from its provider to the lanes. Pieces and seals have a queue of their own: all else passes them.

use std::time::Duration;

use bytes::Bytes;
use d7y_types::{FailureCode, Lane};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::codec::{
    DOWNLOADED, Header, Kind, MAX_MESSAGE_BYTES, ONE_CONNECTION, OTHER_ZONE, PART_BYTES, QUEUED, SUPPLIED,
    TICKETS, WIDTH, WireError,
};
use crate::credit::cost;
use crate::lanes::{Lanes, Stored};
use crate::provider::{Feed, Opening};
use crate::throttle::Throttles;

/// The stream of a connection that opens a task.
const OPENED: u32 = 0;
/// A connection has fallen behind when this many bytes wait for it, or when its backlog has grown by the second amount.
const BEHIND_BYTES: (usize, usize) = (16 << 20, 3 << 20);
/// Growth in this first time does not count. A follower begins with the pieces that it has missed, and with TCP's slow start.
const START_TIME: Duration = Duration::from_millis(500);
/// For the logs of peers that know no tickets.
const NO_TICKET: &str =
    "the layer or file is private, and needs proof of access to its origin (access.privateContent)";

/// Passes everything on until the outcome. Pieces that have not been given credit by then are not sent.
pub(crate) async fn forward(mut feed: Feed, lanes: &Lanes, stall: Duration) -> Result<(), WireError> {
    lanes.set_keeps_up(true);
    let stopping =
        || Opening::Failed { code: FailureCode::Unavailable, message: "the peer is stopping".into() };
    let status = async {
        while send(feed.status.recv().await.unwrap_or_else(stopping), lanes, stall).await? {}
        Ok(())
    };
    tokio::select! {
        ended = status => ended,
        stalled = forward_pieces(&mut feed.pieces, &feed.rates, lanes, stall) => stalled,
    }
}

/// Ends only when the client stalls.
async fn forward_pieces(
    pieces: &mut mpsc::Receiver<Opening>,
    rates: &Throttles,
    lanes: &Lanes,
    stall: Duration,
) -> Result<(), WireError> {
    let (mut first_piece, mut least_backlog) = (None, usize::MAX);
    while let Some(piece) = pieces.recv().await {
        if let Opening::Staged { frame, .. } = &piece {
            let backlog = (pieces.len() + lanes.queued(Lane::Background)) * frame.length as usize;
            let has_started = first_piece.get_or_insert_with(Instant::now).elapsed() >= START_TIME;
            least_backlog = if has_started { least_backlog.min(backlog) } else { backlog };
            // Without credit, the backlog stays with the provider and shows only as a full feed.
            let lacks_credit = has_started && pieces.len() >= pieces.capacity();
            if lacks_credit || backlog >= BEHIND_BYTES.0.min(least_backlog + BEHIND_BYTES.1) {
                lanes.set_keeps_up(false);
            }
            rates.pay(frame.length as usize).await;
        }
        send(piece, lanes, stall).await?;
    }
    std::future::pending().await
}

/// False after the outcome.
async fn send(opening: Opening, lanes: &Lanes, stall: Duration) -> Result<bool, WireError> {
    let say = async |kind, stream, number, payload: &[u8]| {
        lanes.send(Lane::Demand, Header::new(kind, stream, number, payload.len()), payload).await
    };
    let is_outcome = matches!(
        opening,
        Opening::Index(_) | Opening::Elsewhere(_) | Opening::TicketWanted | Opening::Failed { .. }
    );
    match opening {
        Opening::Staged { number, record, frame: region } => {
            let header = Header::new(Kind::Staged, OPENED, number, record.len() + region.length as usize);
            lanes.credit.spend(cost(&header), stall).await?;
            let prefix = Bytes::copy_from_slice(&record);
            let stored = Stored { header, prefix, region, request: 1, serving: None };
            lanes.send_stored(Lane::Background, stored).await
        }
        // Behind the pieces that it is of.
        Opening::Signature { pieces, signature } => {
            lanes
                .send(
                    Lane::Background,
                    Header::new(Kind::Signature, OPENED, pieces, signature.len()),
                    &signature,
                )
                .await
        }
        Opening::Working => say(Kind::Working, OPENED, 0, &[]).await,
        Opening::Supplied => say(Kind::Working, OPENED, SUPPLIED, &[]).await,
        Opening::Queued => say(Kind::Working, OPENED, QUEUED, &[]).await,
        Opening::Downloaded { kib } => say(Kind::Working, kib, DOWNLOADED, &[]).await,
        Opening::OtherZone => say(Kind::Working, OPENED, OTHER_ZONE, &[]).await,
        Opening::OneConnection => say(Kind::Working, OPENED, ONE_CONNECTION, &[]).await,
        Opening::Width(connections) => {
            // Each relay that waited for a backlog of its own would add it to the delay of the line.
            if connections > 0 {
                lanes.set_keeps_up(false);
            }
            say(Kind::Working, connections, WIDTH, &[]).await
        }
        Opening::Following(peers) => {
            let peers = serde_json::to_vec(&peers).expect("a list of names is plain data");
            say(Kind::Following, OPENED, 0, &peers).await
        }
        Opening::Index(signed) => {
            for part in signed.chunks(PART_BYTES) {
                say(Kind::Index, OPENED, 0, part).await;
            }
            say(Kind::IndexEnd, OPENED, 0, &[]).await
        }
        Opening::Elsewhere(address) => say(Kind::Elsewhere, OPENED, 0, address.as_bytes()).await,
        Opening::TicketWanted => {
            say(Kind::Failed, TICKETS, FailureCode::Unauthorized as u32, NO_TICKET.as_bytes()).await
        }
        Opening::Failed { code, message } => {
            let message = &message.as_bytes()[..message.len().min(MAX_MESSAGE_BYTES)];
            say(Kind::Failed, OPENED, code as u32, message).await
        }
    }
    Ok(!is_outcome)
}
