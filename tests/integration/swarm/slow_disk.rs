//! Readers and children do not wait for a disk. These disks take nothing at all until the reader has finished.

use std::time::Duration;

use d7y_origin::testing::Turn;
use d7y_peer::Role;
use d7y_proto::file_from_wire;
use d7y_proto::local::{GetFile, ReadFile, Reason};
use d7y_transfer::{Open, Opened};
use d7y_types::rendezvous::mix;
use futures_util::future::join_all;

use crate::SOON;
use crate::early::read;
use crate::files::{wanted, with_origin};
use crate::rig::{Cluster, FROM_ORIGIN, Peer, until};

const BUFFER: u64 = 4 << 20;
const BYTES: usize = 10 * BUFFER as usize + 7;
const DISCARDED: &str = "d7y_peer_discarded_bytes_total";

fn freeze(peer: &Peer) {
    peer.running.store.freeze_disk(Some(BUFFER));
}

fn thaw(peer: &Peer) {
    peer.running.store.freeze_disk(None);
}

async fn is_complete(node: &Peer) -> bool {
    let layers = node.client.status(SOON).await.unwrap().layers;
    layers.first().is_some_and(|file| file.chunks_present == file.chunks)
}

async fn why_incomplete(node: &Peer) -> Option<String> {
    node.status().await.layers.into_iter().find_map(|file| file.incomplete)
}

