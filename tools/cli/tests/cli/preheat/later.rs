//! Chosen peers, and what is done with a job after it has begun.

use serde_json::{Value, json};

use super::*;

impl Site {
    pub(super) fn json(&self, args: &[&str]) -> Value {
        let ended = self.preheat(&self.token, &[args, &["-o", "json"]].concat());
        serde_json::from_str(&ended.stdout).unwrap_or_else(|_| panic!("{args:?}: {ended:?}"))
    }

    /// Asks until the answer is as wanted: schedulers and the manager hear of things a moment later.
    pub(super) async fn until(&self, args: &[&str], wanted: impl Fn(&Value) -> bool) -> Value {
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let answer = self.json(args);
            if wanted(&answer) {
                return answer;
            }
            assert!(Instant::now() < deadline, "{args:?}: {answer}");
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn named_and_counted_peers_get_an_image_and_stat_says_who_has_it() {
    let registry = FakeRegistry::start().await;
    let layers = [1, 2].map(|first| push_layer_of(&registry, first));
    registry.add_image("app", "1", &layers[..1]);
    registry.add_image("app", "2", &layers[1..]);
    let [counted, named] = [1, 2].map(|tag| format!("{}/app:{tag}", registry.host()));
    let site = Site::start().await;
    site.add_node("", "other").await;
    // With both nodes known to the manager.
    site.until(&[&counted, "--count", "2"], |jobs| jobs[0]["peers_done"] == 2).await;
    site.check(&[&counted, "--count", "1"], 0, &["done", " 1/1 "]);
    site.check(&[&counted, "--ips", "127.0.0.1"], 0, &["done", " 2/2 "]);
    site.check(&[&named, "--ips", "node-other,10.9.9.9"], 1, &["no peer with the address or name 10.9.9.9"]);
    site.check(&[&named, "--ips", "node-other", "-o", "yaml"], 0, &["state: done", "peers: 1"]);
    assert_eq!([site.has("", &layers[1]), site.has("other", &layers[1])], [false, true]);

    site.until(&["stat"], |rows| rows[0]["holders"] == json!(["node-other"]) && rows[1]["whole"] == 2).await;
    assert_eq!(site.json(&["stat", &counted]).as_array().unwrap().len(), 1);
    site.until(&["stat", &named], |rows| rows[0]["tenures"][0]["kept"] == "preheated").await;
    site.check(&["stat", &named], 0, &["its keep time on node-other ends at"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_cancelled_retried_and_scheduled() {
    let (registry, layer) = registry_with_app().await;
    let (site, image) = (Site::start().await, format!("{}/app:1", registry.host()));
    // The config is served, the layer behind it is not.
    registry.then([Turn::Serve]);
    registry.always(Turn::status(404));
    site.check(&[&image, "--scope", "all-peers"], 1, &["1 of 1 peers failed", "d7y preheat --retry 1"]);
    registry.always(Turn::Serve);
    // A peer remembers the registry's refusal for some seconds.
    let done = site.until(&["--retry", "1"], |jobs| jobs[0]["state"] == "done").await;
    assert!(done[0]["peers_done"] == 1 && done[0]["image"] == image && site.has("", &layer), "{done}");
    site.check(&["--retry", &done[0]["id"].to_string()], 1, &["has nothing left to retry"]);
    registry.always(Turn::StallHead);
    let stalled = site.json(&[&image, "--wait=false"])[0]["id"].to_string();
    site.check(&["--cancel", &stalled], 0, &["cancelled by root"]);

    site.check(&[&image, "--schedule", "0 3 * * *"], 0, &["schedule 1", "T03:00:00"]);
    site.check(&[&format!("{image}*")], 1, &["needs --schedule"]);
    site.check(&[&image, "--schedule", "often"], 1, &["cron must be minute, hour"]);
    site.check(&["hf://org/model", "--schedule", "0 3 * * *"], 1, &["only images"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preheat_is_pinned_until_its_pin_is_ended() {
    let (registry, _) = registry_with_app().await;
    let (site, image) = (Site::start().await, format!("{}/app:1", registry.host()));
    let pin = |until| [&image, "--scope", "all-peers", "--pin-until", until];
    site.check(&pin("31days"), 1, &["at most 30 days"]);
    let jobs = site.json(&pin("48h"));
    assert!(jobs[0]["state"] == "done" && jobs[0]["note"] == "", "{jobs}");
    site.until(&["stat"], |rows| rows[0]["tenures"][0]["pinned_until"].is_u64()).await;
    site.check(&["stat"], 0, &["its pin on node- ends at"]);
    site.check(&pin("0s"), 0, &["done"]);
    site.until(&["stat"], |rows| rows[0]["tenures"][0]["kept"] == "cached").await;
    site.check(&["stat"], 0, &["node- receives", "until it needs the space"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preheat_does_not_evict_a_pinned_one() {
    let registry = FakeRegistry::start().await;
    let [pinned, other] = [1_u32, 2].map(|tag| {
        let data: Vec<u8> =
            (0..1 << 16).flat_map(|n| Sha256::digest((n << 2 | tag).to_le_bytes()).to_vec()).collect();
        let (mut tar, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_ustar());
        header.set_mode(0o644);
        header.set_size(data.len() as u64);
        tar.append_data(&mut header, "file", &data[..]).unwrap();
        let blob = registry.add_blob("app", tar.into_inner().unwrap());
        let layer = LayerRef { diff_id: blob.digest, compression: Compression::None, ..blob };
        registry.add_image("app", &tag.to_string(), &[layer]);
        format!("{}/app:{tag}", registry.host())
    });
    let site = Site::alone().await;
    site.add_scheduler("").await;
    let mut node = site.node_config("", "small");
    // A node keeps each of these layers in 2 MiB.
    node.store.limit = serde_json::from_value(json!("3500KiB")).unwrap();
    d7y_peer::start(node, tasks()).await.unwrap();
    site.check(&[&pinned, &other, "--scope", "all-peers"], 1, &["Not preheated: "]);
    // The failed request keeps nothing, whichever image it has brought.
    site.check(&[&other, "--scope", "all-peers", "--pin-until", "0s"], 0, &["done"]);
    site.check(&[&pinned, "--scope", "all-peers", "--pin-until", "1h"], 0, &["done"]);
    site.check(&[&other, "--scope", "all-peers"], 1, &["beside the pinned content"]);
    site.check(&[&pinned, "--scope", "all-peers", "--pin-until", "0s"], 0, &["done"]);
    site.check(&[&other, "--scope", "all-peers"], 0, &["done"]);
}
