//! Peers in several zones, with a scheduler.

use d7y_origin::RegistryConfig;
use d7y_origin::testing::FakeRegistry;
use d7y_peer::Role;
use futures_util::future::join_all;

use crate::daemon::Scheduler;
use crate::files::{content, wanted};
use crate::layer::TestLayer;
use crate::rig::{Cluster, Peer};
use crate::scheduled::join_with;

const CROSSED: &str = "d7y_peer_cross_zone_bytes_total";

/// The first letter of a name is the peer's zone. The seed is in zone a.
async fn start<const N: usize>(cluster: &Cluster, scheduler: &Scheduler, names: [&str; N]) -> Vec<Peer> {
    let mut peers = Vec::new();
    for name in ["a-seed"].into_iter().chain(names) {
        let peer = join_with(cluster, scheduler.address, name, |config| {
            config.role = if name == "a-seed" { Role::Seed } else { Role::Node };
            config.topology.zone = name[..1].into();
            config.origin.registries = vec![RegistryConfig::new("127.0.0.1")];
        });
        peers.push(peer.await);
    }
    peers
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_still_being_read_enters_each_zone_once() {
    const BYTES: usize = 16 << 20;
    let origin = FakeRegistry::start().await;
    let content = content(BYTES);
    let wanted = wanted(&origin.add_blob("files", content.clone()));
    let (cluster, scheduler) = (Cluster::new(), Scheduler::start().await);
    let peers = start(&cluster, &scheduler, ["b1", "c1", "b2", "c2", "b3", "c3"]).await;
    let nodes = &peers[1..];
    scheduler.wait_for_metric("zone_peers{zone=\"c\"}", 3.0).await;
    // The pieces so far travel along the line alone, because nobody has the whole file.
    let rest = origin.withhold(BYTES / 2..BYTES);
    join_all(nodes.iter().map(|node| node.get_part(&wanted, BYTES as u64 / 3))).await;
    for zone in 0..2 {
        let crossed = join_all(nodes.iter().skip(zone).step_by(2).map(|node| node.metric(CROSSED))).await;
        let importers: Vec<_> = crossed.iter().filter(|bytes| **bytes > 0.0).collect();
        assert!(matches!(importers[..], [bytes] if *bytes >= (BYTES / 3) as f64), "{crossed:?}");
    }
    drop(rest);
    for has in join_all(nodes.iter().map(|node| node.file(&wanted))).await {
        assert!(has.unwrap() == content);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_bytes_from_another_zone_are_counted() {
    let registry = FakeRegistry::start().await;
    let layer = TestLayer::noise(40, 50_000);
    let reference = layer.push(&registry);
    let (cluster, scheduler) = (Cluster::new(), Scheduler::start().await);
    let peers = start(&cluster, &scheduler, ["a1", "b1"]).await;
    let [_, near, far] = &peers[..] else { unreachable!() };
    near.assert_reads(&reference, &layer).await;
    assert_eq!(near.metric(CROSSED).await, 0.0);
    far.assert_reads(&reference, &layer).await;
    let crossed = far.metric(CROSSED).await;
    assert!(crossed >= 2_000_000.0, "{crossed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_without_a_zone_joins_the_zone_that_it_is_close_to() {
    let (cluster, scheduler) = (Cluster::new(), Scheduler::start().await);
    let _labelled = start(&cluster, &scheduler, []).await;
    let _node = join_with(&cluster, scheduler.address, "node", |_| {}).await;
    scheduler.wait_for_metric("zone_peers{zone=\"a\"}", 2.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_shows_a_named_zone_at_once_and_a_measured_one_after_a_download() {
    let (registry, layer) = (FakeRegistry::start().await, TestLayer::random(4, 20_000));
    let (cluster, scheduler) = (Cluster::new(), Scheduler::start().await);
    let labelled = start(&cluster, &scheduler, []).await;
    assert_eq!(labelled[0].status().await.zone.as_deref(), Some("a"));
    let node = join_with(&cluster, scheduler.address, "node", |_| {}).await;
    scheduler.wait_for_metric("zone_peers{zone=\"a\"}", 2.0).await;
    assert_eq!(node.status().await.zone, None);
    let _far = join_with(&cluster, scheduler.address, "b1", |config| config.topology.zone = "b".into()).await;
    scheduler.wait_for_metric("zone_peers{zone=\"b\"}", 1.0).await;
    node.assert_reads(&layer.push(&registry), &layer).await;
    assert_eq!(node.status().await.zone.as_deref(), Some("a"));
}
