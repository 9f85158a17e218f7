//! Predicts the chunks that containers will read in a layer that has no index yet.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use d7y_peer_core::policy::TRACE_LOOK_UP;
use d7y_store::Store;
use d7y_types::{ChunkHash, Content, repository_trace_key};

use super::{chunks_of, decode};
use crate::cluster::Cluster;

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
        let Content::Layer(layer) = content else { return HashSet::new() };
        let latest = self.cluster.trace(repository_trace_key(layer), TRACE_LOOK_UP).await;
        let Some(latest) = latest.as_deref().and_then(decode) else { return HashSet::new() };
        let (store, content) = (self.store.clone(), content.clone());
        let look_up = move || {
            let table_of = |task| {
                let earlier = store.layer(task)?;
                // Any member can publish a trace, and must not learn by it what another repository's layers hold.
                let [own, other] = [&content, earlier.reference()].map(|of| (of.host(), of.repository()));
                (own == other).then(|| earlier.chunks().ok())?
            };
            let mut tables = HashMap::new();
            let hashes = chunks_of(&latest).into_iter().filter_map(|(task, number)| {
                let table = tables.entry(task).or_insert_with(|| table_of(task));
                Some(table.as_ref()?.get(number as usize)?.hash)
            });
            hashes.collect()
        };
        tokio::task::spawn_blocking(look_up).await.unwrap_or_default()
    }
}
