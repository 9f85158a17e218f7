//! `d7y preheat -f`. The parser's own tests cover the forms of manifests.

use super::*;

fn deployment(name: &str, image: &str, fields: &str) -> String {
    let spec = format!("{{containers: [{{name: app, image: '{image}'}}], {fields}}}");
    format!(
        "---\napiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: {name}}}\nspec: {{template: {{spec: {spec}}}}}\n"
    )
}

fn preheat(site: &Site, input: &str) -> Ended {
    let mut command = command(["preheat", "-f", "-", "--manager", &site.rest.to_string()]);
    run(command.env("D7Y_TOKEN", &site.token).env("XDG_CONFIG_HOME", "/nonexistent"), input)
}

#[tokio::test(flavor = "multi_thread")]
async fn manifests_warm_the_nodes_of_their_pods_and_fail_if_a_part_stays_cold() {
    let (registry, layer) = registry_with_app().await;
    let site = Site::start().await;
    site.add_node("", "other").await;
    let web = deployment("web", &format!("{}/app:1", registry.host()), "nodeName: node-other");
    let windows = deployment("old", "iis", "os: {name: windows}");
    preheat(&site, &format!("{web}{windows}")).check(0, &["Deployment/web", "Deployment/old", "Windows"]);
    assert_eq!([site.has("other", &layer), site.has("", &layer)], [true, false]);
    preheat(&site, &(web + &deployment("api", "api:${TAG}", "")))
        .check(1, &["Deployment/api", "not rendered"]);
    preheat(&site, "").check(1, &["standard input has no manifests"]);
}
