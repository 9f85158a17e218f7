use super::site::{COMMIT, Site, WEIGHTS, tool};
use crate::files::content;
use crate::rig::Peer;

const SAME: &str = "cmp out/model.safetensors www/signed/weights; cmp out/config.json www/small/config.json; cat out/sub/empty";

fn curl(node: &Peer, args: &str) -> String {
    let hub = node.running.hub.unwrap();
    format!(
        "curl -so got -w '%{{http_code}} %{{exitcode}}' {args} http://{hub}/org/model/resolve/main/model.safetensors || true"
    )
}

/// With Xet installed and switched on, and the large file on the second page of the listing.
#[tokio::test(flavor = "multi_thread")]
async fn huggingface_hub_on_two_nodes_costs_the_hub_one_copy_of_a_gated_model() {
    let Some(_) = tool("python/bin/hf") else { return };
    let site = Site::with_model().await;
    let _peers = site.swarm(|_| {}).await;
    for name in ["one", "two"] {
        let python =
            "import huggingface_hub as hub; print(hub.snapshot_download('org/model', token='hf_good'))";
        let download = format!(
            r#"eval "$(d7y proxy env --peer {name}.yaml)"; at=$(HF_HOME={name}.hf python -c "{python}")"#
        );
        let snapshot = site.sh(None, &format!("{download}; ln -sfn $at out; {SAME}; echo $at")).await;
        assert!(snapshot.ends_with(COMMIT), "{snapshot}");
    }
    assert_eq!(site.sent("/signed/").await, WEIGHTS + 1, "and a byte for the second node's URL");
    assert_eq!(site.asked("xet").await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gated_model_on_the_node_is_given_to_nobody_whom_the_hub_refuses() {
    let site = Site::with_model().await;
    let [_seed, one, _] = site.swarm(|_| {}).await;
    for (args, expected) in [
        ("--oauth2-bearer hf_good", "200 0"),
        ("", "401 0"),
        ("-I", "401 0"),
        ("--oauth2-bearer hf_other", "401 0"),
        ("--oauth2-bearer hf_good -r 5-", "206 0"),
    ] {
        assert_eq!(site.sh(None, &curl(&one, args)).await, expected, "{args}");
    }
    assert!(site.got() == content(WEIGHTS)[5..]);
    assert!(site.asked("/signed/").await.iter().all(|line| !line.contains("hf_good")));
    assert_eq!(site.sh(None, "grep -rl hf_good seed one || true").await, "");
    let out = format!("curl -s --path-as-is http://{}/../info.json", one.running.hub.unwrap());
    assert_eq!(site.sh(None, &out).await, "d7y: this is not a valid hub path");
}

/// The hub's clients check no digest, and ask for the rest of what broke off.
#[tokio::test(flavor = "multi_thread")]
async fn weights_with_a_wrong_byte_never_come_whole() {
    let site = Site::with_model().await;
    let mut wrong = content(WEIGHTS);
    wrong[9] ^= 1;
    site.serve("signed/weights", wrong);
    let node = site.peer("node", &[], |_| {}).await;
    for args in ["--oauth2-bearer hf_good", "--oauth2-bearer hf_good -r 2900000-"] {
        assert_eq!(site.sh(None, &curl(&node, args)).await, "200 18", "{args}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn d7y_get_brings_a_repository_at_one_commit() {
    let site = Site::with_model().await;
    let _peers = site.swarm(|_| {}).await;
    let refused = site.sh(None, "! d7y get --peer one.yaml hf://org/model 2>&1").await;
    assert!(refused.contains("needs HF_TOKEN"), "{refused}");
    site.sh(None, &format!("HF_TOKEN=hf_good d7y get --peer one.yaml hf://org/model -o out; {SAME}")).await;
    let chosen = "mkdir -p .cache/huggingface; echo hf_good > .cache/huggingface/token
        d7y get --peer two.yaml hf://org/model --include '*.safetensors'; ls model";
    assert_eq!(site.sh(None, chosen).await, "model.safetensors");
    assert_eq!(
        site.sent("/signed/").await,
        WEIGHTS + 3,
        "a byte for each signature, and the seed checks the second"
    );
    assert!(site.asked("/resolve/").await.iter().all(|line| line.contains(COMMIT)));
    assert_eq!(site.sh(None, "d7y get --peer two.yaml hf://org/model@v1/config.json -o -").await, "{}");
    let pinned = site.sh(None, "d7y task pin --peer two.yaml hf://org/model/ 2>&1 | cut -d' ' -f3").await;
    assert_eq!(pinned, "hf://org/model/config.json\nhf://org/model/model.safetensors");
    site.serve("tree.json", r#"[{"type": "file", "path": "../out"}]"#.into());
    assert!(
        site.sh(None, "! d7y get --peer one.yaml hf://org/model 2>&1")
            .await
            .contains("below the output directory")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_hubs_word_on_a_digest_opens_no_file_from_elsewhere() {
    let site = Site::with_model().await;
    let node = site.peer("node", &[], |_| {}).await;
    site.sh(None, "mv www/signed/weights www/a; d7y get --peer node.yaml $HTTP/a --digest sha256:$(sha256sum www/a | cut -c-64)").await;
    assert_eq!(site.sh(None, &curl(&node, "-L --oauth2-bearer hf_good")).await, "404 0");
}
