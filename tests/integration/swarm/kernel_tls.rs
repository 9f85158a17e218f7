//! `transfer.kernelTls`. On a kernel without TLS this tests the fallback.

use d7y_origin::testing::FakeRegistry;
use d7y_peer::Role;

use crate::blob_requests;
use crate::layer::TestLayer;
use crate::rig::Cluster;

/// Connections that the kernel has encrypted so far, in software or on a card. `None` if it has no TLS.
fn kernel_sessions() -> Option<u64> {
    let counters = std::fs::read_to_string("/proc/net/tls_stat").ok()?;
    let sent =
        counters.lines().filter_map(|line| line.strip_prefix("TlsTxSw").or(line.strip_prefix("TlsTxDevice")));
    Some(sent.map(|count| count.trim().parse::<u64>().unwrap()).sum())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_with_kernel_tls_serves_a_node_whether_or_not_the_kernel_has_it() {
    // Whole chunks that do not compress are long enough for sendfile, and the ends of the files are copied.
    let (registry, layer, cluster) =
        (FakeRegistry::start().await, TestLayer::noise(4, 300_000), Cluster::new());
    let (reference, before) = (layer.push(&registry), kernel_sessions());
    let seed = cluster
        .start_with("seed", &[], |config| (config.role, config.transfer.kernel_tls) = (Role::Seed, true))
        .await;
    let node = cluster.start_lazy("node", &[&seed]).await;
    node.assert_reads(&reference, &layer).await;
    assert_eq!((blob_requests(&registry), node.metric("d7y_peer_rejected_chunks_total").await), (1, 0.0));
    // The first connection loads the module, if there is one.
    let after = kernel_sessions();
    println!("kernel TLS sessions: {after:?}");
    assert!(after.is_none_or(|after| after > before.unwrap_or(0)));
}
