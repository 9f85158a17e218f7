//! A seed at which others have opened what never comes.

use std::time::Duration;

use d7y_origin::RegistryConfig;
use d7y_origin::testing::FakeRegistry;
use d7y_peer::{Config, Role};
use d7y_transfer::Open;
use d7y_types::{Content, FileRef, FileVersion, LayerRef, Sha256Digest};
use tokio::net::TcpListener;

use crate::SOON;
use crate::layer::TestLayer;
use crate::rig::{Cluster, Peer, fallback_after, until_within};

/// Twenty layers of a registry, and four files each of twenty hosts: more than all slots for layers.
#[tokio::test(flavor = "multi_thread")]
async fn openings_that_never_end_hold_up_no_other_registry_and_go_with_their_askers() {
    let (registry, cluster, layer) =
        (FakeRegistry::start().await, Cluster::new(), TestLayer::random(5, 50_000));
    let reference = layer.push(&registry);
    let long_timeout = |config: &mut Config| {
        config.role = Role::Seed;
        config.origin.registries = vec![RegistryConfig::new("127.0.0.1")];
        config.origin.timeouts.response = Some(Duration::from_secs(100).into());
    };
    let seed = cluster.start_with("seed", &[], long_timeout).await;
    let (mut silent, mut askers) = (Vec::new(), Vec::new());
    for number in 0..20 {
        silent.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
        let [first, last] = [0, usize::from(number)].map(|at| silent[at].local_addr().unwrap());
        let invented =
            LayerRef { registry: first.to_string(), digest: Sha256Digest([number; 32]), ..reference.clone() };
        let files = (0..4)
            .map(|name| Content::File(FileRef::new(format!("http://{last}/{name}"), FileVersion::default())));
        for content in files.chain([invented.into()]) {
            askers.push(seed.opening("crowd", &Open::new(content)).await);
        }
    }
    wait_for_openings(&seed, askers.len()).await;
    let only_the_seed = fallback_after(Duration::from_secs(120));
    cluster.start_with("node", &[&seed], only_the_seed).await.assert_reads(&reference, &layer).await;
    drop(askers);
    wait_for_openings(&seed, 0).await;
}

async fn wait_for_openings(peer: &Peer, count: usize) {
    until_within(2 * SOON, &format!("{count} openings"), async || peer.running_tasks("open layer") == count)
        .await;
}
