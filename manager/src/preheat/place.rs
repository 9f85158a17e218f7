//! The schedulers' side of a job: what is asked of them, and what they answer.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use d7y_identity::Identity;
use d7y_manager_db::{Placement, PlacementState, Timestamp};
use d7y_proto::scheduler as wire;
use d7y_proto::scheduler::placement_client::PlacementClient;
use d7y_types::{Content, Sha256Digest};
use tonic::transport::Channel;

use super::placed::Placed;
use super::request::Scope;
use crate::channels::{Channels, MAX_ANSWER_BYTES, said};

/// Such a peer or scheduler does not know the field of the pin, and skips it.
const PIN_IGNORED: &str = "this peer or its scheduler is too old for pins; upgrade it, and preheat again";

/// One job in one cluster.
pub(super) struct Wanted<'a> {
    pub job: i64,
    pub created_at: i64,
    pub cluster: i64,
    pub image: Sha256Digest,
    pub layers: &'a [Content],
    pub scope: Scope,
    /// Opens the layers.
    pub grant: Option<wire::PullGrant>,
    /// In seconds since 1970, or 0 for no pin.
    pub pin_until: u64,
}

/// What a scheduler said last about a job; only what changed since then is asked for.
#[derive(Debug, Clone, Default)]
pub(super) struct Seen {
    incarnation: String,
    version: u64,
    /// A hash of the peers that it was asked about. Changes of other peers were skipped, so another set needs a full report.
    peers: u64,
}

/// A job as far as one scheduler is concerned.
pub(super) struct SoFar<'a> {
    /// Sorted; without any the scheduler chooses.
    pub peers: &'a [String],
    pub placed: &'a Placed,
    pub seen: Seen,
}

/// What a scheduler answered.
pub(super) struct Answer {
    pub settling: bool,
    /// Nobody is in the scope.
    pub nobody: bool,
    /// Rows that are other than they were.
    pub changed: Vec<Placement>,
    pub seen: Seen,
}

/// Ways to schedulers, by address.
#[derive(Debug)]
pub(super) struct Schedulers(Channels);

impl Schedulers {
    pub fn new(identity: Identity) -> Self {
        Self(Channels::new(identity))
    }

    /// Says what is wanted, and hears how far it is.
    pub async fn place(
        &self,
        scheduler: &str,
        wanted: &Wanted<'_>,
        SoFar { peers, placed, seen }: SoFar<'_>,
    ) -> Result<Answer, String> {
        // A scope does not count where peers are named.
        let (scope, percent) = wanted.scope.to_wire().unwrap_or((wire::Scope::SingleSeed, 0));
        let (mut layers, mut files) = (Vec::new(), Vec::new());
        for task in wanted.layers {
            match task {
                Content::Layer(layer) => layers.push(d7y_proto::layer_to_wire(layer)),
                Content::File(file) => files.push(d7y_proto::file_to_wire(file)),
            }
        }
        let asked = BuildHasherDefault::<DefaultHasher>::new().hash_one(peers);
        let seen = if seen.peers == asked { seen } else { Seen::default() };
        let request = wire::PreheatRequest {
            job: wanted.key(),
            image: wanted.image.0.to_vec(),
            layers,
            files,
            scope: scope.into(),
            percent,
            peers: peers.to_vec(),
            incarnation: seen.incarnation,
            version: seen.version,
            grant: wanted.grant.clone(),
            pin_until: wanted.pin_until,
            ..wire::PreheatRequest::default()
        };
        let report = self.client(scheduler)?.preheat(request).await;
        let report = report.map_err(|status| said(&status))?.into_inner();
        let seen = Seen { incarnation: report.incarnation.clone(), version: report.version, peers: asked };
        let nobody = report.peers.is_empty();
        let settling = report.settling;
        Ok(Answer { settling, nobody, changed: wanted.changed(peers, placed, report), seen })
    }

    /// Tells a scheduler that a job has ended. It finds out by itself when this fails.
    pub async fn end(&self, scheduler: &str, wanted: &Wanted<'_>) {
        let Ok(mut client) = self.client(scheduler) else { return };
        let _ = client.end_preheat(wire::EndPreheatRequest { job: wanted.key(), ..Default::default() }).await;
    }

    fn client(&self, scheduler: &str) -> Result<PlacementClient<Channel>, String> {
        Ok(PlacementClient::new(self.0.to(scheduler)?).max_decoding_message_size(MAX_ANSWER_BYTES))
    }
}

