use std::fs;

use super::{INSTALL, Node, Row};
use crate::doctor::check::State::{Failed, Warning};

const EARLIER: &str = "disable_snapshot_annotations = false";

pub const ROWS: &[Row] = &[
    Row { what: "a verifier that is called", broken: |node, _| add_verifier(node), bad: &[] },
    Row {
        what: "an earlier release's setting, and no verifier",
        broken: |node, _| set(node, EARLIER),
        bad: &[],
    },
    Row {
        what: "an earlier release's setting bypasses a verifier",
        broken: |node, _| {
            set(node, EARLIER);
            add_verifier(node);
        },
        bad: &[("containerd.verifiers", Failed, INSTALL)],
    },
    Row {
        what: "the user's setting bypasses a verifier",
        broken: |node, _| {
            set(node, &format!("{EARLIER}\ndiscard_unpacked_layers = true"));
            add_verifier(node);
        },
        bad: &[(
            "containerd.verifiers",
            Failed,
            "set `discard_unpacked_layers = false` in DIR/config.toml; d7y containerd config --write --config DIR/config.toml \
             --containerd DIR/containerd.sh --socket DIR/snapshotter.sock --root DIR/root --snapshotter DIR/snapshotter.yaml \
             && systemctl restart containerd",
        )],
    },
    Row {
        what: "local pulls without annotations",
        broken: |node, _| set(node, "use_local_image_pull = true"),
        bad: &[("containerd.config", Failed, INSTALL)],
    },
    Row {
        what: "containerd 2.0 calls no verifier for pods",
        broken: |node, _| {
            node.banner = Some("v2.0.5");
            set(node, EARLIER);
            add_verifier(node);
        },
        bad: &[(
            "containerd.verifiers",
            Warning,
            "apt-get install --only-upgrade containerd && systemctl restart containerd",
        )],
    },
];

fn set(node: &mut Node, lines: &str) {
    node.containerd_config = node.containerd_config.replace("disable_snapshot_annotations = true", lines);
}

fn add_verifier(node: &mut Node) {
    let directory = node.at("verifiers");
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("policy"), "").unwrap();
    node.containerd_config +=
        &format!("[plugins.\"io.containerd.image-verifier.v1.bindir\"]\nbin_dir = {directory:?}\n");
}
