//! A node's own cache: proofs of access (`docs/adr/0006`).

use std::time::{Duration, SystemTime};

use d7y_chassis::HumanDuration;
use d7y_origin::testing::{Access, FakeRegistry, Turn};
use d7y_peer_client::ClientError;
use d7y_proto::local::Reason;
use d7y_types::LayerRef;

use super::Tenants;
use crate::layer::TestLayer;
use crate::rig::{Peer, until};
use crate::{SOON, blob_requests, refused};

pub(super) const DAY: Duration = Duration::from_secs(24 * 3600);

/// A node with alice's login that has read an image of two layers.
pub(super) async fn with_image(tenants: &Tenants) -> (Peer, [LayerRef; 2], TestLayer) {
    let (lower, upper) = (TestLayer::random(9, 50_000), TestLayer::random(10, 50_000));
    let image = [lower.push(&tenants.registry), upper.push(&tenants.registry)];
    let node = tenants.node("one", &[]).await;
    node.assert_reads(&image[0], &lower).await;
    node.assert_reads(&image[1], &upper).await;
    for layer in &image {
        wait_for_marks(&node, layer, "private.", 1).await;
    }
    (node, image, lower)
}

/// The files in a layer's directory whose names begin with `prefix`.
pub(super) fn marks(node: &Peer, layer: &LayerRef, prefix: &str) -> Vec<std::path::PathBuf> {
    let entries = std::fs::read_dir(node.file_of(layer, "")).unwrap().map(Result::unwrap);
    let marks = entries.filter(|entry| entry.file_name().to_str().unwrap().starts_with(prefix));
    marks.map(|entry| entry.path()).collect()
}

pub(super) async fn wait_for_marks(node: &Peer, layer: &LayerRef, prefix: &str, count: usize) {
    until(prefix, async || marks(node, layer, prefix).len() >= count).await;
}

/// The files of a layer that say when it was proven.
fn proofs(node: &Peer, layer: &LayerRef) -> Vec<std::fs::File> {
    let proofs = [marks(node, layer, "reference.json"), marks(node, layer, "proof.")].concat();
    proofs.iter().map(|path| std::fs::File::open(path).unwrap()).collect()
}

pub(super) fn age(node: &Peer, image: &[LayerRef], by: Duration) {
    for proof in image.iter().flat_map(|layer| proofs(node, layer)) {
        proof.set_modified(SystemTime::now() - by).unwrap();
    }
}

async fn wait_until_renewed(node: &Peer, image: &[LayerRef]) {
    let is_new =
        |proof: &std::fs::File| proof.metadata().unwrap().modified().unwrap() > SystemTime::now() - DAY;
    let is_renewed = |layer| proofs(node, layer).iter().any(is_new);
    until("the proofs are renewed", async || image.iter().all(is_renewed)).await;
}

pub(super) async fn start(node: &Peer, image: &[LayerRef], deadline: Duration) -> Result<(), ClientError> {
    node.client.check_access(image, &[], &[], deadline).await
}

