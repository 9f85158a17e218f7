use std::fs;
use std::time::Duration;

use serde_json::json;

use super::{INSTALL, NOBODY, Node, Row, Site};
use crate::doctor::check::State::{Failed, Ok, Warning};

const NTP: &str = "timedatectl set-ntp true; timedatectl timesync-status";

pub const ROWS: &[Row] = &[
    Row {
        what: "the registry is away, and with it the time",
        broken: |node, _| node.peer["origin"]["registries"] = json!([{"host": NOBODY}]),
        bad: &[("registry", Warning, "curl -v http://127.0.0.1:1/v2/"), ("clock", Warning, NTP)],
    },
    Row {
        what: "containerd's registries are elsewhere, as with k3s",
        broken: |node, _| {
            let table =
                "[plugins.\"io.containerd.grpc.v1.cri\".registry]\nconfig_path = \"/var/lib/k3s/certs.d\"";
            node.containerd_config = format!("{}\n{table}\n", node.containerd_config);
        },
        bad: &[(
            "containerd.registries",
            Warning,
            "set `origin.certsDirectory: /var/lib/k3s/certs.d` in DIR/peer.yaml; systemctl restart d7y-peer",
        )],
    },
    Row {
        what: "containerd's mirrors are in its own file",
        broken: |node, _| {
            let table = "[plugins.\"io.containerd.grpc.v1.cri\".registry.mirrors.\"docker.io\"]\nendpoint = [\"http://m\"]";
            // With mirrors in the file, containerd pulls locally.
            let stanza = node.containerd_config.replace("annotations = true", "annotations = false");
            node.containerd_config = format!("{stanza}\n{table}\n");
        },
        bad: &[(
            "containerd.registries",
            Warning,
            "set `config_path = \"/etc/containerd/certs.d\" instead, with a hosts.toml for each registry in that directory` in \
             DIR/config.toml; systemctl restart containerd",
        )],
    },
    Row {
        what: "the transfer service ignores two directories",
        broken: |node, _| two_directories(node, "DIR/a:DIR/b", &["b/r.example"]),
        bad: &[("containerd.hosts", Failed, INSTALL)],
    },
    Row {
        what: "two directories without settings",
        broken: |node, _| two_directories(node, "DIR/a:DIR/b", &["a"]),
        bad: &[],
    },
    Row {
        what: "local pulls read two directories",
        broken: |node, _| {
            two_directories(node, "DIR/a:DIR/b", &["b/r.example"]);
            node.containerd_config =
                node.containerd_config.replace("annotations = true", "annotations = false");
        },
        bad: &[],
    },
    Row {
        what: "settings in the directory that d7y has kept",
        broken: |node, _| two_directories(node, "DIR/a", &["a/r.example"]),
        bad: &[],
    },
    Row {
        what: "new settings in the other directory",
        broken: |node, _| two_directories(node, "DIR/a", &["a/r.example", "b/new.example"]),
        bad: &[("containerd.links", Failed, INSTALL)],
    },
    Row { what: "no registry to ask", broken: |node, _| node.peer["origin"] = json!({}), bad: &[] },
    Row {
        what: "a clock that is half a minute off",
        broken: |node, _| node.machine.clock_ahead = Duration::from_secs(30),
        bad: &[("clock", Warning, NTP)],
    },
    Row {
        what: "a clock that is two minutes off",
        broken: |node, _| node.machine.clock_ahead = Duration::from_secs(120),
        bad: &[("clock", Failed, NTP)],
    },
    Row { what: "registries that a mirror stands for", broken: mirrored, bad: &[] },
    Row {
        what: "a mirror is away",
        broken: |node, site| {
            let entry = json!({"host": site.registry.host(), "mirrors": [NOBODY]});
            node.peer["origin"]["registries"] = json!([entry]);
        },
        bad: &[("registry", Warning, "curl -v http://127.0.0.1:1/v2/")],
    },
    Row {
        what: "a line of containerd's certs.d that is not understood",
        broken: |node, _| {
            fs::create_dir_all(node.at("certs.d/registry.example")).unwrap();
            fs::write(node.at("certs.d/registry.example/hosts.toml"), "fallback = true\n").unwrap();
            node.peer["origin"]["certsDirectory"] = json!(node.at("certs.d"));
        },
        bad: &[("registry.certs", Warning, "sudoedit DIR/certs.d/REGISTRY/hosts.toml")],
    },
];

/// The user's `config_path` is `a` and `b`. Any other `value` is d7y's replacement for it.
fn two_directories(node: &mut Node, value: &str, present: &[&str]) {
    present.iter().for_each(|name| fs::create_dir_all(node.at(name)).unwrap());
    let directory = node.directory.path().to_str().unwrap();
    let (own, value) = (format!("{directory}/a:{directory}/b"), value.replace("DIR", directory));
    if value != own {
        let record = format!("replaced_config_path = {own:?}\nenable_remote");
        node.containerd_config = node.containerd_config.replace("enable_remote", &record);
    }
    node.containerd_config +=
        &format!("[plugins.\"io.containerd.cri.v1.images\".registry]\nconfig_path = {value:?}\n");
    node.peer["origin"]["certsDirectory"] = json!(own);
}

/// Neither registry can be reached from here, and neither has to be.
fn mirrored(node: &mut Node, site: &Site) {
    let mirror = site.registry.host();
    let behind = |host: &str| json!({"host": host, "mirrors": [mirror]});
    let registries = json!([behind(NOBODY), behind("127.0.0.1:2"), {"host": mirror}]);
    node.peer["origin"]["registries"] = registries;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_is_asked_and_listed_once() {
    let site = Site::start().await;
    let mut node = Node::well(&site);
    mirrored(&mut node, &site);
    let report = node.examine().await;
    let lines: Vec<_> = report.checks.iter().filter(|check| check.name == "registry").collect();
    let [line] = lines.as_slice() else { panic!("one line was wanted: {lines:#?}") };
    assert_eq!(line.state, Ok);
    assert!(line.detail.contains("mirror of 127.0.0.1:1 and 127.0.0.1:2,"), "{}", line.detail);
    assert_eq!(site.registry.seen().len(), 1);
}
