//! `proxy.block` at the doors beside the proxy.

use std::time::Duration;

use d7y_origin::RegistryConfig;
use d7y_origin::testing::FakeRegistry;
use d7y_proto::dfdaemon::dfdaemon_download_client::DfdaemonDownloadClient;
use d7y_proto::dfdaemon::{Download, DownloadTaskRequest};
use d7y_rig::places::Places;
use tonic::transport::Endpoint;

use super::site::Site;
use crate::rig::until_within;

#[tokio::test(flavor = "multi_thread")]
async fn get_and_mirror_refuse_what_is_listed_and_give_the_rest() {
    let (site, registry) = (Site::start().await, FakeRegistry::start().await);
    let host = registry.host();
    let [bad, _] = ["bad", "good"].map(|name| {
        site.serve(name, name.into());
        let blob = registry.add_blob(name, name);
        let file = serde_json::json!({
            "mediaType": "text/plain", "digest": blob.digest.to_string(), "size": blob.size,
            "annotations": { "org.opencontainers.image.title": "file" },
        });
        let artifact = serde_json::json!({ "schemaVersion": 2, "config": file, "layers": [file] });
        registry.add_manifest(name, "1", artifact.to_string());
        blob
    });
    let set = |config: &mut d7y_peer::Config| {
        config.proxy.block = vec!["/bad$".into(), format!("^https://{host}/v2/bad/")];
        config.origin.registries.push(RegistryConfig::new(host.clone()));
        config.mirror.default_registry = host.clone();
    };
    let node = site.peer("node", &[], set).await;
    let mirror = format!("curl -s --fail-with-body http://{}/v2", node.running.mirror.unwrap());
    let get = "d7y get --peer node.yaml -o got";
    for (command, expected) in [
        (format!("{get} $HTTP/good"), "given"),
        (format!("{get} $HTTP/bad"), "blocked"),
        (format!("{get} $HTTP/b%61d?x"), "blocked"),
        (format!("{get} -r oci://{host}/good:1"), "given"),
        (format!("{get} -r oci://{host}/bad:1"), "blocked"),
        (format!("{mirror}/good/manifests/1"), "given"),
        (format!("{mirror}/bad/manifests/1"), "blocked"),
        (format!("{mirror}/bad/blobs/{}", bad.digest), "blocked"),
    ] {
        let script = format!(
            "rm -rf got; if {command} >said 2>&1; then echo given; elif grep -q proxy.block said; then echo blocked; else cat said; fi"
        );
        assert_eq!(site.sh(None, &script).await, expected, "{command}");
    }
    assert_eq!(site.asked("/b").await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn dfdaemon_refuses_what_is_listed() {
    let (site, _node) = Site::with_node(|config| config.proxy.block = vec!["/bad$".into()]).await;
    site.serve("bad", "bad".into());
    let mut dfdaemon = tokio::process::Command::new(Places::find().unwrap().daemon("d7y").unwrap());
    dfdaemon.args(["dfdaemon", "--peer", "node.yaml", "--socket"]).arg(site.path("df.sock"));
    let _running = dfdaemon.env_clear().current_dir(site.path("")).kill_on_drop(true).spawn().unwrap();
    let endpoint = Endpoint::from_shared(format!("unix://{}", site.path("df.sock").display())).unwrap();
    until_within(Duration::from_secs(60), "it listens", async || endpoint.connect().await.is_ok()).await;
    let mut client = DfdaemonDownloadClient::new(endpoint.connect().await.unwrap());
    let (url, output_path) = (format!("http://{}/bad", site.http), site.path("got").display().to_string());
    let download = Some(Download { url, output_path, ..Download::default() });
    let mut said = client.download_task(DownloadTaskRequest { download }).await.unwrap().into_inner();
    let _started = said.message().await.unwrap();
    let refusal = said.message().await.unwrap_err();
    assert!(refusal.message().contains("proxy.block") && !site.path("got").exists(), "{refusal}");
}
