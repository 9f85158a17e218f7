//! The manager's calls to schedulers for a job, and the placements that their reports change.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use d7y_identity::Identity;
use d7y_manager_db::entity::job;
use d7y_manager_db::{Placement, PlacementState, Timestamp};
use d7y_proto::local::{File, Layer};
use d7y_proto::scheduler as wire;
use d7y_proto::scheduler::answer::Delivery;
use d7y_proto::scheduler::placement_client::PlacementClient;
use d7y_types::Content;
use tonic::Code;
use tonic::transport::Channel;

use super::placed::Placed;
use crate::channels::{Channels, MAX_ANSWER_BYTES, said};

pub(super) const NO_ANSWER: &str = "it does not answer; run d7y doctor on its host";
const MAX_ERROR_CHARS: usize = 1024;

/// One variant of a job, for some peers of one scheduler.
pub(super) struct Order {
    pub cluster: i64,
    /// The number of the variant's first task in the job.
    pub first_task: usize,
    /// Its `peers` are sorted.
    pub request: wire::PreheatRequest,
}

/// A scheduler's last report on an order. Only what has changed since then is requested.
#[derive(Debug, Clone, Default)]
pub(super) struct Seen {
    incarnation: String,
    version: u64,
    /// A hash of the peers that it was asked about. Changes of other peers were skipped, so another set needs a full report.
    peers: u64,
}

pub(super) struct Report {
    pub is_settling: bool,
    /// The rows that differ from the known ones.
    pub changed: Vec<Placement>,
    pub seen: Seen,
}

pub(super) enum Unplaced {
    /// The order is too large, or the scheduler has too many.
    Refused(String),
    Silent(String),
}

/// Connections to schedulers, by address.
#[derive(Debug)]
pub(super) struct Schedulers(Channels);

impl Schedulers {
    pub fn new(identity: Identity) -> Self {
        Self(Channels::new(identity))
    }

    /// Starts or continues the order, and returns its progress.
    pub async fn place(
        &self,
        scheduler: &str,
        order: Order,
        placed: &Placed,
        seen: Seen,
    ) -> Result<Report, Unplaced> {
        let asked = BuildHasherDefault::<DefaultHasher>::new().hash_one(&order.request.peers);
        let Seen { incarnation, version, .. } = if seen.peers == asked { seen } else { Seen::default() };
        let request = wire::PreheatRequest { incarnation, version, ..order.request.clone() };
        let report = self.client(scheduler).map_err(Unplaced::Silent)?.preheat(request).await;
        let unplaced = |status: tonic::Status| match status.code() {
            Code::InvalidArgument | Code::ResourceExhausted => Unplaced::Refused(said(&status)),
            _ => Unplaced::Silent(said(&status)),
        };
        let report = report.map_err(unplaced)?.into_inner();
        let seen = Seen { incarnation: report.incarnation, version: report.version, peers: asked };
        Ok(Report { is_settling: report.settling, changed: order.changed(placed, report.changed), seen })
    }

    /// Returns an answer for each peer, also if the scheduler fails.
    pub async fn query(
        &self,
        scheduler: &str,
        peers: Vec<String>,
        kind: wire::query::Kind,
    ) -> Vec<wire::Answer> {
        let request =
            wire::QueryRequest { peers: peers.clone(), query: Some(wire::Query { id: 0, kind: Some(kind) }) };
        if let Ok(mut client) = self.client(scheduler)
            && let Ok(report) = client.query_peers(request).await
        {
            return report.into_inner().answers;
        }
        let silent = |peer| wire::Answer { peer, delivery: Delivery::TimedOut.into(), ..Default::default() };
        peers.into_iter().map(silent).collect()
    }

    /// A scheduler that does not get this forgets the job after a minute.
    pub async fn end(&self, scheduler: &str, end: wire::EndPreheatRequest) {
        let Ok(mut client) = self.client(scheduler) else { return };
        let _ = client.end_preheat(end).await;
    }

