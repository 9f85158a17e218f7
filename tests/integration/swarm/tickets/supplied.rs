//! A seed that cannot read the registry gets the blob from a node that can.

use std::time::Duration;

use d7y_origin::RegistryConfig;
use d7y_transfer::Opened;
use futures_util::future::join_all;

use super::*;
use crate::rig::total;

const BASIC: Access = Access::Basic("robot", "hunter2");
const FROM_NODE: &str = "d7y_peer_received_bytes_total{source=\"node\"}";

fn downloads(registry: &FakeRegistry) -> Vec<Option<String>> {
    let seen = registry.seen().into_iter().filter(|seen| seen.method == "GET" && seen.is_blob());
    let is_download = |range: &Option<String>| range.as_ref().is_none_or(|range| range.ends_with('-'));
    seen.filter(|seen| seen.authorization.is_some()).map(|seen| seen.range).filter(is_download).collect()
}

async fn three_nodes(tenants: &Tenants, seed: &Peer, change: impl Fn(&mut Config)) -> Vec<Peer> {
    join_all(["one", "two", "three"].map(async |name| tenants.alices(name, &[seed], &change).await)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_streams_the_blob_of_a_registry_that_takes_only_passwords() {
    assert_node_streams(BASIC).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_streams_the_blob_and_keeps_a_token_that_is_its_whole_login() {
    assert_node_streams(Access::Token { login: Login::Unscoped("robot", "hunter2"), uses: 1000 }).await;
}

async fn assert_node_streams(access: Access) {
    let (tenants, layer) = (Tenants::at(access).await, TestLayer::random(80, 50_000));
    let reference = layer.push(&tenants.registry);
    let seed = tenants.without_login("seed", &[], as_seed).await;
    let nodes = three_nodes(&tenants, &seed, |_| {}).await;
    join_all(nodes.iter().map(|node| node.assert_reads(&reference, &layer))).await;
    assert_eq!(downloads(&tenants.registry), [None]);
    assert_eq!(total(&nodes, FROM_ORIGIN).await, reference.size as f64);
    seed.assert_metric(FROM_NODE, reference.size as f64).await;

    assert_gives_bob_nothing(&seed, &reference, &seed.signed_index(&reference)).await;
    let bobs = tenants.without_login("bob", &[&seed], |_| {}).await;
    assert_eq!(refused(bobs.client.open_layer(&reference, SOON).await).0, Reason::Unauthorized);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_lends_the_signed_url_and_streams_if_the_seed_cannot_use_it() {
    for (at_storage, by_seed) in [(vec![], true), (vec![Turn::Serve, Turn::status(403)], false)] {
        let (tenants, storage) = (Tenants::at(BASIC).await, FakeRegistry::start().await);
        let layer = TestLayer::random(80, 50_000);
        let reference = layer.push(&tenants.registry);
        storage.add_page("/signed", layer.blob.clone());
        storage.then(at_storage);
        tenants.registry.always(Turn::Redirect(format!("http://{}/signed?signature=1", storage.host())));
        let seed = tenants.without_login("seed", &[], as_seed).await;
        let nodes = three_nodes(&tenants, &seed, |_| {}).await;
        for node in &nodes {
            node.assert_reads(&reference, &layer).await;
        }
        let sizes = [seed.metric(FROM_ORIGIN).await, total(&nodes, FROM_ORIGIN).await];
        assert_eq!(sizes, [by_seed, !by_seed].map(|has_read| f64::from(has_read) * reference.size as f64));
        assert!(storage.seen().iter().all(|seen| seen.authorization.is_none()), "{:?}", storage.seen());
        assert_gives_bob_nothing(&seed, &reference, &seed.signed_index(&reference)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_node_continues_when_the_supplier_dies_and_bob_gets_no_chunk_meanwhile() {
    let (tenants, layer) = (Tenants::at(BASIC).await, TestLayer::noise(40, 50_000));
    let reference = layer.push(&tenants.registry);
    let half = layer.blob.len() / 2;
    let hold = tenants.registry.withhold(half..half + 1);
    let seed = tenants.without_login("seed", &[], as_seed).await;
    let (one, two) = (tenants.node("one", &[&seed]).await, tenants.node("two", &[&seed]).await);
    let not_yet =
        async |node: &Peer| node.client.open_layer(&reference, Duration::from_millis(1)).await.is_err();
    assert!(not_yet(&one).await);
    seed.wait_for_metric(FROM_NODE, half as f64).await;
    let open = Open { relay: Some("127.0.0.1:1".into()), ..Open::new(&reference) };
    let mut bobs = seed.opening("bob", &open).await;
    assert!(not_yet(&two).await);
    seed.wait_for_tasks("serve an opening", 3).await;
    one.crash().await;
    drop(hold);
    two.assert_reads(&reference, &layer).await;
    assert_eq!(downloads(&tenants.registry), [None, Some(format!("bytes={half}-"))]);
    loop {
        match bobs.next(SOON).await.unwrap() {
            Opened::TicketWanted => break,
            Opened::Downloaded { .. } => {}
            other => assert!(matches!(other, Opened::Working | Opened::Supplied), "{other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_supplies_the_rest_when_its_lent_token_ends_before_the_seed_resumes() {
    let (tenants, layer) = (Tenants::new().await, TestLayer::plain(20));
    let reference = layer.push(&tenants.registry);
    let hold = tenants.registry.withhold(7 << 20..(7 << 20) + 1);
    let with_quick_fallback = crate::rig::seed_with(|config: &mut Config| {
        config.origin.timeouts.idle = Some(std::time::Duration::from_secs(4).into())
    });
    let seed = tenants.without_login("seed", &[], with_quick_fallback).await;
    let node = tenants.node("one", &[&seed]).await;
    let end_tokens = async {
        seed.wait_for_metric(FROM_ORIGIN, f64::from(7 << 20)).await;
        tenants.registry.end_tokens();
        // The seed's response stays stalled, so it has to send another request.
        tenants.registry.always(Turn::Serve);
    };
    tokio::join!(node.assert_reads(&reference, &layer), end_tokens);
    drop(hold);
    let read = [seed.metric(FROM_ORIGIN).await, node.metric(FROM_ORIGIN).await];
    assert!(
        read[0] == f64::from(7 << 20) && read[0] + read[1] == reference.size as f64,
        "{read:?} {:?}",
        tenants.given()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_that_only_the_nodes_know_sends_one_copy() {
    let (closed, empty) = (std::net::TcpListener::bind("127.0.0.1:0").unwrap(), FakeRegistry::start().await);
    let closed = format!("127.0.0.2:{}", closed.local_addr().unwrap().port());
    for upstream in [closed, empty.host()] {
        let (tenants, layer) = (Tenants::at(BASIC).await, TestLayer::random(80, 50_000));
        let reference = LayerRef { registry: upstream.clone(), ..layer.push(&tenants.registry) };
        let mirrored =
            RegistryConfig { mirrors: vec![tenants.registry.host()], ..RegistryConfig::new(upstream) };
        let seed = tenants.without_login("seed", &[], as_seed).await;
        let nodes =
            three_nodes(&tenants, &seed, |config| config.origin.registries = vec![mirrored.clone()]).await;
        join_all(nodes.iter().map(|node| node.assert_reads(&reference, &layer))).await;
        assert_eq!(downloads(&tenants.registry), [None], "{}", reference.registry);
        seed.assert_metric(FROM_NODE, reference.size as f64).await;
    }
}

/// A node whose mirror changes one byte of the blob, and has paused before its last byte. The node is supplying the layer to the seed.
async fn behind_corrupt_mirror(
    tenants: &Tenants,
    seed: &Peer,
    layer: &TestLayer,
) -> (Peer, FakeRegistry, tokio::sync::watch::Sender<()>) {
    let (reference, mirror) = (layer.push(&tenants.registry), FakeRegistry::start().await);
    layer.touch(&mirror, &layer.push(&mirror));
    let hold = mirror.withhold(layer.blob.len() - 1..layer.blob.len());
    let mirrored =
        RegistryConfig { mirrors: vec![mirror.host()], ..RegistryConfig::new(tenants.registry.host()) };
    let node = tenants.alices("one", &[seed], |config| config.origin.registries = vec![mirrored]).await;
    assert!(node.client.open_layer(&reference, Duration::from_millis(1)).await.is_err());
    seed.wait_for_metric(FROM_NODE, 1.0).await;
    (node, mirror, hold)
}

#[tokio::test(flavor = "multi_thread")]
async fn another_node_is_asked_after_wrong_bytes() {
    let (tenants, layer) = (Tenants::at(BASIC).await, TestLayer::random(8, 50_000));
    let (reference, seed) =
        (layer.push(&tenants.registry), tenants.without_login("seed", &[], as_seed).await);
    let (one, _mirror, hold) = behind_corrupt_mirror(&tenants, &seed, &layer).await;
    let two = tenants.node("two", &[&seed]).await;
    assert!(two.client.open_layer(&reference, Duration::from_millis(1)).await.is_err());
    seed.wait_for_tasks("serve an opening", 2).await;
    drop(hold);
    tokio::join!(one.assert_reads(&reference, &layer), two.assert_reads(&reference, &layer));
    assert_eq!(downloads(&tenants.registry), [None]);
    assert_eq!([one.metric(FROM_ORIGIN).await, two.metric(FROM_ORIGIN).await], [reference.size as f64; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_share_a_corrupt_mirror_cost_the_registry_one_copy() {
    let (tenants, layer) = (Tenants::at(BASIC).await, TestLayer::random(8, 50_000));
    let (reference, seed) =
        (layer.push(&tenants.registry), tenants.without_login("seed", &[], as_seed).await);
    let (one, mirror, hold) = behind_corrupt_mirror(&tenants, &seed, &layer).await;
    let mut nodes = vec![one];
    for name in ["two", "three"] {
        let mirrored =
            RegistryConfig { mirrors: vec![mirror.host()], ..RegistryConfig::new(tenants.registry.host()) };
        let node = tenants.alices(name, &[&seed], |config| config.origin.registries = vec![mirrored]).await;
        assert!(node.client.open_layer(&reference, Duration::from_millis(1)).await.is_err());
        nodes.push(node);
    }
    seed.wait_for_tasks("serve an opening", 3).await;
    drop(hold);
    for node in &nodes {
        node.assert_reads(&reference, &layer).await;
    }
    assert_eq!(downloads(&tenants.registry), [None]);
    seed.assert_metric(FROM_NODE, 2.0 * reference.size as f64).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_node_skips_its_mirror_after_wrong_bytes() {
    let (tenants, layer) = (Tenants::at(BASIC).await, TestLayer::random(8, 50_000));
    let (reference, seed) =
        (layer.push(&tenants.registry), tenants.without_login("seed", &[], as_seed).await);
    let (one, _mirror, hold) = behind_corrupt_mirror(&tenants, &seed, &layer).await;
    drop(hold);
    one.assert_reads(&reference, &layer).await;
    assert_eq!(downloads(&tenants.registry), [None]);
    seed.assert_metric(FROM_NODE, 2.0 * reference.size as f64).await;
}

/// Only the node's mirror has the first layer. The seed gets 404 and right bytes, or is refused once and gets wrong bytes.
#[tokio::test(flavor = "multi_thread")]
async fn an_absent_or_wrong_blob_does_not_make_nodes_supply_its_repository() {
    for is_right in [true, false] {
        let (tenants, mirror) = (Tenants::at(Access::Open).await, FakeRegistry::start().await);
        let (host, first, second) =
            (tenants.registry.host(), TestLayer::random(3, 50_000), TestLayer::random(4, 50_000));
        let absent = LayerRef { registry: host.clone(), ..first.push(&mirror) };
        if !is_right {
            first.touch(&mirror, &first.push(&mirror));
            tenants.registry.change_access(BASIC);
        }
        let mirrored = RegistryConfig { mirrors: vec![mirror.host()], ..RegistryConfig::new(host) };
        let seed = tenants.without_login("seed", &[], as_seed).await;
        let one = tenants.alices("one", &[&seed], |config| config.origin.registries = vec![mirrored]).await;
        assert_eq!(one.client.open_layer(&absent, SOON).await.is_ok(), is_right);
        assert!(seed.metric(FROM_NODE).await >= absent.size as f64);

        tenants.registry.change_access(Access::Open);
        let present = second.push(&tenants.registry);
        one.assert_reads(&present, &second).await;
        seed.assert_metric(FROM_ORIGIN, present.size as f64).await;
    }
}

/// The seed has the base layer from a public registry, and must check that the private one has it too.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_supplies_the_samples_of_a_layer_that_came_from_another_registry() {
    let (tenants, public) = (Tenants::at(BASIC).await, FakeRegistry::start().await);
    let layer = TestLayer::random(80, 50_000);
    let registry = public.host().replace("127.0.0.1", "localhost");
    let (base, copy) = (LayerRef { registry, ..layer.push(&public) }, layer.push(&tenants.registry));
    let seed = tenants.without_login("seed", &[], as_seed).await;
    seed.client.open_layer(&base, SOON).await.unwrap();
    let node = tenants.node("one", &[&seed]).await;
    node.assert_reads(&copy, &layer).await;
    assert_eq!(downloads(&tenants.registry), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_without_a_seeds_certificate_is_not_offered_the_blob() {
    let (tenants, layer) = (Tenants::at(BASIC).await, TestLayer::random(4, 50_000));
    let open = Open { supplies: true, ..Open::new(layer.push(&tenants.registry)) };
    let (seed, node) = (tenants.seed().await, tenants.node("one", &[]).await);
    assert!(seed.opening("alice", &open).await.supply().is_some());
    assert!(node.opening("alice", &open).await.supply().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plaintext_cluster_sends_the_seed_nothing_and_the_node_reports_why() {
    let (tenants, layer) = (Tenants::at(BASIC).await, TestLayer::random(4, 50_000));
    let reference = layer.push(&tenants.registry);
    let plaintext = |config: &mut Config| {
        (config.cluster.plaintext, config.cluster.secret_file) = (true, "/nonexistent".into())
    };
    let seed = tenants.without_login("seed", &[], crate::rig::seed_with(plaintext)).await;
    let node = tenants.alices("one", &[&seed], plaintext).await;
    node.assert_reads(&reference, &layer).await;
    assert_eq!(seed.metric(RECEIVED).await, 0.0);
    let [unshared] = &node.status().await.unshared[..] else { panic!("one repository is not shared") };
    assert!(
        unshared.repository.ends_with(&reference.repository) && unshared.cause.contains("401"),
        "{unshared:?}"
    );
}
