//! New containers of cached images while the registry is down (`docs/adr/0006`). `tests/compat/upgrade` has the stores of earlier releases.

use std::time::Duration;

use d7y_origin::testing::{Access, FakeRegistry, Turn};
use d7y_proto::local::Reason;
use d7y_types::LayerRef;

use super::Tenants;
use super::cache::{DAY, age, marks, pull, start, wait_for_marks, with_image};
use crate::layer::TestLayer;
use crate::rig::Peer;
use crate::{SOON, refused};

/// Answers every request with 503, as a load balancer does whose registry is down.
fn take_down(registry: &FakeRegistry) {
    registry.change_access(Access::Open);
    registry.always(Turn::status(503));
}

/// Leaves the layers as a release stored them that never asked whether they are public, a month ago.
fn make_unclassified(node: &Peer, image: &[LayerRef]) {
    for mark in image.iter().flat_map(|layer| marks(node, layer, "private.")) {
        std::fs::remove_file(mark).unwrap();
    }
    age(node, image, 30 * DAY);
}

#[tokio::test(flavor = "multi_thread")]
async fn public_layer_read_with_a_login_starts_at_any_age() {
    let tenants = Tenants::at(Access::Open).await;
    // This registry asks for no password, so the login is a header of `hosts.toml`.
    let (certs, host) = (tenants.cluster.directory.path().join("certs.d"), tenants.registry.host());
    std::fs::create_dir_all(certs.join("_default")).unwrap();
    let hosts = format!("server = \"http://{host}\"\n[header]\nx-tenant = \"alice\"\n");
    std::fs::write(certs.join("_default/hosts.toml"), hosts).unwrap();
    let node = tenants.alices("one", &[], |config| config.origin.certs_directory = certs).await;
    let layer = TestLayer::random(3, 50_000);
    let image = [layer.push(&tenants.registry)];
    node.assert_reads(&image[0], &layer).await;
    assert!(tenants.registry.seen().iter().any(|seen| seen.tenant.is_some()));
    wait_for_marks(&node, &image[0], "public", 1).await;
    take_down(&tenants.registry);
    age(&node, &image, 30 * DAY);
    node.stop().await;
    let node = tenants.node("one", &[]).await;
    start(&node, &image, Duration::ZERO).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn public_image_starts_on_a_layer_that_came_from_a_private_one() {
    let (tenants, open) = (Tenants::new().await, FakeRegistry::start().await);
    let (node, [private, _], layer) = with_image(&tenants).await;
    let public = layer.push(&open);
    let public = LayerRef { registry: public.registry.replace("127.0.0.1", "localhost"), ..public };
    pull(&node, &public).await.unwrap();
    wait_for_marks(&node, &public, "public.", 1).await;
    take_down(&open);
    tenants.registry.change_access(Access::Basic("robot", "another"));
    let private = [private];
    age(&node, &private, 30 * DAY);
    start(&node, &[public], Duration::ZERO).await.unwrap();
    assert_eq!(refused(start(&node, &private, SOON).await).0, Reason::Unauthorized);
    assert!(!node.file_of(&private[0], "public").exists(), "other peers still need a ticket");
}

#[tokio::test(flavor = "multi_thread")]
async fn unclassified_layer_starts_only_under_names_that_have_had_it() {
    let tenants = Tenants::new().await;
    let (node, image, lower) = with_image(&tenants).await;
    tenants.registry.add_blob("other", lower.blob.clone());
    take_down(&tenants.registry);
    make_unclassified(&node, &image);
    start(&node, &image, SOON).await.unwrap();

    let other = [LayerRef { repository: "other".into(), ..image[0].clone() }];
    node.client.check_access(&other, &[], &other, SOON).await.expect("an earlier release pulled it");
    assert_eq!(refused(start(&node, &other, SOON).await).0, Reason::Unauthorized, "no release pulled it");
    assert!(pull(&node, &image[0]).await.is_err(), "a new image needs a proof");
}

#[tokio::test(flavor = "multi_thread")]
async fn unclassified_layer_is_refused_when_only_the_login_gets_an_answer() {
    let tenants = Tenants::new().await;
    let (node, [layer, _], _) = with_image(&tenants).await;
    let image = [layer];
    make_unclassified(&node, &image);
    tenants.registry.change_access(Access::Open);
    tenants.registry.then([Turn::status(429)]);
    tenants.registry.always(Turn::status(403));
    assert_eq!(refused(start(&node, &image, SOON).await).0, Reason::Unauthorized);
    assert_eq!(marks(&node, &image[0], "private.").len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn old_layers_are_classified_when_the_peer_starts() {
    let tenants = Tenants::new().await;
    let (node, image, _) = with_image(&tenants).await;
    make_unclassified(&node, &image);
    node.stop().await;
    let node = tenants.node("one", &[]).await;
    for layer in &image {
        wait_for_marks(&node, layer, "private.", 1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn private_image_costs_one_token_request_without_a_login() {
    let tenants = Tenants::new().await;
    let (_node, ..) = with_image(&tenants).await;
    let seen = tenants.registry.seen();
    let anonymous = seen.iter().filter(|seen| !seen.is_blob() && seen.authorization.is_none());
    assert_eq!(anonymous.count(), 1, "{seen:#?}");
}

/// Leaves the proofs as a peer writes them whose clock is `by` behind.
fn prove_with_slow_clock(node: &Peer, image: &[LayerRef], by: Duration) {
    for mark in
        image.iter().flat_map(|layer| [marks(node, layer, "clock"), marks(node, layer, "proof.")].concat())
    {
        let text = std::fs::read_to_string(&mark).unwrap();
        let (boot, booted_at) = text.trim().split_once(' ').unwrap();
        std::fs::write(mark, format!("{boot} {}\n", booted_at.parse::<u64>().unwrap() - by.as_secs()))
            .unwrap();
    }
    age(node, image, by);
}

#[tokio::test(flavor = "multi_thread")]
async fn private_image_starts_after_the_clock_is_corrected() {
    let tenants = Tenants::new().await;
    let (node, [first, _], lower) = with_image(&tenants).await;
    tenants.registry.add_blob("second", lower.blob.clone());
    let names = [LayerRef { repository: "second".into(), ..first.clone() }, first];
    pull(&node, &names[0]).await.unwrap();
    wait_for_marks(&node, &names[0], "private.", 2).await;
    take_down(&tenants.registry);
    prove_with_slow_clock(&node, &names[..1], 10 * DAY);
    node.stop().await;
    let node = tenants.node("one", &[]).await;
    for name in names.chunks(1) {
        start(&node, name, Duration::ZERO).await.unwrap();
    }
    age(&node, &names, 18 * DAY);
    tenants.registry.always(Turn::status(403));
    assert_eq!(refused(start(&node, &names[1..], SOON).await).0, Reason::Unauthorized, "8 days have passed");
}
