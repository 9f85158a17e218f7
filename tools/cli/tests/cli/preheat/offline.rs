//! Nodes that die: the overview and the preheats report them.

use serde_json::{Value, json};

use super::*;

impl Site {
    /// Asks the REST API as root until its answer is as wanted.
    pub(super) async fn wait(&self, path: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let made = post(self.rest, "personal-access-tokens", r#"{"name":"wait"}"#).await;
        let bearer = format!("Bearer {}", made["token"].as_str().unwrap());
        let deadline = Instant::now() + Duration::from_secs(120);
        loop {
            let (_, answer) = exchange(self.rest, &format!("GET /api/v1/{path}"), &bearer, "").await;
            if wanted(&answer) {
                return answer;
            }
            assert!(Instant::now() < deadline, "{path}: {answer}");
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    }

    /// The node dies with the returned runtime.
    fn mortal_node(&self, name: &str) -> Mortal {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let config = self.node_config("", name);
        tokio::task::block_in_place(|| runtime.block_on(d7y_peer::start(config, tasks()))).unwrap();
        Mortal(Some(runtime))
    }
}

struct Mortal(Option<tokio::runtime::Runtime>);

impl Drop for Mortal {
    fn drop(&mut self) {
        tokio::task::block_in_place(|| self.0 = None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preheat_names_dead_nodes_and_fails_when_it_reaches_none() {
    let (registry, _) = registry_with_app().await;
    let (site, image) = (Site::alone().await, format!("{}/app:1", registry.host()));
    site.add_scheduler("").await;
    let seed = d7y_peer::Config { role: d7y_peer::Role::Seed, ..site.node_config("", "seed") };
    d7y_peer::start(seed, tasks()).await.unwrap();
    let (a, b) = (site.mortal_node("a"), site.mortal_node("b"));
    let count = |count: usize| move |rows: &Value| rows.as_array().unwrap().len() == count;
    site.wait("peers", count(3)).await;
    let all = [image.as_str(), "--scope", "all-peers"];
    let with = |share| [&all[..], &["--min-share", share]].concat();
    site.check(&with("100%"), 0, &["done", " 3/3 "]);

    drop(b);
    site.wait("peers/offline", count(1)).await;
    site.check(&all, 0, &["partial", " 2/3 ", "not reached: node-b (offline)", "d7y preheat --retry 2"]);
    let listed = site.wait("jobs?outcome=partial", count(1)).await;
    assert_eq!((&listed[0]["id"], &listed[0]["missed_peers"]), (&json!(2), &json!(1)));
    // The token has only the scope `jobs`. Each estimate has its peers in all, and those that are missing.
    let scopes = ["all_peers", "all_seed_peers", "50%"].map(|scope| json!({ "scope": scope }));
    let (bearer, body) = (format!("Bearer {}", site.token), json!({ "workloads": scopes }).to_string());
    let (_, lists) = exchange(site.rest, "POST /api/v1/preheat-nodes", &bearer, &body).await;
    let estimates = lists.as_array().unwrap().iter().map(|peers| {
        let peers = peers.as_array().unwrap();
        (peers.len(), peers.iter().filter(|peer| !peer["missing"].is_null()).count())
    });
    assert_eq!(Vec::from_iter(estimates), [(3, 1), (1, 0), (1, 0)]);
    site.check(&with("50%"), 0, &["partial"]);
    site.check(&with("51%"), 1, &["failed", "reached 1 of 2", "node-b (offline)"]);
    site.check(&with("0.9"), 2, &["1% to 100%"]);

    drop(a);
    let overview = site.wait("live/overview", |overview| overview["clusters"][0]["offline"] == 2).await;
    assert!(overview["clusters"][0]["problems"].to_string().contains("node-b offline since 2"), "{overview}");
    let failed = &site.json(&all)[0];
    assert_eq!((&failed["state"], &failed["missed"]), (&json!("failed"), &json!(["node-a", "node-b"])));

    let _back = [site.mortal_node("a"), site.mortal_node("b")];
    site.check(&["--retry", &failed["id"].to_string()], 0, &["done", " 2/2 "]);
    site.wait("live/overview", |overview| overview["clusters"][0]["offline"] == 0).await;
    site.check(&["--retry", "2"], 0, &["done", " 1/1 "]);
}

#[tokio::test(flavor = "multi_thread")]
async fn preheat_without_a_scheduler_calls_no_peer_offline_and_lists_no_content() {
    let (registry, _) = registry_with_app().await;
    let (site, image) = (Site::alone().await, format!("{}/app:1", registry.host()));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    tokio::task::block_in_place(|| runtime.block_on(site.add_scheduler("")));
    let (scheduler, _node) = (Mortal(Some(runtime)), site.mortal_node("a"));
    site.wait("peers", |peers| peers[0].is_object()).await;
    drop(scheduler);
    site.wait("live/overview", |overview| overview["clusters"][0]["unknown"].is_string()).await;
    site.check(&[&image, "--scope", "all-peers"], 1, &["scheduler", "node-a (state unknown)", "--retry 1"]);
    let job = site.wait("jobs/1", |job| job["outcome"] == "failed").await;
    let missed = &job["progress"]["missed"][0];
    assert!(missed["offline_since"].is_null() && missed["reason"] == "state unknown", "{missed}");
    site.check(&["stat"], 0, &["No preheated content was found", "d7y job ls"]);
}
