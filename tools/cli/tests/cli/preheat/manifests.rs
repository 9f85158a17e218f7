//! `d7y preheat -f`. The parser's own tests cover the forms of manifests.

use super::*;

pub fn deployment(name: &str, image: &str, fields: &str) -> String {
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

#[tokio::test(flavor = "multi_thread")]
async fn a_share_is_not_enough_for_a_pod_with_unknown_rules() {
    let (registry, _) = registry_with_app().await;
    let site = Site::start().await;
    site.add_node("", "other").await;
    site.wait("peers", |peers| peers[1].is_object()).await;
    let image = format!("{}/app:1", registry.host());
    let claim = deployment("db", &image, "volumes: [{name: data, persistentVolumeClaim: {claimName: a}}]");
    let why = "cannot tell on which nodes Deployment/db may run, because of its persistentVolumeClaim";
    // This manager knows no DeviceClasses, like one of release 0.5.0.
    let device =
        deployment("gpu", &image, "").replace("name: app,", "name: app, resources: {limits: {a.io/gpu: 1}},");
    for (input, flags, share, words) in [
        (&deployment("web", &image, ""), &[][..], 50, ""),
        (&claim, &[], 100, why),
        (&claim, &["-l", "kubernetes.io/os=linux"], 50, ""),
        (&device, &[], 100, "because of its request for a.io/gpu"),
    ] {
        let ended = preheat_with(&site, input, &[&["--min-share", "50%", "-o", "json"], flags].concat());
        ended.check(0, &[words]);
        let jobs: serde_json::Value = serde_json::from_str(&ended.stdout).unwrap();
        let job = send(site.rest, "GET", &format!("jobs/{}", jobs[0]["id"]), "").await;
        assert_eq!(job["args"]["min_share"], share, "{input}");
        assert_eq!(job["args"]["pod"]["requests"], serde_json::json!({}), "{input}");
    }
    let ended = preheat_with(&site, &claim, &["-o", "json"]);
    ended.check(0, &[why]);
    let jobs: serde_json::Value = serde_json::from_str(&ended.stdout).unwrap();
    let job = send(site.rest, "GET", &format!("jobs/{}", jobs[0]["id"]), "").await;
    assert_eq!(job["args"]["min_share"], 100);
    for flags in [["--scope", "50%"], ["--count", "1"]] {
        preheat_with(&site, &claim, &flags).check(1, &[why, "--selector"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_files_and_custom_resources_are_named() {
    let site = Site::start().await;
    let root = site.directory.path().join("manifests");
    for directory in ["below", "..data"] {
        std::fs::create_dir_all(root.join(directory)).unwrap();
    }
    let release = "---\n{apiVersion: helm.toolkit.fluxcd.io/v2, kind: HelmRelease, metadata: {name: db}}";
    std::fs::write(root.join("app.yaml"), deployment("web", "r.test/app:1", "") + release).unwrap();
    std::fs::write(root.join("job.yaml.txt"), "").unwrap();
    let flags = ["--dry-run", "-f", root.to_str().unwrap()];
    let said = [
        "below: it is a directory",
        "job.yaml.txt: it is not a .yaml",
        "found no pod in HelmRelease/db",
        "2 skipped",
    ];
    site.check(&flags, 0, &said);
    site.check(&[&flags[..], &["-R"]].concat(), 0, &["1 skipped"]);
}
