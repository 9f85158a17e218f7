//! A reader of a new file gets the ranges that it asks for first.

use std::os::unix::fs::FileExt;

use d7y_origin::RegistryConfig;
use d7y_origin::testing::{FakeRegistry, Seen};
use d7y_peer::{Config, Role};
use d7y_proto::local::ReadFile;

use crate::SOON;
use crate::files::{content, wanted};
use crate::rig::{Cluster, FROM_ORIGIN, Peer};

const BYTES: usize = (40 << 20) + 7;

pub async fn read(
    node: &Peer,
    mut wanted: d7y_proto::local::GetFile,
    offset: usize,
    length: usize,
) -> Vec<u8> {
    wanted.deadline_ms = SOON.as_millis() as u32;
    let (offset, mut read) = (offset as u64, vec![0; length]);
    let ask = ReadFile { wanted: Some(wanted), offset, length: length as u64, ..ReadFile::default() };
    match node.client.read_file(ask, SOON).await.unwrap() {
        (_, Some(device)) => device.read_exact_at(&mut read, offset).unwrap(),
        (answer, None) => read = answer.bytes.into(),
    }
    read
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_far_ahead_of_a_stalled_download_come_through_the_line_and_storage_sends_them_once() {
    tokio::join!(read_far_ahead(true), read_far_ahead(false));
}

async fn read_far_ahead(is_storage: bool) {
    let (registry, cluster, content) = (FakeRegistry::start().await, Cluster::new(), content(BYTES));
    let wanted = wanted(&registry.add_blob("files", content.clone()));
    let hold = registry.withhold(2 << 20..(2 << 20) + 1);
    let as_seed = |config: &mut Config| {
        config.role = Role::Seed;
        config.origin.registries = vec![RegistryConfig::new("127.0.0.1")];
        config.origin.parallel_ranges.insert(registry.host(), is_storage);
    };
    let seed = cluster.start_with("seed", &[], as_seed).await;
    let nodes =
        [cluster.start("one", Role::Node, &[&seed]).await, cluster.start("two", Role::Node, &[&seed]).await];
    for node in &nodes {
        // Across two pieces, and the short last one.
        for (offset, length) in [((30 << 20) - 100, 5000), (BYTES - 9, 9)] {
            assert!(
                read(node, wanted.clone(), offset, length).await == content[offset..offset + length],
                "{offset}"
            );
        }
    }
    drop(hold);
    for node in &nodes {
        assert!(node.file(&wanted).await.unwrap() == content);
        node.assert_metric(FROM_ORIGIN, 0.0).await;
    }
    // Any other server gets one request for the file, and one for each group of early pieces.
    let end = (30 << 20) + (256 << 10) * if is_storage { 1 } else { 8 };
    let (at_30_mib, seen) = (Some(format!("bytes={}-{}", 30 << 20, end - 1)), registry.seen());
    assert_eq!(seen.iter().filter(|seen| seen.range == at_30_mib).count(), 1, "{seen:?}");
    let is_whole = |seen: &&Seen| seen.method == "GET" && seen.range.is_none();
    assert_eq!(seen.iter().filter(is_whole).count(), usize::from(!is_storage), "{seen:?}");
    if is_storage {
        seed.assert_metric(FROM_ORIGIN, BYTES as f64).await;
    }
}
