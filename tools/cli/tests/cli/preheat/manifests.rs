//! `d7y preheat -f`. The parser's own tests cover the forms of manifests.

use super::*;

fn deployment(name: &str, image: &str, fields: &str) -> String {
    let spec = format!("{{containers: [{{name: app, image: '{image}'}}], {fields}}}");
    format!(
        "---\napiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: {name}}}\nspec: {{template: {{spec: {spec}}}}}\n"
    )
}

fn preheat(site: &Site, input: &str) -> Ended {
    preheat_with(site, input, &[])
}

fn preheat_with(site: &Site, input: &str, flags: &[&str]) -> Ended {
    let mut command = command(["preheat", "-f", "-", "--manager", &site.rest.to_string()]);
    run(command.args(flags).env("D7Y_TOKEN", &site.token).env("XDG_CONFIG_HOME", "/nonexistent"), input)
}

#[tokio::test(flavor = "multi_thread")]
async fn manifests_warm_the_nodes_of_their_pods_and_fail_if_a_part_stays_cold() {
    let (registry, layer) = registry_with_app().await;
    let site = Site::start().await;
    site.add_node("", "other").await;
    let web = deployment("web", &format!("{}/app:1", registry.host()), "nodeName: node-other");
    let windows = deployment("old", "iis", "os: {name: windows}");
    preheat(&site, &format!("{web}{windows}"))
        .check(0, &["Deployment/web", "Deployment/old", "Windows", "Skipped 1 part of the manifests."]);
    assert_eq!([site.has("other", &layer), site.has("", &layer)], [true, false]);
    preheat(&site, &(web + &deployment("api", "api:${TAG}", "")))
        .check(1, &["Deployment/api", "not rendered"]);
    // Outside Kubernetes, the manager cannot tell an empty pool from peers that lack their Nodes' labels.
    let gpu = deployment("gpu", &format!("{}/app:1", registry.host()), "nodeSelector: {pool: gpu}");
    let seed = d7y_peer::Config { role: d7y_peer::Role::Seed, ..site.node_config("", "seed") };
    d7y_peer::start(seed, tasks()).await.unwrap();
    let both = gpu + &deployment("all", &format!("{}/app:1", registry.host()), "");
    preheat(&site, &both).check(1, &["no node matches the selector pool=gpu"]);
    preheat_with(&site, &both, &["--allow-no-nodes"]).check(0, &["No node can run Deployment/gpu."]);
    preheat(&site, "").check(1, &["standard input has no manifests"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_downloads_nothing_and_flags_without_an_effect_are_refused() {
    let (registry, layer) = registry_with_app().await;
    let site = Site::start().await;
    site.wait("peers", |peers| peers[0].is_object()).await;
    let input =
        deployment("web", &format!("{}/app:1", registry.host()), "") + &deployment("api", "${API}", "");
    let listed = ["Deployment/web  node-", "1 skipped, 0 unusable"];
    preheat_with(&site, &input, &["--dry-run", "--skip", "deployment/api"]).check(0, &listed);
    preheat_with(&site, &input, &["--dry-run"]).check(1, &["not rendered"]);
    for (flags, code, words) in [
        (&["-f", "x", "--exclude", "api"][..], 1, "--exclude has no effect on manifests; --skip"),
        (&["-f", "x", "-k", "y"], 2, "cannot be used with"),
        (&["-f", "x", "--context", "y"], 2, "cannot be used with"),
        (&["app", "--allow-nodes-without-d7y"], 1, "no effect on seeds"),
        (&["app", "-R"], 2, "--filename"),
        (&["app", "--skip", "x"], 2, "--filename"),
        (&["rm", "app", "--dry-run"], 1, "no manifests or --dry-run"),
    ] {
        site.check(flags, code, &[words]);
    }
    assert!(!site.has("", &layer));

    let manifest = registry.add_blob("app", input).digest;
    let url = format!("http://{}/v2/app/blobs/{manifest}", registry.host());
    site.check(&["-f", &url, "--skip", "Deployment/api"], 0, &["Preheated: "]);
    assert!(site.has("", &layer));
}