pub(super) async fn pull(node: &Peer, layer: &LayerRef) -> Result<(), ClientError> {
    node.client.open_if_supplied(layer, SOON, SOON).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn bobs_image_has_nothing_of_alices_layer_on_the_same_node() {
    let (tenants, bobs) = (Tenants::new().await, FakeRegistry::start().await);
    let (node, [alices, _], layer) = with_image(&tenants).await;
    let forged = layer.push(&bobs);
    layer.change(&bobs, &forged);
    let at_his_registry = LayerRef { registry: forged.registry.replace("127.0.0.1", "localhost"), ..forged };
    let in_his_repository = LayerRef { repository: "bobs".into(), ..alices.clone() };
    for name in [at_his_registry, in_his_repository] {
        assert_eq!(refused(pull(&node, &name).await).0, Reason::Unauthorized, "{name:?}");
        assert_eq!(refused(start(&node, &[name], SOON).await).0, Reason::Unauthorized);
    }
    assert!(blob_requests(&bobs) > 0, "his registry was asked");
    let before = tenants.given().len();
    pull(&node, &alices).await.unwrap();
    start(&node, &[alices], Duration::ZERO).await.unwrap();
    assert_eq!(tenants.given().len(), before, "hers costs no request");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_repository_that_has_the_layer_costs_one_byte_once() {
    let tenants = Tenants::new().await;
    let (node, [first, _], layer) = with_image(&tenants).await;
    tenants.registry.add_blob("second", layer.blob.clone());
    let (second, before) = (LayerRef { repository: "second".into(), ..first }, tenants.given().len());
    pull(&node, &second).await.unwrap();
    node.stop().await;
    let node = tenants.node("one", &[]).await;
    pull(&node, &second).await.unwrap();
    assert_eq!(tenants.given()[before..], [Some("bytes=0-0".to_owned())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proof_stands_for_its_lifetime_while_the_registry_is_away() {
    let tenants = Tenants::new().await;
    let (node, image, lower) = with_image(&tenants).await;
    tenants.registry.always(Turn::status(503));
    node.stop().await;
    let node = tenants.node("one", &[]).await;
    age(&node, &image, 6 * DAY);
    start(&node, &image, Duration::ZERO).await.unwrap();

    age(&node, &image, 8 * DAY);
    assert_eq!(refused(start(&node, &image, Duration::ZERO).await).0, Reason::Deadline);
    let (reason, why) = refused(start(&node, &image, SOON).await);
    assert!(reason == Reason::Unauthorized && why.contains("access.proofLifetime"), "{why}");
    node.assert_reads(&image[0], &lower).await;

    node.stop().await;
    let longer = HumanDuration::from(30 * DAY);
    let node = tenants.alices("one", &[], |config| config.access.proof_lifetime = longer).await;
    start(&node, &image, Duration::ZERO).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lapsed_proof_costs_one_request_for_an_image_and_ends_with_the_login() {
    let tenants = Tenants::new().await;
    let (node, image, _) = with_image(&tenants).await;
    age(&node, &image, 8 * DAY);
    let before = tenants.given().len();
    start(&node, &image, SOON).await.unwrap();
    start(&node, &image, Duration::ZERO).await.unwrap();
    assert_eq!(tenants.given().len() - before, 1);

    age(&node, &image, 8 * DAY);
    tenants.registry.always(Turn::status(404));
    start(&node, &image, SOON).await.expect("an image that was deleted there goes on starting");

    age(&node, &image, 8 * DAY);
    tenants.registry.always(Turn::Serve);
    tenants.registry.change_access(Access::Basic("robot", "another"));
    assert_eq!(refused(start(&node, &image, SOON).await).0, Reason::Unauthorized);
}

/// Its row in the snapshotter has the name of the image that brought it first.
#[tokio::test(flavor = "multi_thread")]
async fn a_base_layer_is_proven_by_the_repository_of_the_image_that_starts() {
    let tenants = Tenants::new().await;
    let (node, [lower, _], _) = with_image(&tenants).await;
    let (its, base) =
        ([format!("{}/app", lower.registry)], [LayerRef { repository: "gone".into(), ..lower }]);
    assert_eq!(refused(start(&node, &base, SOON).await).0, Reason::Unauthorized);
    node.client.check_access(&base, &its, &[], Duration::ZERO).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn proofs_are_renewed_half_way_by_a_start_and_for_what_is_mounted() {
    let tenants = Tenants::new().await;
    let (node, image, _) = with_image(&tenants).await;
    age(&node, &image, 4 * DAY);
    start(&node, &image, Duration::ZERO).await.unwrap();
    wait_until_renewed(&node, &image).await;

    node.stop().await;
    let short = HumanDuration::from_secs(1);
    let node = tenants.alices("one", &[], |config| config.access.proof_lifetime = short).await;
    age(&node, &image, 4 * DAY);
    node.client.pin_layers(image.iter().map(LayerRef::task), SOON).await.unwrap();
    wait_until_renewed(&node, &image).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_layer_needs_no_proof() {
    let tenants = Tenants::at(Access::Open).await;
    let (layer, node) = (TestLayer::random(3, 50_000), tenants.without_login("one", &[], |_| {}).await);
    let image = [layer.push(&tenants.registry)];
    node.assert_reads(&image[0], &layer).await;
    age(&node, &image, 8 * DAY);
    let before = blob_requests(&tenants.registry);
    start(&node, &image, Duration::ZERO).await.unwrap();
    pull(&node, &LayerRef { repository: "another".into(), ..image[0].clone() }).await.unwrap();
    assert_eq!(blob_requests(&tenants.registry), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_layer_that_was_read_with_a_login_outlives_that_login() {
    let tenants = Tenants::at(Access::Basic("robot", "hunter2")).await;
    let (node, image, _) = with_image(&tenants).await;
    tenants.registry.change_access(Access::Open);
    age(&node, &image, 8 * DAY);
    tenants.registry.then([Turn::status(403)]);
    start(&node, &image[..1], SOON).await.unwrap();
    assert!(node.file_of(&image[0], "public").exists());
}
