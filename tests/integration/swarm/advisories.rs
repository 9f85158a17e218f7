//! Rows of tests/advisories.md in which a member of the cluster attacks another.

use std::net::Ipv4Addr;
use std::time::Duration;

use d7y_origin::RegistryConfig;
use d7y_origin::testing::{Access, Ending, FakeRegistry, Turn};
use d7y_peer::{Config, Role};
use d7y_transfer::{Open, Opened};
use d7y_types::{Content, FileRef, LayerRef};
use serde_json::json;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

use crate::daemon::Scheduler;
use crate::layer::TestLayer;
use crate::rig::{Cluster, Peer, any, fallback_after, seed_with};
use crate::scheduled::join_with;
use crate::{SOON, blob_requests};

const NOT_FOR_OTHERS: &str = "an address of this machine";

/// As on a real host: other machines can reach it.
fn reachable(config: &mut Config) {
    config.transfer.listen = (Ipv4Addr::UNSPECIFIED, 0).into();
}

/// The words of the refusal; none when it is given.
async fn refusal(peer: &Peer, open: Open) -> Option<String> {
    let mut stream = peer.opening("hostile", &open).await;
    loop {
        match stream.next(SOON).await {
            Ok(Opened::Index(_)) => return None,
            Ok(Opened::Failed { message, .. }) => return Some(message),
            Err(error) => return Some(error.to_string()),
            Ok(_) => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2025_59346_a_seed_reads_no_layer_for_others_where_only_its_machine_reaches() {
    let (inner, named, leads_in) =
        (FakeRegistry::start().await, FakeRegistry::start().await, FakeRegistry::start().await);
    let asks_in =
        FakeRegistry::start_with(Access::Realm(format!("http://{}/token", inner.host())), Ending::Orderly)
            .await;
    leads_in.always(Turn::Redirect(format!("http://{}/latest/meta-data", inner.host())));
    let cluster = Cluster::new();
    let of_seed = |config: &mut Config| {
        reachable(config);
        config.role = Role::Seed;
        config.origin.registries =
            [&named, &leads_in, &asks_in].map(|at| RegistryConfig::new(at.host())).into();
    };
    let seed = cluster.start_with("seed", &[], of_seed).await;
    let table = [
        (&inner, inner.host()),
        (&inner, inner.host().replace("127.0.0.1", "localhost")),
        (&inner, inner.host().replace("127.0.0.1", "[::ffff:127.0.0.1]")),
        (&inner, seed.running.observability[0].to_string()),
        (&leads_in, leads_in.host()),
        (&asks_in, asks_in.host()),
    ];
    for (files, (at, registry)) in (1..).zip(table) {
        let layer = LayerRef { registry, ..TestLayer::random(files, 1000).push(at) };
        let said = refusal(&seed, Open::new(layer.clone())).await;
        assert!(
            said.as_ref().is_some_and(|said| said.contains(NOT_FOR_OTHERS)),
            "{}: {said:?}",
            layer.registry
        );
    }
    assert!(inner.seen().is_empty(), "{:?}", inner.seen());
    assert_eq!(refusal(&seed, Open::new(TestLayer::random(9, 1000).push(&named))).await, None);
}

/// A node looks at the registry under whose name a layer is asked for, and tries that name when it reads the layer again.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2025_59346_a_node_reads_its_own_loopback_for_its_own_images_only() {
    let (own, inner) = (FakeRegistry::start().await, FakeRegistry::start().await);
    let layer = TestLayer::random(3, 10_000);
    let reference = layer.push(&own);
    let cluster = Cluster::with_quick_fallback();
    let node = cluster.start_with("node", &[], reachable).await;
    node.assert_reads(&reference, &layer).await;
    let planted = LayerRef { registry: inner.host().replace("127.0.0.1", "localhost"), ..layer.push(&inner) };
    let said = refusal(&node, Open::new(planted.clone())).await;
    assert!(said.as_ref().is_some_and(|said| said.contains(NOT_FOR_OTHERS)), "{said:?}");

    // Its chunks are lost while it is down; the name is planted anew before somebody reads.
    node.damage_device(&reference);
    node.reboot(&reference);
    node.stop().await;
    let lazy = |config: &mut Config| {
        reachable(config);
        config.fetch.background = false;
    };
    let node = cluster.start_with("node", &[], lazy).await;
    node.client.open_layer(&reference, SOON).await.unwrap();
    assert!(refusal(&node, Open::new(planted)).await.is_some());
    node.client.ensure_range(reference.task(), d7y_types::ByteRange::new(0, 4096), SOON).await.unwrap();
    assert_eq!(blob_requests(&own), 2, "it was read again");
    assert!(inner.seen().is_empty(), "{:?}", inner.seen());
}

#[tokio::test(flavor = "multi_thread")]
async fn cve_2025_59352_no_name_that_a_member_says_is_a_path() {
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let seed = cluster.start("seed", Role::Seed, &[]).await;
    let (private, layer) =
        (cluster.directory.path().join("private"), TestLayer::random(1, 1000).push(&registry));
    std::fs::write(&private, "hush").unwrap();
    let file = |url: String| {
        let named = json!({ "url": url, "version": { "entity_tag": "a", "modified": "", "bytes": 4 } });
        Content::File(serde_json::from_value::<FileRef>(named).unwrap())
    };
    let table = [
        file(format!("file://{}", private.display())),
        file(private.display().to_string()),
        LayerRef { repository: "../../private".into(), ..layer.clone() }.into(),
        LayerRef { registry: "../../private".into(), ..layer }.into(),
    ];
    for content in table {
        assert!(refusal(&seed, Open::new(content.clone())).await.is_some(), "{content:?}");
    }
    assert_eq!(seed.client.status(SOON).await.unwrap().layers, []);
    assert!(registry.seen().is_empty() && std::fs::read(private).unwrap() == b"hush");
}

/// The scheduler passes a claimed address on, and peers dial it. Nothing that the claimant has chosen is said there, and nothing in clear.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2026_54637_cve_2025_59410_an_address_that_a_member_claims_hears_only_a_tls_hello() {
    let (registry, cluster) = (FakeRegistry::start().await, Cluster::new());
    let (scheduler, trap) = (Scheduler::start().await, TcpListener::bind(any()).await.unwrap());
    let claims = seed_with(|config| config.transfer.advertise = trap.local_addr().unwrap().to_string());
    let seed = join_with(&cluster, scheduler.address, "seed", claims).await;
    let tiny = TestLayer::random(1, 10);
    let reference = tiny.push(&registry);
    seed.client.open_layer(&reference, SOON).await.unwrap();
    let node = join_with(&cluster, scheduler.address, "node", fallback_after(Duration::from_secs(1))).await;
    let mut heard = Vec::new();
    let listening = async {
        while let Ok((mut stream, _)) = trap.accept().await {
            heard.push(stream.read_u16().await.ok());
        }
    };
    tokio::select! {
        () = listening => unreachable!(),
        () = node.assert_reads(&reference, &tiny) => {}
    }
    // RFC 8446, 5.1: a handshake record.
    assert!(
        heard.contains(&Some(0x1603)) && heard.iter().flatten().all(|first| *first == 0x1603),
        "{heard:x?}"
    );
}
