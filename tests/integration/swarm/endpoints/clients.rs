//! skopeo and Podman through the mirror, before Debian's docker-registry.

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt, BufReader};

use super::site::{Server, Site, server};
use crate::files::content;
use crate::rig::Peer;

/// The password is hunter2; bcrypt at its lowest cost.
const USERS: &str = "robot:$2b$04$QJ4Vlr8xcR2fb2yluXAW6ORofqyGb5E7iOqS6WJ1BI44HMCyXomK6\n";
/// Makes `image/`, of one layer with `www/data` in it, as skopeo's `dir:` has it.
const IMAGE: &str = r#"
    mkdir image; tar -cf layer -C www data; gzip -1 <layer >layer.gz
    sum() { sha256sum <$1 | cut -c-64; }
    entry() { cp $1 image/$(sum $1); echo "{\"mediaType\":\"application/vnd.oci.image.$2\",\"digest\":\"sha256:$(sum $1)\",\"size\":$(wc -c <$1)}"; }
    echo "{\"architecture\":\"amd64\",\"os\":\"linux\",\"rootfs\":{\"type\":\"layers\",\"diff_ids\":[\"sha256:$(sum layer)\"]}}" >config
    echo "{\"schemaVersion\":2,\"config\":$(entry config config.v1+json),\"layers\":[$(entry layer.gz layer.v1.tar+gzip)]}" >image/manifest.json
    echo 'Directory Transport Version: 1.1' >image/version
"#;

struct Scene {
    site: Site,
    node: Peer,
    registry: Option<Server>,
    /// The beginning of each script: `$REGISTRY`, `$MIRROR`, the former at the latter as `$THROUGH`, and a registries.conf as `d7y podman config` writes it.
    preamble: String,
}

impl Scene {
    /// `auth` is that section of the registry's configuration.
    async fn start(auth: &str) -> Self {
        let site = Site::start().await;
        let config = format!(
            "version: 0.1\nlog: {{accesslog: {{disabled: true}}}}\nhttp: {{addr: '127.0.0.1:0'}}\n\
             storage: {{filesystem: {{rootdirectory: registry}}, delete: {{enabled: true}}}}\n{auth}"
        );
        std::fs::write(site.path("registry.yml"), config).unwrap();
        std::fs::write(site.path("auth.json"), "{}").unwrap();
        std::fs::write(site.path("users"), USERS).unwrap();
        let mut command = server("/usr/bin/docker-registry");
        command.args(["serve", "registry.yml"]).current_dir(site.path("")).stderr(Stdio::piped());
        let mut registry = Server(command.spawn().unwrap());
        let mut log = BufReader::new(registry.0.stderr.take().unwrap()).lines();
        let host = loop {
            let line = log.next_line().await.unwrap().expect("the registry starts");
            if let Some((_, rest)) = line.split_once("listening on ") {
                break rest.split('"').next().unwrap().to_owned();
            }
        };
        tokio::spawn(async move { while let Ok(Some(_)) = log.next_line().await {} });
        let node = site
            .peer("node", &[], |config| {
                config.mirror.push_to = vec![host.clone()];
                config.mirror.offline.tags = true;
            })
            .await;
        let preamble = format!(
            "REGISTRY={host} MIRROR={}; THROUGH=$MIRROR/${{REGISTRY/:/.port}}\n\
             export REGISTRY_AUTH_FILE=$PWD/auth.json TMPDIR=$PWD\n\
             export CONTAINERS_REGISTRIES_CONF=$PWD/containers/registries.conf.d/50-d7y.conf\n\
             skopeo() {{ command skopeo --insecure-policy --registries-conf $CONTAINERS_REGISTRIES_CONF \"$@\"; }}\n",
            node.running.mirror.unwrap()
        );
        site.serve("data", content(1_000_001));
        let scene = Self { site, node, registry: Some(registry), preamble };
        scene
            .sh(&format!("d7y podman config --write --etc . --at $MIRROR --registry $REGISTRY\n{IMAGE}"))
            .await;
        scene
    }

    async fn sh(&self, script: &str) -> String {
        self.site.sh(None, &format!("{}{script}", self.preamble)).await
    }

    async fn end_registry(&mut self) {
        self.registry.take().unwrap().0.kill().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn skopeo_pushes_lists_deletes_and_pulls_with_a_password_also_when_the_registry_has_gone() {
    let mut scene = Scene::start("auth: {htpasswd: {realm: test, path: users}}").await;
    let push = "skopeo copy -q --dest-tls-verify=false dir:image docker://$THROUGH/team";
    // Its own address is not said to be insecure, so that a pull that succeeds has come through the mirror.
    let pull = "rm -rf got; skopeo copy -q docker://$REGISTRY/team/app:1 dir:got && diff -r image got";
    let script = format!(
        r#"
        if {push}/app:1; then exit 1; fi
        echo "{{\"auths\": {{\"$THROUGH\": {{\"auth\": \"$(printf robot:hunter2 | base64)\"}}}}}}" >auth.json
        {push}/app:1; {push}/app:2; {push}/other:1
        skopeo delete --tls-verify=false docker://$THROUGH/team/other:1
        if skopeo inspect --raw docker://$REGISTRY/team/other:1; then exit 1; fi
        {pull} || exit 1
        skopeo list-tags --tls-verify=false docker://$THROUGH/team/app | grep -o '"[12]"' | sort | xargs
        "#
    );
    assert_eq!(scene.sh(&script).await, "1 2");
    scene.end_registry().await;
    scene.sh(&format!("{pull} || exit 1; rm auth.json; if {pull}; then exit 1; fi")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn podman_pulls_also_when_the_registry_has_gone() {
    // Others need ranges of user ids.
    let is_root = nix::unistd::geteuid().is_root() && std::env::var_os("D7Y_TEST_UNPRIVILEGED").is_none();
    if !is_root || !std::path::Path::new("/usr/bin/podman").exists() {
        return d7y_skip::test("root and podman");
    }
    let mut scene = Scene::start("").await;
    scene.sh("skopeo copy -q --dest-tls-verify=false dir:image docker://$REGISTRY/app:1").await;
    // Its mounts and locks end with its namespace.
    let pull = "unshare -m sh -c 'mount -t tmpfs none /dev/shm && mount -t tmpfs none /run && exec \"$@\"' - \
                podman --root $PWD/podman --storage-driver vfs --events-backend none --cgroup-manager cgroupfs \
                --network-config-dir $PWD/cni pull -q $REGISTRY/app:1; cmp www/data podman/vfs/dir/*/data; rm -r podman";
    scene.sh(pull).await;
    scene.end_registry().await;
    scene.sh(pull).await;
    scene.node.wait_for_metric("d7y_peer_offline_answers_total", 1.0).await;
}