impl Wanted<'_> {
    /// With the time: a manager that lost its database begins again at 1.
    fn key(&self) -> String {
        format!("{}.{}", self.job, self.created_at)
    }

    /// Rows for whom the scheduler chose, and how far it says they are.
    fn changed(&self, peers: &[String], placed: &Placed, report: wire::PreheatReport) -> Vec<Placement> {
        let now = Timestamp::now().0;
        let chosen = if peers.is_empty() { self.all_waiting(&report.peers, now) } else { Vec::new() };
        let mut changed: HashMap<_, _> =
            chosen.into_iter().map(|row| ((row.peer.clone(), row.layer), row)).collect();
        for progress in report.changed {
            let key = (progress.peer.clone(), i32::try_from(progress.layer).unwrap_or(i32::MAX));
            // A scheduler has no word on a peer that has gone to another one.
            let kept = peers.binary_search(&key.0).ok().and_then(|_| placed.get(self.cluster, &key.0, key.1));
            let Some(before) = changed.get(&key).or(kept) else { continue };
            let lacks_pin =
                self.pin_until > 0 && progress.state() == wire::PreheatState::Done && !progress.pinned;
            let error = if lacks_pin && progress.error.is_empty() { PIN_IGNORED } else { &progress.error };
            let row = Placement {
                state: state(progress.state()),
                bytes_done: bytes(progress.bytes_done),
                bytes_total: bytes(progress.bytes_total),
                error: error.chars().take(1024).collect(),
                updated_at: before.updated_at,
                ..before.clone()
            };
            if row != *before {
                changed.insert(key, Placement { updated_at: now, ..row });
            }
        }
        changed.into_values().collect()
    }

    /// The first rows of peers that are chosen.
    pub fn all_waiting<'a>(&self, peers: impl IntoIterator<Item = &'a String>, now: i64) -> Vec<Placement> {
        let of =
            |peer: &'a String| (0..).take(self.layers.len()).map(move |layer| self.waiting(peer, layer, now));
        peers.into_iter().flat_map(of).collect()
    }

    fn waiting(&self, peer: &str, layer: i32, now: i64) -> Placement {
        Placement {
            job_id: self.job,
            cluster_id: self.cluster,
            peer: peer.to_owned(),
            layer,
            state: PlacementState::Waiting,
            bytes_done: 0,
            bytes_total: 0,
            error: String::new(),
            updated_at: now,
        }
    }
}

fn state(state: wire::PreheatState) -> PlacementState {
    match state {
        wire::PreheatState::Unspecified | wire::PreheatState::Waiting => PlacementState::Waiting,
        wire::PreheatState::Fetching => PlacementState::Fetching,
        wire::PreheatState::Done => PlacementState::Done,
        wire::PreheatState::Failed => PlacementState::Failed,
    }
}

fn bytes(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(peers: &[&str], changed: &[(&str, u32, wire::PreheatState, u64)]) -> wire::PreheatReport {
        let progress = changed.iter().map(|(peer, layer, state, bytes_done)| wire::LayerProgress {
            peer: (*peer).to_owned(),
            layer: *layer,
            state: (*state).into(),
            bytes_done: *bytes_done,
            bytes_total: 9,
            pinned: false,
            error: String::new(),
        });
        let peers = peers.iter().map(|peer| (*peer).to_owned()).collect();
        wire::PreheatReport { peers, changed: progress.collect(), ..Default::default() }
    }

    #[test]
    fn rows_follow_what_the_scheduler_says() {
        use wire::PreheatState::{Done, Fetching};
        let layer = |n: u8| d7y_types::LayerRef {
            registry: "r".into(),
            repository: "a".into(),
            digest: Sha256Digest([n; 32]),
            diff_id: Sha256Digest([n; 32]),
            size: 9,
            compression: d7y_types::Compression::None,
            format: d7y_types::Format::Tar,
        };
        let layers = [layer(1), layer(2)].map(Content::Layer);
        let image = Sha256Digest([0; 32]);
        let wanted = Wanted {
            job: 1,
            created_at: 2,
            cluster: 3,
            image,
            layers: &layers,
            scope: Scope::AllPeers,
            grant: None,
            pin_until: 0,
        };
        let (peers, mut placed) = (["a", "b"].map(String::from), Placed::default());
        let first =
            wanted.changed(&[], &placed, report(&["a", "b"], &[("a", 1, Fetching, 4), ("c", 0, Done, 9)]));
        assert_eq!(first.len(), 4, "a row for each layer on each chosen peer, none for others");
        let fetching: Vec<_> = first.iter().filter(|row| row.state == PlacementState::Fetching).collect();
        assert_eq!((fetching.len(), fetching[0].peer.as_str(), fetching[0].bytes_done), (1, "a", 4));
        placed.note(first);
        let same = wanted.changed(&peers, &placed, report(&["a", "b"], &[("a", 1, Fetching, 4)]));
        assert!(same.is_empty(), "what is as it was is not written again");
        let more =
            wanted.changed(&peers, &placed, report(&["a", "b"], &[("b", 0, Done, 9), ("b", 7, Done, 9)]));
        assert_eq!((more.len(), more[0].state), (1, PlacementState::Done));
        assert_eq!(wanted.key(), "1.2");
        let pinning = Wanted { pin_until: 1, ..wanted };
        let of_old_peer = pinning.changed(&peers, &placed, report(&["b"], &[("b", 0, Done, 9)]));
        assert_eq!([more[0].error.as_str(), of_old_peer[0].error.as_str()], ["", PIN_IGNORED]);
    }
}
