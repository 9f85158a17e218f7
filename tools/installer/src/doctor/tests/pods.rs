use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use serde_json::json;

use super::{Node, Row};
use crate::doctor::check::State::{Failed, Warning};

const REPAIR: &str = "d7y containerd repair --config DIR/config.toml --containerd DIR/containerd.sh --address DIR/containerd.sock";

pub const ROWS: &[Row] = &[
    Row {
        what: "the pause image cannot be unpacked",
        broken: |node, _| {
            (node.machine.images.stranded, node.machine.starts_sandboxes) = (vec!["pause".into()], false)
        },
        bad: &[("containerd.images", Failed, REPAIR), ("containerd.sandbox", Failed, REPAIR)],
    },
    Row {
        what: "the CRI plugin has forgotten an image",
        broken: |node, _| node.machine.images.forgotten = vec!["app".into()],
        bad: &[("containerd.images", Failed, REPAIR)],
    },
    Row {
        what: "no sandbox starts",
        broken: |node, _| node.machine.starts_sandboxes = false,
        bad: &[("containerd.sandbox", Failed, "journalctl -u containerd -u d7y-snapshotter -n 50")],
    },
    Row {
        what: "a host without Kubernetes starts no sandbox",
        broken: |node, _| {
            (node.machine.images.has_sandbox_image, node.machine.starts_sandboxes) = (false, false)
        },
        bad: &[],
    },
    Row {
        what: "a user cannot ask containerd",
        broken: |node, _| (node.machine.is_root, node.machine.plugin) = (false, None),
        bad: &[("kernel", Warning, "sudo d7y doctor"), ("containerd.running", Warning, "sudo d7y doctor")],
    },
    Row {
        what: "every user can read a signing key",
        broken: |node, _| with_key(node, 0o644),
        bad: &[("config.secrets", Warning, "chmod 600 DIR/peer.yaml")],
    },
    Row {
        what: "every user can read a password in manager.yaml",
        broken: |node, _| {
            with_key(node, 0o600);
            fs::write(node.at("manager.yaml"), "ldap: {bindPassword: hunter2}").unwrap();
            fs::set_permissions(node.at("manager.yaml"), Permissions::from_mode(0o644)).unwrap();
        },
        bad: &[(
            "config.secrets",
            Warning,
            "systemctl edit d7y-manager  # add LoadCredential=, as in docs/how-to/manager.md#keep-secrets-private",
        )],
    },
    Row { what: "only root can read a signing key", broken: |node, _| with_key(node, 0o600), bad: &[] },
    Row {
        what: "every user can read a secret that is given by fromFile",
        broken: |node, _| with_key_from_file(node, 0o644),
        bad: &[("config.secrets", Warning, "chmod 600 DIR/signing.secret")],
    },
    Row {
        what: "only root can read a secret that is given by fromFile",
        broken: |node, _| with_key_from_file(node, 0o600),
        bad: &[],
    },
];

/// The configuration file is readable by all, which is harmless because it holds only the path.
fn with_key_from_file(node: &mut Node, mode: u32) {
    with_key(node, 0o644);
    let file = node.at("signing.secret");
    fs::write(&file, "5f".repeat(32)).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
    node.peer["indexTrust"]["signingKey"] = json!({"fromFile": file});
}

fn with_key(node: &mut Node, mode: u32) {
    node.peer["indexTrust"]["signingKey"] = json!("5f".repeat(32));
    fs::write(node.at("peer.yaml"), "").unwrap();
    fs::set_permissions(node.at("peer.yaml"), Permissions::from_mode(mode)).unwrap();
    fs::set_permissions(node.directory.path(), Permissions::from_mode(0o755)).unwrap();
}
