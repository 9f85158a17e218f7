//! The exit code as a gate, nodes by their labels, and removals.

use serde_json::json;

use super::*;

/// A seed and the nodes `cpu` and `gpu`, and the images `app:1` and `app:2`, whose first layer is the same.
async fn site_with_labels() -> (Site, FakeRegistry, [LayerRef; 3], [String; 2]) {
    let (site, registry) = (Site::alone().await, FakeRegistry::start().await);
    let layers = [0, 1, 2].map(|first| push_layer_of(&registry, first));
    let images = [1, 2].map(|tag| {
        registry.add_image("app", &tag.to_string(), &[layers[0].clone(), layers[tag].clone()]);
        format!("{}/app:{tag}", registry.host())
    });
    site.add_scheduler("").await;
    let seed = d7y_peer::Config { role: d7y_peer::Role::Seed, ..site.node_config("", "seed") };
    let gpu =
        d7y_peer::Config { labels: [("gpu".into(), "a100".into())].into(), ..site.node_config("", "gpu") };
    for config in [seed, gpu, site.node_config("", "cpu")] {
        d7y_peer::start(config, tasks()).await.unwrap();
    }
    site.wait("peers", |peers| peers[2].is_object()).await;
    (site, registry, layers, images)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_line_says_which_peers_a_scope_a_selector_or_a_share_has_reached() {
    let (site, _registry, layers, [image, _]) = site_with_labels().await;
    let table: [(&[&str], &str, [bool; 2]); 3] = [
        (&[], "on 1 seed and no node. Kept for 1h.", [false, false]),
        (
            &["--selector", "gpu in (a100,h100)"],
            "on 1 seed and 1 node with gpu in (a100,h100). Kept for 1h.",
            [true, false],
        ),
        (&["--min-share", "90%"], "and 2 nodes. Kept for 1h.", [true, true]),
    ];
    for (flags, place, held) in table {
        let ended = site.preheat(&site.token, &[&[image.as_str()], flags].concat());
        let last = ended.stdout.lines().last().unwrap_or_default();
        assert!(
            last.starts_with(&format!("Preheated: {image} (sha256:")) && last.ends_with(place),
            "{ended:?}"
        );
        assert_eq!((ended.code, ["gpu", "cpu"].map(|node| site.has(node, &layers[1]))), (Some(0), held));
    }
    site.check(&[&image, "-l", "tpu"], 1, &["no node matches the selector tpu", "Not preheated: "]);
    site.check(&[&image, "-l", "gpu: a100"], 1, &["is not a label selector"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_without_an_index_says_that_it_is_for_another_platform() {
    let (site, registry) = (Site::start().await, FakeRegistry::start().await);
    let config = json!({ "os": "linux", "architecture": "s390x", "rootfs": { "diff_ids": [] } });
    let config = registry.add_blob("app", config.to_string());
    let config = json!({ "mediaType": "application/vnd.oci.image.config.v1+json", "digest": config.digest, "size": config.size });
    registry.add_manifest(
        "app",
        "1",
        json!({ "schemaVersion": 2, "config": config, "layers": [] }).to_string(),
    );
    let said = ["is built only for linux/s390x, so it may not run on linux/", "(linux/s390x sha256:"];
    site.check(&[&format!("{}/app:1", registry.host()), "--scope", "all-peers"], 0, &said);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_spares_what_another_preheat_keeps_and_needs_no_registry() {
    let (site, registry, layers, [old, new]) = site_with_labels().await;
    site.check(&["rm", &old], 0, &["Removed: ", "Freed 0"]);
    assert!(!site.has("seed", &layers[1]), "a removal downloads nothing");
    site.check(&[&old, &new, "--scope", "all-peers"], 0, &["on 1 seed and 2 nodes"]);
    registry.always_manifests(Turn::status(404));
    let held = || ["seed", "cpu"].map(|peer| layers.each_ref().map(|layer| site.has(peer, layer)));
    site.check(&["rm", &old], 0, &["stays on node-cpu, node-gpu, node-seed: ", "from 1 seed and 2 nodes"]);
    assert_eq!(held(), [[true, false, true]; 2]);
    site.check(&["rm", &new, "--peers", "node-seed"], 0, &["from 1 seed and no node"]);
    assert_eq!(held(), [[false; 3], [true, false, true]]);
    site.check(&["rm", &format!("{new}0")], 1, &["no earlier preheat has this name"]);
    site.check(&["rm"], 1, &["needs an image"]);
    site.check(&["remove", &old], 1, &["has no command remove"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_spares_another_tag_of_the_same_image_and_the_seed_of_a_selector() {
    let (site, registry, layers, [release, _]) = site_with_labels().await;
    registry.add_image("app", "candidate", &layers[..2]);
    let candidate = format!("{}/app:candidate", registry.host());
    site.check(&[&candidate, &release, "--scope", "all-peers"], 0, &[]);
    let held = || ["seed", "cpu", "gpu"].map(|peer| site.has(peer, &layers[1]));
    site.check(&["rm", &candidate], 0, &["job 2 keeps or pins it under another name"]);
    assert_eq!(held(), [true; 3]);
    site.check(&["rm", &release, "-l", "gpu"], 0, &["from no seed and 1 node with gpu"]);
    assert_eq!(held(), [true, true, false]);

    let digest = registry.add_image("app", "candidate", &layers[..2]);
    site.check(&[&format!("{release}@{digest}"), "--scope", "all-peers"], 0, &[]);
    site.check(&["rm", &candidate], 0, &["keeps or pins it under another name"]);
    assert_eq!(held(), [true; 3]);
}
