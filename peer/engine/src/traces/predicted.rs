//! Predicts the chunks that containers will read in a layer that has no index yet.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use d7y_store::Store;
use d7y_types::{ChunkHash, Content, repository_trace_key};

use super::runs::ReadOrder;
use super::{chunks_of, decode};
use crate::cluster::Cluster;
use crate::content::blob_of;

/// The deadline of the request for the trace. A seed that indexes is short of CPU, but its followers get no heartbeat meanwhile.
const LOOK_UP_TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Clone)]
pub struct Predictor {
    store: Arc<Store>,
    cluster: Arc<Cluster>,
}

impl Predictor {
    pub fn new(store: Arc<Store>, cluster: Arc<Cluster>) -> Self {
        Self { store, cluster }
    }

    /// The hashes of the chunks that the repository's latest trace names in the layers of this store.
    pub async fn hashes(&self, content: &Content) -> HashSet<ChunkHash> {
        let Some(layer) = blob_of(content) else { return HashSet::new() };
        let latest = self.cluster.trace(repository_trace_key(&layer), LOOK_UP_TIMEOUT).await;
        let Some(latest) = latest.as_deref().and_then(decode) else { return HashSet::new() };
        let (store, content) = (self.store.clone(), content.clone());
        let look_up = move || hashes_in(&store, &content, chunks_of(&latest));
        tokio::task::spawn_blocking(look_up).await.unwrap_or_default()
    }
}

fn hashes_in(store: &Store, content: &Content, traced: ReadOrder) -> HashSet<ChunkHash> {
    let table_of = |task| {
        let earlier = store.layer(task)?;
        // Any member can publish a trace, and must not learn by it what another repository's layers hold.
        earlier.is_from_repository_of(content).then(|| earlier.chunks().ok())?
    };
    let mut tables = HashMap::new();
    let hashes = traced.into_iter().filter_map(|(task, number)| {
        let table = tables.entry(task).or_insert_with(|| table_of(task));
        Some(table.as_ref()?.get(number as usize)?.hash)
    });
    hashes.collect()
}

#[cfg(test)]
mod tests {
    use d7y_types::{LayerRef, Sha256Digest};

    use super::*;
    use crate::testing::TestStore;

    #[test]
    fn only_layers_of_the_same_repository_predict() {
        let store = TestStore::new();
        let earlier = store.commit(1);
        let traced = vec![(earlier.digest(), 1), (earlier.digest(), 9), (Sha256Digest([5; 32]), 0)];
        for (repository, expected) in [("app", vec![earlier.chunks().unwrap()[1].hash]), ("other", vec![])] {
            let new = LayerRef { repository: repository.into(), ..blob_of(earlier.reference()).unwrap() };
            assert_eq!(Vec::from_iter(hashes_in(&store.store, &new.into(), traced.clone())), expected);
        }
    }
}
