//! The registry logins that `d7y preheat` finds, and where it sends them.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use d7y_origin::testing::{Access, Login};
use serde_json::{Value, json};

use super::manifests::deployment;
use super::*;

const ROBOT: Login = Login::Password("robot", "right");

/// Returns the registry and its image.
async fn registry(login: Login, first: u8) -> (FakeRegistry, String) {
    let registry = FakeRegistry::start().await;
    registry.add_image("app", "1", &[push_layer_of(&registry, first)]);
    registry.change_access(Access::Token { login, uses: u32::MAX });
    let image = format!("{}/app:1", registry.host());
    (registry, image)
}

fn config(registry: &FakeRegistry, password: &str) -> Value {
    json!({ "auths": { (registry.host()): { "username": "robot", "password": password } } })
}

fn has_seen(registry: &FakeRegistry, password: &str) -> bool {
    let header = format!("Basic {}", BASE64_STANDARD.encode(format!("robot:{password}")));
    registry.seen().iter().any(|it| it.authorization.as_ref() == Some(&header))
}

/// Runs the gate with this Docker configuration. `--password-stdin` reads the password `right`.
fn gate(site: &Site, docker: &Value, input: &str, flags: &[&str]) -> Ended {
    let directory = site.directory.path();
    std::fs::write(directory.join("config.json"), docker.to_string()).unwrap();
    std::fs::write(directory.join("app.yaml"), input).unwrap();
    let mut command = command(["preheat", "-f", "app.yaml"]);
    command.current_dir(directory).env_clear().env("HOME", directory).env("DOCKER_CONFIG", directory);
    command.env("D7Y_MANAGER", site.rest.to_string()).env("D7Y_TOKEN", &site.token);
    command.env("PATH", directory).env("HELPER_PASSWORD", "right");
    run(command.args(flags), if flags.contains(&"--password-stdin") { "right" } else { "" })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_login_is_named_and_gives_way_to_the_next() {
    let (site, (registry, image)) = (Site::start().await, registry(ROBOT, 0).await);
    let (app, stale) =
        (deployment("web", &image, "imagePullSecrets: [{name: pull}]"), config(&registry, "old"));
    let refused = format!("refuses the login from {}", site.directory.path().join("config.json").display());
    gate(&site, &stale, &app, &[]).check(1, &[&refused, "not using the pull secret default/pull"]);
    gate(&site, &config(&registry, "right"), &app, &[]).check(0, &["using the login from /"]);

    let file = config(&registry, "right").to_string();
    let secret = json!({ "kind": "Secret", "metadata": { "name": "pull" }, "stringData": { ".dockerconfigjson": file } });
    gate(&site, &stale, &format!("{app}---\n{secret}"), &["-n", "team"])
        .check(0, &[&refused, "using the login from the pull secret team/pull"]);

    let stored = json!({ "registry": registry.host(), "username": "robot", "password": "right" });
    post(site.rest, "registry-credentials", &stored.to_string()).await;
    gate(&site, &stale, &app, &[]).check(0, &[&refused]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_username_is_named_as_the_cause() {
    let (site, (_registry, image)) = (Site::start().await, registry(ROBOT, 0).await);
    let flags = ["--username", "other", "--password-stdin"];
    let ended = gate(&site, &json!({}), &deployment("web", &image, ""), &flags);
    ended.check(1, &["refuses the login from --username; check its user name", "Registries page"]);
    assert!(!ended.stderr.contains("using the login"), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn up_to_eight_pull_secrets_of_one_registry_are_tried() {
    let (site, (registry, image)) = (Site::start().await, registry(ROBOT, 0).await);
    for (count, code, words) in
        [(9, 1, "trying only 8 of 9 logins"), (8, 0, "using the login from the pull secret default/s8")]
    {
        let names = Value::from_iter((1..=count).map(|number| json!({ "name": format!("s{number}") })));
        let mut input = deployment("web", &image, &format!("imagePullSecrets: {names}"));
        for number in 1..=count {
            let file = config(&registry, if number == count { "right" } else { "old" }).to_string();
            let secret = json!({ "kind": "Secret", "metadata": { "name": format!("s{number}") }, "stringData": { ".dockerconfigjson": file } });
            input += &format!("---\n{secret}\n");
        }
        gate(&site, &json!({}), &input, &[]).check(code, &[words]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn credential_helpers_and_identity_tokens_work() {
    let site = Site::start().await;
    let (with_helper, first) = registry(ROBOT, 0).await;
    let (with_token, second) = registry(Login::Identity("refresh"), 1).await;
    let helper = site.directory.path().join("docker-credential-test");
    std::fs::write(
        &helper,
        "#!/bin/sh\nprintf '{\"Username\":\"robot\",\"Secret\":\"%s\"}' \"$HELPER_PASSWORD\"\n",
    )
    .unwrap();
    std::fs::set_permissions(&helper, std::fs::Permissions::from_mode(0o755)).unwrap();
    let docker = json!({ "credHelpers": { (with_helper.host()): "test" }, "auths": { (with_token.host()): { "identitytoken": "refresh" } } });
    let input = deployment("first", &first, "") + &deployment("second", &second, "");
    gate(&site, &docker, &input, &[]).check(0, &["using the login from docker-credential-test"]);
    assert!(!has_seen(&with_token, "right"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_goes_only_to_the_registry_that_it_is_meant_for() {
    let (site, (own, private)) = (Site::start().await, registry(ROBOT, 0).await);
    let (open, public) = registry(Login::Anybody, 1).await;
    let (foreign, closed) = registry(Login::Password("other", "other"), 2).await;
    let flags = ["--username", "robot", "--password-stdin"];
    let preheat = |docker: &Value, images: [&String; 2], more: &[&str]| {
        let input = deployment("first", images[0], "") + &deployment("second", images[1], "");
        gate(&site, docker, &input, &[&flags[..], more].concat())
    };
    // The foreign registry is the only one that asks for a login, and it has a user of the same name.
    let (same_user, both) = (config(&foreign, "old"), [&public, &closed]);
    preheat(&same_user, both, &[]).check(1, &["add --registry with one of"]);
    preheat(&same_user, both, &["--registry", &own.host()]).check(1, &["no image is from the --registry"]);
    preheat(&config(&open, "old"), [&private, &public], &["--registry", &own.host()])
        .check(0, &["using the login from --username"]);
    assert!(!has_seen(&open, "right") && !has_seen(&open, "old"));
    preheat(&same_user, both, &["--registry", &open.host()]).check(1, &["refuses the login from /"]);
    assert!(!has_seen(&foreign, "right"));
    gate(&site, &json!({}), &deployment("web", &private, ""), &flags)
        .check(0, &["using the login from --username"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn found_logins_are_not_sent_without_tls() {
    let (site, (registry, image)) = (Site::start().await, registry(ROBOT, 0).await);
    // Linux connects this address to loopback, and the CLI treats it as another host.
    let manager = format!("http://0.0.0.0:{}", site.rest.port());
    gate(&site, &config(&registry, "right"), &deployment("web", &image, ""), &["--manager", &manager])
        .check(1, &["has no TLS"]);
    assert!(!has_seen(&registry, "right"));
}
