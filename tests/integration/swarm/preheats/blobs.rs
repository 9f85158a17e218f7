//! Preheats for nodes that pull through the registry mirror.

use d7y_origin::testing::{Access, Ending, Turn};
use d7y_types::FileRef;

use super::*;
use crate::mirror::{LOGIN, mirrored, path, write_login};
use crate::rig::{FROM_ORIGIN, total};

async fn forms(peer: &Peer, layer: &LayerRef) -> (bool, bool) {
    (has(peer, layer.task()).await, has(peer, FileRef::of_blob(layer).task()).await)
}

/// With two seeds, a layer and its blob often belong to different ones.
#[tokio::test(flavor = "multi_thread")]
async fn the_registry_sends_each_layer_once_whichever_peer_starts_first() {
    let site = Site::new().await;
    let seeds = [site.join("a", Role::Seed, |_| ()).await, site.join("b", Role::Seed, |_| ()).await];
    let lazy = site.join("lazy", Role::Node, |_| ()).await;
    let mirror = site.join("mirror", Role::Node, mirrored(&site.registry)).await;
    assert!(site.vitals("mirror").await.unwrap().wants_blobs);
    let (all, mut bytes) = (["a", "b", "lazy", "mirror"], 0);
    for (round, first) in (0..).zip([&all[..1], &all[2..3], &all[3..], &all[..]]) {
        let layers = [1, 2].map(|number| site.layer(2 * round + number));
        let job = |peers| PreheatRequest {
            wants_blobs: true,
            ..job(&round.to_string(), &layers.each_ref(), peers)
        };
        site.finish(&job(first)).await;
        site.preheat(&job(&all)).await;
        for layer in &layers {
            let held =
                [forms(&seeds[0], layer).await, forms(&lazy, layer).await, forms(&mirror, layer).await];
            assert_eq!(held, [(true, true), (true, false), (false, true)]);
            assert_eq!(mirror.ask("GET", &path(layer), &[]).await.body.len() as u64, layer.size);
            bytes += layer.size;
        }
        let from_origin = total(seeds.iter().chain([&lazy, &mirror]), FROM_ORIGIN).await;
        assert_eq!(from_origin, bytes as f64, "{first:?} first");
    }
    assert!(!site.vitals("lazy").await.unwrap().wants_blobs);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_node_also_needs_the_layers_once_it_has_a_snapshotter() {
    let site = Site::new().await;
    let node = site.join("node", Role::Node, mirrored(&site.registry)).await;
    let layer = site.layer(2);
    let job = PreheatRequest { wants_blobs: true, ..job("1", &[&layer], &["node"]) };
    site.finish(&job).await;
    node.client.set_image_layers([], &[], SOON).await.unwrap();
    assert_eq!(site.check("node", &["1"]).await.lacking_jobs, ["1"]);
    site.preheat(&job).await;
    assert_eq!(forms(&node, &layer).await, (true, true));
    node.assert_metric(FROM_ORIGIN, layer.size as f64).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_blob_is_served_from_the_cache_to_a_client_with_a_login() {
    let site =
        Site::with(FakeRegistry::start_with(Access::Basic("robot", "hunter2"), Ending::Orderly).await).await;
    let logged_in = |config: &mut Config| {
        mirrored(&site.registry)(config);
        config.origin.docker_config = Some(write_login(&site.cluster, &site.registry));
    };
    let _seed = site.join("seed", Role::Seed, logged_in).await;
    let node = site.join("node", Role::Node, logged_in).await;
    let layer = site.layer(2);
    site.registry.add_image("app", "1", std::slice::from_ref(&layer));
    site.preheat(&PreheatRequest { wants_blobs: true, ..job("1", &[&layer], &["seed", "node"]) }).await;
    assert_eq!(node.ask("GET", &path(&layer), &[]).await.status(), 401);
    site.registry.always(Turn::status(500));
    assert_eq!(node.ask("GET", "/v2/app/manifests/1", &[LOGIN]).await.status(), 200);
    assert_eq!(node.ask("GET", &path(&layer), &[LOGIN]).await.body.len() as u64, layer.size);
}
