//! Debian's docker-registry tells the manager of what is pushed to it.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use serde_json::json;
use sha2::{Digest, Sha256};

use crate::manager::{Manager, http};
use crate::process::Killed;

const PROGRAM: &str = "/usr/bin/docker-registry";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

struct Distribution {
    _child: Killed,
    address: SocketAddr,
}

impl Distribution {
    fn start(directory: &std::path::Path, hook: &str, token: &str) -> Self {
        let endpoint = json!({ "name": "d7y", "url": hook, "timeout": "30s", "headers": { "Authorization": [format!("Bearer {token}")] } });
        let config = json!({
            "version": "0.1",
            "log": { "accesslog": { "disabled": true } },
            "http": { "addr": "127.0.0.1:0" },
            "storage": { "filesystem": { "rootdirectory": directory.join("registry") } },
            "notifications": { "endpoints": [endpoint] },
        });
        let file = directory.join("registry.yml");
        std::fs::write(&file, config.to_string()).unwrap();
        let mut command = Command::new(PROGRAM);
        let mut child =
            Killed(command.arg("serve").arg(file).env_clear().stderr(Stdio::piped()).spawn().unwrap());
        let mut log = BufReader::new(child.0.stderr.take().unwrap()).lines().map(Result::unwrap);
        let address = |line: String| line.split_once("listening on ")?.1.split('"').next()?.parse().ok();
        let address = log.find_map(address).expect("the registry starts");
        std::thread::spawn(move || log.count());
        Self { _child: child, address }
    }

    async fn ask(&self, line: &str, kind: &str, body: &str) -> String {
        let (host, length) = (self.address, body.len());
        let head =
            format!("Host: {host}\r\nAccept: {MANIFEST}\r\nContent-Type: {kind}\r\nContent-Length: {length}");
        let answer = http(host, &format!("{line} HTTP/1.0\r\n{head}\r\n\r\n{body}")).await;
        assert!(answer.starts_with("HTTP/1.0 20"), "{line}: {answer}");
        answer
    }

    async fn push_blob(&self, content: &str) -> String {
        let begun = self.ask("POST /v2/team/app/blobs/uploads/", "text/plain", "").await;
        let place = begun.lines().find_map(|line| line.strip_prefix("Location: ")).unwrap();
        let digest = digest(content);
        self.ask(&format!("PUT {place}&digest={digest}"), "application/octet-stream", content).await;
        digest
    }

    /// The manifest's digest.
    async fn push(&self, tag: &str, layer: &str) -> String {
        let config = json!({ "rootfs": { "type": "layers", "diff_ids": [digest(layer)] } }).to_string();
        let part = async |kind: &str, content: &str| json!({ "mediaType": format!("application/vnd.oci.image.{kind}"), "digest": self.push_blob(content).await, "size": content.len() });
        let (config, layer) = (part("config.v1+json", &config).await, part("layer.v1.tar", layer).await);
        let manifest =
            json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": [layer] })
                .to_string();
        self.ask(&format!("PUT /v2/team/app/manifests/{tag}"), MANIFEST, &manifest).await;
        digest(&manifest)
    }
}

fn digest(content: &str) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(content)))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_to_distribution_becomes_a_job_and_its_blobs_pulls_and_signatures_do_not() {
    if !std::path::Path::new(PROGRAM).exists() {
        return d7y_skip::test("docker-registry");
    }
    let directory = tempfile::tempdir().unwrap();
    let manager = Manager::start(&directory.path().join("manager")).await;
    let token =
        manager.post("/api/v1/personal-access-tokens", &json!({ "name": "hook", "scopes": ["jobs"] })).await;
    let hook = format!("http://{}/oapi/v1/pushes?repository=team/*", manager.running.rest);
    let registry = Distribution::start(directory.path(), &hook, token["token"].as_str().unwrap());
    let first = registry.push("1", "one").await;
    registry.push("1", "one").await;
    registry.ask("GET /v2/team/app/manifests/1", MANIFEST, "").await;
    registry.push(&format!("{}.sig", first.replace(':', "-")), "signature").await;
    let second = registry.push("2", "two").await;

    // Events come in their order.
    let jobs = manager.wait("/api/v1/jobs", |jobs| jobs[0]["manifest"] == second).await;
    let urls: Vec<_> = jobs.as_array().unwrap().iter().map(|job| job["url"].as_str().unwrap()).collect();
    let host = registry.address;
    assert_eq!(urls, [format!("{host}/team/app:2@{second}"), format!("{host}/team/app:1@{first}")]);
    let audits = manager.get("/api/v1/audits?path=/oapi/v1/pushes").await;
    assert_eq!(audits.as_array().unwrap().len(), 2, "{audits}");
}
