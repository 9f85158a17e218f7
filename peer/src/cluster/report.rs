//! This peer's report for the manager's console.

use std::cmp::Reverse;
use std::sync::Arc;

use d7y_chassis::metrics::Health;
use d7y_proto::observe::{Report, Task, Traffic, Vitals};
use d7y_store::Layer;

use crate::daemon::DAEMON;
use crate::engine::entry::Engine;
use crate::engine::metrics::{BySource, Source};

const MAX_NAME_CHARS: usize = 256;

#[derive(Clone)]
pub struct Observed {
    pub engine: Arc<Engine>,
    pub health: Health,
}

impl Observed {
    /// Never waits for the store: a heartbeat carries them.
    pub fn vitals(&self) -> Vitals {
        let metrics = &self.engine.metrics;
        let from = |source| metrics.received_bytes.get(&BySource { source }).map_or(0, |bytes| bytes.get());
        let doubted = self.engine.origin_reads.trust.doubted_seeds().into_iter().next();
        Vitals {
            version: DAEMON.version.to_owned(),
            traffic: Some(Traffic {
                origin_bytes: from(Source::origin),
                seed_bytes: from(Source::seed),
                node_bytes: from(Source::node),
                uploaded_bytes: metrics.uploaded_bytes.get(),
            }),
            store_bytes: metrics.store_bytes.get(),
            store_limit_bytes: metrics.store_limit_bytes.get(),
            waiting_reads: metrics.waiting_reads.get().try_into().unwrap_or(0),
            unhealthy: self.health.check().err().unwrap_or_default(),
            untrusted_seed: doubted.map(|(_, address)| address).unwrap_or_default(),
            damaged_chunks: metrics.damaged_chunks.get(),
        }
    }

    pub async fn report(&self) -> Report {
        let this = self.clone();
        let (of_store, starts) = tokio::join!(
            tokio::task::spawn_blocking(move || this.of_store()),
            self.engine.cluster.starts.ask()
        );
        let parents = self
            .engine
            .metrics
            .tally
            .parents()
            .iter()
            .map(|parent| &*parent.address)
            .collect::<Vec<_>>()
            .join(" ");
        Report { parents, starts: starts.unwrap_or_default(), ..of_store.unwrap_or_default() }
    }

    fn of_store(&self) -> Report {
        let mut all = self.engine.store.layers();
        all.sort_by_cached_key(|task| Reverse((task.last_use(), task.digest())));
        let tasks = all.iter().take(Report::MAX_TASKS).map(|task| self.task(task)).collect();
        Report { tasks, task_count: all.len() as u64, ..Report::default() }
    }

    fn task(&self, task: &Layer) -> Task {
        let content = task.reference();
        let name = match content.is_verbatim() {
            false => format!("{}/{}", content.host(), content.repository()),
            // A path may be all that protects a file.
            true => content
                .host()
                .parse::<http::uri::Authority>()
                .map(|at| at.host().to_owned())
                .unwrap_or_default(),
        };
        let present = std::cmp::max_by_key(task.readable(), task.shareable(), |bits| bits.count());
        let received = self.engine.metrics.tally.of(task.digest());
        Task {
            id: task.digest().to_string(),
            is_layer: !content.is_verbatim(),
            name: name.chars().take(MAX_NAME_CHARS).collect(),
            bytes: task.content_bytes(),
            pieces: task.chunk_count(),
            pieces_present: present.count(),
            strip: strip(present.len(), |piece| present.get(piece)),
            traffic: received.map(|of| Traffic {
                origin_bytes: of.origin_bytes,
                seed_bytes: of.seed_bytes,
                node_bytes: of.node_bytes,
                uploaded_bytes: 0,
            }),
        }
    }
}

fn strip(pieces: u32, is_present: impl Fn(u32) -> bool) -> Vec<u8> {
    let stretches = u64::from(pieces.min(Report::STRETCHES));
    let start = |stretch: u64| (stretch * u64::from(pieces) / stretches) as u32;
    let percent = |pieces: std::ops::Range<u32>| {
        pieces.clone().filter(|piece| is_present(*piece)).count() * 100 / pieces.len()
    };
    (0..stretches).map(|stretch| percent(start(stretch)..start(stretch + 1)) as u8).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_strip_is_full_only_where_no_piece_is_missing() {
        assert!(strip(0, |_| true).is_empty());
        assert_eq!(strip(3, |piece| piece != 1), [100, 0, 100]);
        assert_eq!(strip(100_001, |piece| piece != 100_000)[62..], [100, 99]);
    }
}
