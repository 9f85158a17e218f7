//! Eight nodes start one image while one of two seeds is sick.

use d7y_chassis::HumanDuration;
use d7y_origin::testing::FakeRegistry;
use d7y_peer::{Config, Role};
use futures_util::future::join_all;

use crate::SOON;
use crate::daemon::Scheduler;
use crate::layer::TestLayer;
use crate::rig::{Cluster, FROM_ORIGIN, seed_with, total};
use crate::scheduled::{join_nodes, join_with};
use crate::way::{Line, Way};

const NODES: usize = 8;
/// So many that each seed is the first choice for some.
const LAYERS: u32 = 6;

/// Says how often each byte was read from the registry, all peers together, when one seed is as `line` says: from the
/// beginning, or from when the nodes have begun.
async fn copies(line: Line, from_the_beginning: bool) -> f64 {
    let registry = FakeRegistry::start().await;
    let layers: Vec<_> = (0..LAYERS).map(|n| TestLayer::random(20 + n, 50_000)).collect();
    let references: Vec<_> = layers.iter().map(|layer| layer.push(&registry)).collect();
    let (cluster, scheduler) = (Cluster::new(), Scheduler::start().await);
    let way = Way::new(if from_the_beginning { line } else { Line::Good }).await;
    let behind_it = seed_with(|config| config.transfer.advertise = way.address.to_string());
    let unhealthy = join_with(&cluster, scheduler.address, "sick", behind_it).await;
    way.lead_to(unhealthy.running.transfer);
    let well = join_with(&cluster, scheduler.address, "well", |config| config.role = Role::Seed).await;
    let as_installed = |config: &mut Config| {
        config.fetch.background = true;
        config.fetch.origin_fallback_after = HumanDuration::from_secs(10);
    };
    let nodes = join_nodes(&cluster, scheduler.address, NODES, as_installed).await;
    let reads = nodes.iter().flat_map(|node| {
        references
            .iter()
            .zip(&layers)
            .map(|(reference, layer)| node.assert_reads_within(reference, layer, 5 * SOON))
    });
    let turning_unhealthy = async {
        if !from_the_beginning {
            well.wait_for_metric("d7y_peer_uploaded_bytes_total", 1.0).await;
            way.set(line);
        }
    };
    tokio::join!(join_all(reads), turning_unhealthy);
    let received = total(nodes.iter().chain([&unhealthy, &well]), FROM_ORIGIN).await;
    let bytes: u64 = references.iter().map(|layer| layer.size).sum();
    received / bytes as f64
}

/// What the sick one has read is read once more, and nothing else; each node reading for itself would be eight copies.
#[tokio::test(flavor = "multi_thread")]
async fn an_unhealthy_seed_costs_no_more_than_what_it_has_read() {
    for line in [Line::Good, Line::Refused, Line::Silent, Line::Drips, Line::Rots] {
        let copies = copies(line, true).await;
        assert!(copies < 2.0, "{line:?}: {copies}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_that_turns_unhealthy_midway_costs_no_more_than_what_it_has_read() {
    for line in [Line::Refused, Line::Silent, Line::Drips, Line::Rots] {
        let copies = copies(line, false).await;
        assert!(copies < 2.0, "{line:?}: {copies}");
    }
}
