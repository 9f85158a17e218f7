//! Pieces of tasks with an upload rate of their own. They wait here, each task in lines of its own, and not in the lanes: there they would hold up
//! all else on their connection.

use std::collections::HashMap;

use d7y_identity::Quota;
use d7y_types::{Lane, PackId};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::lanes::{Lanes, Stored};
use crate::throttle::Throttles;

/// The lines of one connection, by pack and lane: a demand does not wait behind the background of its layer. A line costs
/// a task, and a client may bind one pack to thousands of streams, so those share a line.
/// Only the first piece of each is paid for, so a client that leaves has used up little of a rate.
#[derive(Default)]
pub(crate) struct Paced {
    /// Bounded by the quota that each piece holds.
    lines: HashMap<(PackId, Lane), mpsc::UnboundedSender<Waiting>>,
    senders: JoinSet<()>,
}

struct Waiting {
    stored: Stored,
    rates: Throttles,
    _quota: Quota,
}

impl Paced {
    /// As [`Lanes::send_stored`], once the piece is within these rates.
    pub async fn send(
        &mut self,
        lanes: &Lanes,
        key: (PackId, Lane),
        stored: Stored,
        rates: &Throttles,
    ) -> bool {
        let (_, lane) = key;
        if rates.is_empty() && !self.lines.contains_key(&key) {
            return lanes.send_stored(lane, stored).await;
        }
        let _quota = lanes.paced.wait_for(size_of::<Waiting>()).await;
        let line = self.lines.entry(key).or_insert_with(|| {
            let (line, waiting) = mpsc::unbounded_channel();
            self.senders.spawn(send_in_turn(waiting, lanes.clone(), lane));
            line
        });
        line.send(Waiting { stored, rates: rates.clone(), _quota }).is_ok()
    }
}

async fn send_in_turn(mut line: mpsc::UnboundedReceiver<Waiting>, lanes: Lanes, lane: Lane) {
    while let Some(Waiting { stored, rates, .. }) = line.recv().await {
        if !lanes.cancelled.has(&stored.header, stored.request) {
            rates.pay(stored.region.length as usize).await;
        }
        if !lanes.send_stored(lane, stored).await {
            return;
        }
    }
}