    fn client(&self, scheduler: &str) -> Result<PlacementClient<Channel>, String> {
        Ok(PlacementClient::new(self.0.to(scheduler)?).max_decoding_message_size(MAX_ANSWER_BYTES))
    }
}

impl Order {
    fn changed(&self, placed: &Placed, reported: Vec<wire::LayerProgress>) -> Vec<Placement> {
        let (request, now) = (&self.request, Timestamp::now().0);
        let changed = |progress: wire::LayerProgress| {
            // A scheduler's word on a peer that has gone to another one is outdated.
            request.peers.binary_search(&progress.peer).ok()?;
            let task = Some(progress.layer as usize)
                .filter(|task| *task < request.layers.len() + request.files.len())?;
            let before = placed.get(&(self.cluster, progress.peer.clone()), self.first_task + task)?;
            let row = Placement {
                state: state(progress.state()),
                bytes_done: bytes(progress.bytes_done),
                bytes_total: bytes(progress.bytes_total),
                error: clipped(&progress.error),
                ..before.clone()
            };
            (row != *before).then_some(Placement { updated_at: now, ..row })
        };
        reported.into_iter().filter_map(changed).collect()
    }
}

/// The name of a job's variant at schedulers and peers. It has the time, because a manager that lost its database begins again at 1.
pub(super) fn order_name(job: &job::Model, variant: usize) -> String {
    match variant {
        0 => format!("{}.{}", job.id, job.created_at),
        _ => format!("{}.{}.{variant}", job.id, job.created_at),
    }
}

pub(super) fn to_wire(tasks: &[Content]) -> (Vec<Layer>, Vec<File>) {
    let (mut layers, mut files) = (Vec::new(), Vec::new());
    for task in tasks {
        match task {
            Content::Layer(layer) => layers.push(d7y_proto::layer_to_wire(layer)),
            Content::File(file) => files.push(d7y_proto::file_to_wire(file)),
        }
    }
    (layers, files)
}

/// A peer's sentence, fit for the database and a terminal.
pub(super) fn clipped(text: &str) -> String {
    text.chars().filter(|letter| !letter.is_control()).take(MAX_ERROR_CHARS).collect()
}

pub(super) fn bytes(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

fn state(state: wire::PreheatState) -> PlacementState {
    match state {
        wire::PreheatState::Unspecified | wire::PreheatState::Waiting => PlacementState::Waiting,
        wire::PreheatState::Fetching => PlacementState::Fetching,
        wire::PreheatState::Done => PlacementState::Done,
        wire::PreheatState::Failed => PlacementState::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_follow_the_report_on_their_own_peer_and_variant() {
        use wire::PreheatState::{Done, Waiting};
        let waiting = |(peer, layer): (&str, i32)| Placement {
            job_id: 1,
            cluster_id: 3,
            peer: peer.into(),
            layer,
            state: PlacementState::Waiting,
            bytes_done: 0,
            bytes_total: 0,
            error: String::new(),
            updated_at: 0,
        };
        let mut placed = Placed::default();
        placed.note([("a", 0), ("a", 1), ("a", 2), ("b", 1)].map(waiting).into());
        let changed = |(peer, layer, state): (&str, u32, wire::PreheatState)| {
            let (peers, layers) = (vec!["a".into()], vec![Layer::default()]);
            let request = wire::PreheatRequest { peers, layers, ..Default::default() };
            let said =
                wire::LayerProgress { peer: peer.into(), layer, state: state.into(), ..Default::default() };
            let row = Order { cluster: 3, first_task: 1, request }.changed(&placed, vec![said]).pop();
            row.map(|row| (row.layer, row.error))
        };
        assert_eq!(changed(("a", 0, Done)), Some((1, String::new())));
        assert_eq!(changed(("a", 0, Waiting)), None, "an unchanged row is not written again");
        assert_eq!(changed(("a", 1, Done)), None, "the task is of another variant");
        assert_eq!(changed(("b", 0, Done)), None, "the peer is ordered through another scheduler");
    }
}