/// Reads as a mount does: in order, while another request waits for the whole file.
async fn assert_loads(node: &Peer, wanted: &GetFile, content: &[u8]) {
    let mut reports = node.client.file_reports();
    let (progress, _) = reports.next(wanted.clone(), Duration::ZERO, SOON).await.unwrap();
    let wanted = GetFile { file: progress.file, ..wanted.clone() };
    let whole = async {
        loop {
            let (_, whole) = reports.next(wanted.clone(), Duration::from_millis(200), SOON).await.unwrap();
            assert!(whole.is_none(), "the file counts as whole although it is not written");
        }
    };
    let load = async {
        for (offset, part) in (0..).step_by(512 << 10).zip(content.chunks(512 << 10)) {
            assert!(read(node, wanted.clone(), offset, part.len()).await == part, "at {offset}");
            assert!(node.running.store.disk_state().buffered_bytes <= BUFFER);
        }
    };
    tokio::select! {
        () = load => {}
        () = whole => {}
    }
    node.wait_for_metric(DISCARDED, (BYTES / 2) as f64).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_reads_ten_times_its_buffer_and_refills_from_the_seed() {
    let (cluster, _origin, content, file) = Cluster::new().with_file(BYTES).await;
    let (seed, wanted) = (cluster.start_with("seed", &[], with_origin(Role::Seed)).await, wanted(&file));
    seed.file(&wanted).await.unwrap();
    let node = cluster.start("node", Role::Node, &[&seed]).await;
    freeze(&node);
    assert_loads(&node, &wanted, &content).await;
    thaw(&node);
    assert!(node.file(&wanted).await.unwrap() == content);
    seed.assert_metric(FROM_ORIGIN, BYTES as f64).await;
    node.assert_metric(FROM_ORIGIN, 0.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_file_passes_a_seed_and_a_node_for_one_more_copy() {
    let (cluster, _origin, content, file) = Cluster::new().with_file(BYTES).await;
    let (seed, wanted) = (cluster.start_with("seed", &[], with_origin(Role::Seed)).await, wanted(&file));
    let node = cluster.start("node", Role::Node, &[&seed]).await;
    [&seed, &node].into_iter().for_each(freeze);
    assert_loads(&node, &wanted, &content).await;
    seed.wait_for_metric(DISCARDED, (BYTES / 2) as f64).await;
    [&seed, &node].into_iter().for_each(thaw);
    assert!(node.file(&wanted).await.unwrap() == content);
    assert!(seed.metric(FROM_ORIGIN).await <= 2.0 * BYTES as f64);
    node.assert_metric(FROM_ORIGIN, 0.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_fetches_what_it_has_discarded_without_being_asked() {
    let (cluster, _origin, content, file) = Cluster::new().with_file(BYTES).await;
    let (node, wanted) = (cluster.start_with("node", &[], with_origin(Role::Node)).await, wanted(&file));
    freeze(&node);
    assert_loads(&node, &wanted, &content).await;
    thaw(&node);
    until("the file is complete", async || is_complete(&node).await).await;
    assert!(node.metric(FROM_ORIGIN).await <= 2.0 * BYTES as f64);
    assert_eq!(why_incomplete(&node).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_says_why_discarded_pieces_are_not_refilled() {
    let (cluster, origin, content, file) = Cluster::new().with_file(BYTES).await;
    let (node, wanted) = (cluster.start_with("node", &[], with_origin(Role::Node)).await, wanted(&file));
    freeze(&node);
    assert_loads(&node, &wanted, &content).await;
    let says = async |words: &str| why_incomplete(&node).await.is_some_and(|cause| cause.contains(words));
    until("the status names the disk", async || says("the disk was too slow").await).await;
    origin.always(Turn::status(404));
    thaw(&node);
    until("the status names the origin", async || says("the origin did not send").await).await;
    assert!(says("404").await, "{:?}", why_incomplete(&node).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_of_a_discarded_piece_fails_with_the_refusal_of_its_origin() {
    let (cluster, origin, content, file) = Cluster::new().with_file(BYTES).await;
    let (node, wanted) = (cluster.start_with("node", &[], with_origin(Role::Node)).await, wanted(&file));
    let (progress, _) = node.client.get_file(wanted.clone(), Duration::ZERO, SOON).await.unwrap();
    let wanted = GetFile { file: progress.file, ..wanted };
    freeze(&node);
    assert_loads(&node, &wanted, &content).await;
    origin.always(Turn::status(404));
    let ask = ReadFile { wanted: Some(wanted), offset: 4 << 20, length: 4096, ..ReadFile::default() };
    let error = node.client.read_file(ask, SOON).await.unwrap_err();
    assert_eq!(error.reason(), Reason::NotFound, "{error}");
}

/// The short form of the simulator's histories.
#[tokio::test(flavor = "multi_thread")]
async fn generated_loads_end_complete_or_with_a_refusal() {
    for seed in 0..6 {
        println!("seed {seed}");
        play_load(seed).await;
    }
}

async fn play_load(seed: u64) {
    let scaled = |salt: u64, least: f64, most: f64| {
        (least * (most / least).powf((mix(seed * 8 + salt + 1) % 1000) as f64 / 1000.0)) as usize
    };
    let (bytes, buffer_bytes) = (scaled(0, 12e6, 48e6), scaled(1, 4e6, 40e6) as u64);
    let (cluster, origin, content, file) = Cluster::new().with_file(bytes).await;
    let mut peers = vec![
        cluster.start_with("first", &[], with_origin([Role::Node, Role::Seed][seed as usize % 2])).await,
    ];
    if seed % 2 == 1 {
        peers.push(cluster.start("node", Role::Node, &[&peers[0]]).await);
    }
    peers.iter().for_each(|peer| peer.running.store.freeze_disk(Some(buffer_bytes)));
    let node = peers.last().unwrap();
    let (progress, _) = node.client.get_file(wanted(&file), Duration::ZERO, SOON).await.unwrap();
    let wanted = GetFile { file: progress.file, deadline_ms: SOON.as_millis() as u32, ..wanted(&file) };
    for (offset, part) in (0..).step_by(512 << 10).zip(content.chunks(512 << 10)) {
        assert!(read(node, wanted.clone(), offset, part.len()).await == part, "at {offset}");
        assert!(node.running.store.disk_state().buffered_bytes <= buffer_bytes);
    }
    let is_gone = seed / 2 == 2;
    match seed / 2 {
        0 => {}
        1 => origin.always(Turn::IgnoreRange(usize::MAX)),
        _ => origin.always(Turn::status(404)),
    }
    peers.iter().for_each(thaw);
    if !is_gone {
        until("the file is complete", async || is_complete(node).await).await;
    }
    for offset in (2..6).map(|salt| scaled(salt, 1e6, bytes as f64 - 4096.0)) {
        let ask = ReadFile {
            wanted: Some(wanted.clone()),
            offset: offset as u64,
            length: 4096,
            ..ReadFile::default()
        };
        match node.client.read_file(ask, SOON).await {
            Ok(_) => assert!(read(node, wanted.clone(), offset, 4096).await == content[offset..][..4096]),
            Err(error) => assert!(is_gone && error.reason() == Reason::NotFound, "{error}"),
        }
    }
    assert!(peers[0].metric(FROM_ORIGIN).await <= 2.0 * bytes as f64);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_file_passes_a_line_of_nodes_for_one_more_copy() {
    let (cluster, _origin, content, file) = Cluster::new().with_file(BYTES).await;
    let (seed, wanted) = (cluster.start_with("seed", &[], with_origin(Role::Seed)).await, wanted(&file));
    let seeds = [&seed];
    let nodes = join_all(["one", "two", "three"].map(|name| cluster.start(name, Role::Node, &seeds))).await;
    nodes.iter().chain(seeds).for_each(freeze);
    // All are in the line before a node discards a piece.
    join_all(nodes.iter().map(|node| read(node, wanted.clone(), 0, 1))).await;
    join_all(nodes.iter().map(|node| assert_loads(node, &wanted, &content))).await;
    seed.wait_for_metric(DISCARDED, (BYTES / 2) as f64).await;
    nodes.iter().chain(seeds).for_each(thaw);
    for node in &nodes {
        assert!(node.file(&wanted).await.unwrap() == content);
        node.assert_metric(FROM_ORIGIN, 0.0).await;
    }
    assert!(seed.metric(FROM_ORIGIN).await <= 2.0 * BYTES as f64);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_refuses_a_late_follower_whose_pieces_it_has_discarded() {
    let (cluster, origin, content, file) = Cluster::new().with_file(BYTES).await;
    let _hold = origin.withhold(30 << 20..(30 << 20) + 1);
    let (seed, wanted) = (cluster.start_with("seed", &[], with_origin(Role::Seed)).await, wanted(&file));
    let relay = cluster.start("relay", Role::Node, &[&seed]).await;
    freeze(&relay);
    for (offset, part) in (0..).step_by(512 << 10).zip(content[..16 << 20].chunks(512 << 10)) {
        assert!(read(&relay, wanted.clone(), offset, part.len()).await == part, "at {offset}");
    }
    let (progress, _) = relay.client.get_file(wanted.clone(), Duration::ZERO, SOON).await.unwrap();
    let file = file_from_wire(progress.file.unwrap()).unwrap();
    let mut late = relay.opening("late", &Open::new(file)).await;
    let refusal = async {
        loop {
            if let Opened::Failed { message, .. } = late.next(SOON).await.unwrap() {
                return message;
            }
        }
    };
    let refusal = tokio::time::timeout(SOON, refusal).await.unwrap();
    assert!(refusal.contains("discarded"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_reads_a_layer_that_is_complete_only_once_it_is_written() {
    let (cluster, _registry, layer, reference) = Cluster::new().with_layer(6, 4 << 20).await;
    let seed = cluster.seed_of(&reference).await;
    let node = cluster.start("node", Role::Node, &[&seed]).await;
    node.running.store.freeze_disk(Some(3 * BUFFER));
    node.assert_reads(&reference, &layer).await;
    let is_complete = async || {
        let layers = node.client.status(SOON).await.unwrap().layers;
        layers[0].chunks_present == layers[0].chunks
    };
    assert!(!is_complete().await);
    thaw(&node);
    until("the layer is complete", is_complete).await;
    node.assert_reads(&reference, &layer).await;
}
