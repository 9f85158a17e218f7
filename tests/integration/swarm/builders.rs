//! Peers that cut the same layer up differently.

use d7y_peer::Role;

use crate::rig::Cluster;
use crate::{SOON, blob_requests};

/// Neither is a liar: the other's chunks are of no use, and what nobody has is read from the origin.
#[tokio::test(flavor = "multi_thread")]
async fn honest_builders_with_other_tables_are_not_shunned() {
    let (cluster, registry, layer, reference) = Cluster::with_quick_fallback().with_layer(20, 50_000).await;
    let (fast, small) = (cluster.seed_of(&reference).await, cluster.start("small", Role::Seed, &[]).await);
    small.store_compressed(&reference, &layer);

    let node = cluster.start_lazy("node", &[&fast]).await;
    node.client.open_layer(&reference, SOON).await.unwrap();
    node.stop().await;
    let node = cluster.start_lazy("node", &[&small]).await;
    node.assert_reads(&reference, &layer).await;
    assert_eq!(node.metric("d7y_peer_rejected_chunks_total").await, 0.0);
    assert_eq!(blob_requests(&registry), 2);
    node.stop().await;

    let other = cluster.start_lazy("other", &[&small]).await;
    other.assert_reads(&reference, &layer).await;
    assert_eq!(blob_requests(&registry), 2, "whose chunks are the same are traded as ever");
}
