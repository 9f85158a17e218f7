//! Preheats that do not fit beside each other.

use d7y_chassis::ByteSize;

use super::*;

const WAY_OUT: &str = "d7y preheat rm NAME";

fn limited(config: &mut Config) {
    config.store.limit = ByteSize::bytes(1_600_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preheat_is_refused_beside_another_until_that_is_released() {
    let site = Site::new().await;
    let node = site.join("node", Role::Node, limited).await;
    // A node needs 1 MB for either.
    let (first, second) = (site.layer(10), site.layer(11));
    let running = job("running", &[&first], &["node"]);
    let assert_refused = async |name| {
        let refused = job(name, &[&second], &["node"]);
        assert!(site.errors_of(&refused).await[0].contains(WAY_OUT));
        site.end(&refused, 0, false).await;
    };
    site.finish(&running).await;
    assert_refused("beside a running one").await;
    site.preheat(&running).await;
    assert_refused("beside a kept one").await;
    assert!(!site.registry.seen().iter().any(|seen| seen.target.contains(&second.digest.to_string())));

    site.preheat(&PreheatRequest { pin_until: 1, keep_seconds: 0, ..job("release", &[&first], &["node"]) })
        .await;
    site.preheat(&job("in its place", &[&second], &["node"])).await;
    assert!(has(&node, second.task()).await && !has(&node, first.task()).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_layer_that_expands_beyond_the_limit_fails_and_evicts_nothing() {
    let site = Site::new().await;
    let seed = site.join("seed", Role::Seed, |_| ()).await;
    let (kept, expanding) = (site.layer(10), TestLayer::with_zeros(45, 100_000).push(&site.registry));
    // By the size of its blob it would fit, so the store refuses it only during the download.
    let limit = ByteSize::bytes(kept.size + expanding.size + 200_000);
    let node = site.join("node", Role::Node, |config| config.store.limit = limit).await;
    site.preheat(&job("kept", &[&kept], &["node"])).await;
    let errors = site.errors_of(&job("expanding", &[&expanding], &["node"])).await;
    assert!(errors[0].contains(WAY_OUT), "{errors:?}");
    assert!(has(&seed, expanding.task()).await && has(&node, kept.task()).await);
    assert_eq!(node.client.tasks(SOON).await.unwrap().len(), 1, "the incomplete layer is removed");
}
