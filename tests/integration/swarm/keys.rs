//! Whose indexes are mounted where nobody has listed a key.

use std::fs;

use d7y_identity::{ClusterConfig, IndexKey};
use d7y_peer::{Config, Role};
use futures_util::future::join_all;

use crate::daemon::Scheduler;
use crate::rig::{Cluster, FROM_ORIGIN, total};
use crate::scheduled::join_nodes;
use crate::{SOON, blob_requests};

/// The seed is given the cluster's key late: what it had signed with one of its own is signed anew.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_believe_whom_their_clusters_file_names() {
    let (cluster, registry, layer, reference) = Cluster::new().with_layer(5, 30_000).await;
    let at = |name: &str| cluster.directory.path().join(name);
    let key = IndexKey::generate();
    fs::write(at("cluster.secret"), format!("{}\n{}\n", "22".repeat(32), key.line())).unwrap();
    let named = ClusterConfig { secret_file: at("cluster.secret"), ..ClusterConfig::default() };
    let of_seed = |config: &mut Config| (config.role, config.cluster) = (Role::Seed, named.clone());
    let seed = cluster.start_with("seed", &[], of_seed).await;
    seed.client.open_layer(&reference, SOON).await.unwrap();
    seed.stop().await;
    fs::write(at("index.key"), key.expose()).unwrap();
    let seed = cluster.start_with("seed", &[], of_seed).await;
    let of_node = |config: &mut Config| {
        config.cluster = named.clone();
        config.index_trust.signing_key_file = at("none");
    };
    let node = cluster.start_with("node", &[&seed], of_node).await;
    node.assert_reads(&reference, &layer).await;
    assert_eq!(blob_requests(&registry), 1);
}

/// Each read the registry: as many copies as there are nodes. The first one has taken the layer apart by then, so there are two.
#[tokio::test(flavor = "multi_thread")]
async fn many_nodes_that_do_not_trust_each_other_share_the_blob() {
    let (cluster, _registry, layer, reference) = Cluster::new().with_layer(100, 50_000).await;
    let scheduler = Scheduler::start().await;
    let nodes = join_nodes(&cluster, scheduler.address, 6, |_| {}).await;
    join_all(nodes.iter().map(|node| node.assert_reads(&reference, &layer))).await;
    let copies = total(&nodes, FROM_ORIGIN).await / reference.size as f64;
    assert!(copies < 2.2, "{copies} copies");
}
