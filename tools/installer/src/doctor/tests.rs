//! One row per state that a node should not be in: which lines say so, what mends it, and the exit code.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

mod clusters;
mod drivers;
mod hosts;
mod kata;
mod machine;
mod pods;
mod registries;
mod site;
mod verifiers;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use d7y_command::output::Output;
use d7y_fuse::mounts::{FileBackedErofs, IdMappedMounts};
use serde_json::{Value, json};

use super::check::Check;
use super::check::State::{self, Failed, Warning};
use super::machine::PluginState;
use super::{Args, Report, examine};
use crate::containerd::{Stanza, UserNamespaces, Version};
use machine::FakeMachine;
use site::Site;

const NOBODY: &str = "127.0.0.1:1";
const GIB: u64 = 1 << 30;

/// A node on which all is well until a row breaks something of it.
struct Node {
    directory: tempfile::TempDir,
    machine: FakeMachine,
    peer: Value,
    snapshotter: Value,
    /// What containerd says of its version; without a text there is none.
    banner: Option<&'static str>,
    containerd_config: String,
    sockets: BTreeMap<&'static str, UnixListener>,
    is_uninstalling: bool,
}

impl Node {
    fn well(site: &Site) -> Self {
        let directory = private_directory();
        let at = |name: &str| directory.path().join(name);
        fs::create_dir(at("root")).unwrap();
        let registry = json!({"host": site.registry.host()});
        let peer = json!({
            "store": {"directory": at("store"), "limit": "100GiB"},
            "local": {"socket": at("peer.sock")},
            "observability": {"listen": [site.well]},
            "manager": {"address": site.manager},
            "seeds": [site.seed],
            "cluster": {"secretFile": site.secret},
            "indexTrust": {
                "publicKeys": ["d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a"],
                "signingKeyFile": at("index.key"),
            },
            "origin": {"registries": [registry]},
        });
        let snapshotter = json!({
            "socket": at("snapshotter.sock"),
            "rootDirectory": at("root"),
            "peer": {"socket": at("peer.sock")},
            "containerd": {"socket": at("containerd.sock")},
            "metrics": {"listen": site.well},
        });
        let sockets = ["peer.sock", "snapshotter.sock"];
        let sockets = sockets.map(|name| (name, UnixListener::bind(at(name)).unwrap())).into();
        let containerd_config = stanza(2, &at("snapshotter.sock"), &at("root"));
        let (machine, banner) = (FakeMachine::well(), Some("v2.1.0"));
        Self {
            directory,
            machine,
            peer,
            snapshotter,
            banner,
            containerd_config,
            sockets,
            is_uninstalling: false,
        }
    }

    fn at(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// containerd 1.7 and the stanza for it.
    fn older_containerd(&mut self) {
        self.banner = Some("1.7.27");
        let stanza = stanza(1, &self.at("snapshotter.sock"), &self.at("root"));
        self.containerd_config = format!("root = \"{}\"\n{stanza}", self.at("containerd").display());
    }

    async fn examine(&self) -> Report {
        fs::write(self.at("peer.yaml"), self.peer.to_string()).unwrap();
        fs::write(self.at("snapshotter.yaml"), self.snapshotter.to_string()).unwrap();
        fs::write(self.at("config.toml"), &self.containerd_config).unwrap();
        if let Some(version) = self.banner {
            let says = format!("echo containerd containerd.io {version} abc");
            let script = format!("#!/bin/sh\nif [ \"$1\" = --version ]; then {says}; else cat \"$2\"; fi\n");
            fs::write(self.at("containerd.sh"), script).unwrap();
            fs::set_permissions(self.at("containerd.sh"), fs::Permissions::from_mode(0o755)).unwrap();
        }
        let args = Args {
            output: Output::Text,
            peer: self.at("peer.yaml"),
            snapshotter: self.at("snapshotter.yaml"),
            containerd_config: self.at("config.toml"),
            containerd: self.at("containerd.sh"),
            kubelet_config: self.at("kubelet.yaml"),
            registry: Vec::new(),
            no_sandbox: false,
            layout: None,
            is_uninstalling: self.is_uninstalling,
        };
        Report::new(examine(&args, &self.machine).await)
    }
}

/// Other users cannot enter it, so the secrets in it cause no warning.
fn private_directory() -> tempfile::TempDir {
    tempfile::Builder::new().permissions(fs::Permissions::from_mode(0o700)).tempdir().unwrap()
}

fn stanza(major: u32, socket: &Path, root: &Path) -> String {
    let version: Version = if major == 1 { "1.7" } else { "2.2" }.parse().unwrap();
    Stanza::new(version, socket, root).unwrap().with(UserNamespaces::Copied).alone()
}

/// A state, the lines that are then not ok, and what mends each. `DIR` stands for the node's directory.
struct Row {
    what: &'static str,
    broken: fn(&mut Node, &Site),
    bad: &'static [(&'static str, State, &'static str)],
}

const ELSEWHERE: &str = "set `rootDirectory: DIRECTORY ON EXT4, XFS OR BTRFS` in DIR/snapshotter.yaml; \
     systemctl restart d7y-snapshotter";
const KERNEL: &str = "apt-get install linux-image-$(dpkg --print-architecture)  \
     # 6.12.80, 6.18.21, 7.0 or a later update, with CONFIG_EROFS_FS_BACKED_BY_FILE; on Debian 12 from bookworm-backports";
const INSTALL: &str = "d7y containerd config --write --config DIR/config.toml --containerd DIR/containerd.sh \
     --socket DIR/snapshotter.sock --root DIR/root --snapshotter DIR/snapshotter.yaml && systemctl restart containerd";
const START_PEER: &str = "systemctl start d7y-peer || journalctl -u d7y-peer -n 20";
const START_SNAPSHOTTER: &str = "systemctl start d7y-snapshotter || journalctl -u d7y-snapshotter -n 20";
const FREE: &str = "du -xh -d 3 $(findmnt -nT DIR -o TARGET) | sort -h | tail  # then delete what is not needed, or enlarge the disk";
const PRUNE: &str = "crictl rmi --prune";

fn old_kernel() -> FileBackedErofs {
    FileBackedErofs::KernelRefuses("this kernel does not".into())
}

const CONFIGURATIONS: &[Row] = &[
    Row {
        what: "a key of the peer that there is not",
        broken: |node, _| node.peer["store"]["limits"] = json!("5GiB"),
        bad: &[(
            "config.peer",
            Failed,
            "sudoedit DIR/peer.yaml && d7y-peer --config DIR/peer.yaml --check-config",
        )],
    },
    Row {
        what: "a key of the snapshotter that there is not",
        broken: |node, _| node.snapshotter["drivers"] = json!("auto"),
        bad: &[(
            "config.snapshotter",
            Failed,
            "sudoedit DIR/snapshotter.yaml && d7y-snapshotter --config DIR/snapshotter.yaml --check-config",
        )],
    },
];

const KERNELS: &[Row] = &[
    Row {
        what: "nobody may mount",
        broken: |node, _| node.machine.is_root = false,
        bad: &[("kernel", Warning, "sudo d7y doctor")],
    },
    Row {
        what: "containerd believes in idmapped mounts, the kernel makes none",
        broken: |node, _| {
            node.use_erofs();
            node.machine.id_mapped = IdMappedMounts::Refused("none".into());
        },
        bad: &[("containerd.config", Failed, INSTALL)],
    },
    Row {
        what: "idmapped mounts, of which containerd does not know",
        broken: |node, _| node.snapshotter["driver"] = json!("erofs"),
        bad: &[("containerd.config", Failed, INSTALL)],
    },
    Row {
        what: "no FUSE",
        broken: |node, _| node.machine.has_fuse = false,
        bad: &[("kernel.fuse", Failed, "modprobe fuse")],
    },
    Row {
        what: "no overlayfs (ENODEV)",
        broken: |node, _| node.machine.overlay_errno = Some(19),
        bad: &[("kernel.overlayfs", Failed, "modprobe overlay")],
    },
    Row {
        what: "overlayfs, but not on this file system (EINVAL)",
        broken: |node, _| node.machine.overlay_errno = Some(22),
        bad: &[("kernel.overlayfs", Failed, ELSEWHERE)],
    },
    Row {
        what: "the snapshotter's directory cannot be made",
        broken: |node, _| {
            fs::write(node.at("file"), "").unwrap();
            node.snapshotter["rootDirectory"] = json!(node.at("file/root"));
            node.containerd_config = stanza(2, &node.at("snapshotter.sock"), &node.at("file/root"));
        },
        bad: &[(
            "kernel",
            Failed,
            "set `rootDirectory: DIRECTORY THAT ROOT CAN WRITE IN` in DIR/snapshotter.yaml; \
             systemctl restart d7y-snapshotter",
        )],
    },
];

const CONTAINERDS: &[Row] = &[
    Row {
        what: "no containerd is installed",
        broken: |node, _| node.banner = None,
        bad: &[("containerd.version", Failed, "apt-get install containerd")],
    },
    Row {
        what: "containerd is too old",
        broken: |node, _| node.banner = Some("1.5.11"),
        bad: &[(
            "containerd.version",
            Failed,
            "apt-get install --only-upgrade containerd && systemctl restart containerd",
        )],
    },
    Row {
        what: "containerd was never told of d7y",
        broken: |node, _| node.containerd_config = "version = 2\n".into(),
        bad: &[("containerd.config", Failed, INSTALL)],
    },
    Row {
        what: "containerd is told of another socket",
        broken: |node, _| {
            node.containerd_config = stanza(2, Path::new("/run/other.sock"), &node.at("root"));
        },
        bad: &[("containerd.config", Failed, INSTALL)],
    },
    Row {
        what: "containerd's file cannot be read",
        broken: |node, _| node.containerd_config = "version = \n".into(),
        bad: &[(
            "containerd.config",
            Failed,
            "sudoedit DIR/config.toml && DIR/containerd.sh --config DIR/config.toml config dump",
        )],
    },
    Row {
        what: "the CRI plugin is switched off, and another one",
        broken: |node, _| {
            let list = "disabled_plugins = [\"io.containerd.cri.v1.images\", \"io.containerd.nri.v1.nri\"]";
            node.containerd_config = format!("{list}\n{}", node.containerd_config);
        },
        bad: &[(
            "containerd.config",
            Warning,
            "set `disabled_plugins = [\"io.containerd.nri.v1.nri\"]` in DIR/config.toml; \
             systemctl restart containerd",
        )],
    },
    Row {
        what: "containerd 1.7 measures a directory that there is not",
        broken: |node, _| node.older_containerd(),
        bad: &[("containerd.config", Warning, "mkdir -p DIR/containerd/io.containerd.snapshotter.v1.d7y")],
    },
    Row {
        what: "containerd 1.7 with that directory",
        broken: |node, _| {
            node.older_containerd();
            fs::create_dir_all(node.at("containerd/io.containerd.snapshotter.v1.d7y")).unwrap();
        },
        bad: &[],
    },
    Row {
        what: "the snapshotter is not told of containerd",
        broken: |node, _| node.snapshotter["containerd"]["socket"] = json!(null),
        bad: &[(
            "containerd.running",
            Warning,
            "set `containerd.socket: /run/containerd/containerd.sock` in DIR/snapshotter.yaml; \
             systemctl restart d7y-snapshotter",
        )],
    },
    Row {
        what: "containerd is down",
        broken: |node, _| node.machine.plugin = None,
        bad: &[(
            "containerd.running",
            Failed,
            "systemctl start containerd || journalctl -u containerd -n 20",
        )],
    },
    Row {
        what: "containerd has not read its file again",
        broken: |node, _| node.machine.plugin = Some(PluginState::Missing),
        bad: &[("containerd.running", Failed, "systemctl restart containerd")],
    },
    Row {
        what: "containerd's plugin did not come up",
        broken: |node, _| node.machine.plugin = Some(PluginState::Broken("no socket".into())),
        bad: &[("containerd.running", Failed, "systemctl restart d7y-snapshotter containerd")],
    },
];

const DISKS: &[Row] = &[
    Row {
        what: "a store of another layout",
        broken: |node, _| {
            fs::create_dir(node.at("store")).unwrap();
            fs::write(node.at("store/format"), "99\n").unwrap();
        },
        bad: &[(
            "store.layout",
            Failed,
            "systemctl stop d7y-peer; mv DIR/store DIR/store.old; systemctl start d7y-peer",
        )],
    },
    Row {
        what: "a store that cannot be made",
        broken: |node, _| {
            fs::write(node.at("file"), "").unwrap();
            node.peer["store"]["directory"] = json!(node.at("file"));
        },
        bad: &[
            (
                "store.layout",
                Failed,
                "systemctl stop d7y-peer; mv DIR/file DIR/file.old; systemctl start d7y-peer",
            ),
            (
                "store.writable",
                Failed,
                "set `store.directory: DIRECTORY THAT THE PEER CAN WRITE IN` in DIR/peer.yaml; \
                 systemctl restart d7y-peer",
            ),
        ],
    },
    Row {
        what: "a disk that is nearly full",
        broken: |node, _| node.machine.space.free_bytes = d7y_store::RESERVE_BYTES + 1,
        bad: &[("disk.store", Warning, FREE), ("disk.snapshots", Warning, PRUNE)],
    },
    Row {
        what: "a disk that is full",
        broken: |node, _| node.machine.space.free_bytes = d7y_store::RESERVE_BYTES - 1,
        bad: &[("disk.store", Failed, FREE), ("disk.snapshots", Failed, PRUNE)],
    },
    Row {
        what: "a disk with few inodes",
        broken: |node, _| node.machine.space.inodes_free = 100,
        bad: &[("disk.store", Warning, PRUNE), ("disk.snapshots", Warning, PRUNE)],
    },
    Row {
        what: "a file system that makes inodes as it goes",
        broken: |node, _| (node.machine.space.inodes, node.machine.space.inodes_free) = (0, 0),
        bad: &[],
    },
    Row {
        what: "a limit that is larger than the disk",
        broken: |node, _| node.peer["store"]["limit"] = json!("201GiB"),
        bad: &[(
            "store.limit",
            Warning,
            "set `store.limit: 100GiB` in DIR/peer.yaml; systemctl reload d7y-peer",
        )],
    },
];

const DAEMONS: &[Row] = &[
    Row {
        what: "no socket of the peer",
        broken: |node, _| {
            node.sockets.remove("peer.sock");
            fs::remove_file(node.at("peer.sock")).unwrap();
        },
        bad: &[("peer.socket", Failed, START_PEER)],
    },
    Row {
        what: "a socket that a dead snapshotter has left",
        broken: |node, _| drop(node.sockets.remove("snapshotter.sock")),
        bad: &[("snapshotter.socket", Failed, START_SNAPSHOTTER)],
    },
    Row {
        what: "the snapshotter looks for the peer elsewhere",
        broken: |node, _| node.snapshotter["peer"]["socket"] = json!("/run/other.sock"),
        bad: &[(
            "peer.socket",
            Failed,
            "set `peer.socket: DIR/peer.sock` in DIR/snapshotter.yaml; systemctl restart d7y-snapshotter",
        )],
    },
    Row {
        what: "the peer is not well",
        broken: |node, site| node.peer["observability"]["listen"] = json!([site.ill]),
        bad: &[(
            "peer.health",
            Failed,
            "journalctl -u d7y-peer -n 50  # docs/how-to/troubleshoot.md explains each problem",
        )],
    },
    Row {
        what: "the snapshotter does not say how it is",
        broken: |node, _| node.snapshotter["metrics"]["listen"] = json!(NOBODY),
        bad: &[("snapshotter.health", Failed, START_SNAPSHOTTER)],
    },
];

#[tokio::test(flavor = "multi_thread")]
async fn each_bad_state_is_named_with_what_fixes_it() {
    let site = Site::start().await;
    let well = Row { what: "nothing", broken: |_, _| {}, bad: &[] };
    let tables = [
        &[well],
        KERNELS,
        drivers::ROWS,
        CONTAINERDS,
        DISKS,
        DAEMONS,
        clusters::ROWS,
        registries::ROWS,
        pods::ROWS,
        hosts::ROWS,
        kata::ROWS,
        verifiers::ROWS,
    ];
    for row in tables.into_iter().flatten() {
        let (report, found, expected) = row.look(&site).await;
        assert_eq!(found, expected, "{}: {:#?}", row.what, report.checks);
        let fails = row.bad.iter().any(|(_, state, _)| *state == Failed);
        assert_eq!(report.exit_code(), u8::from(fails), "{}", row.what);
    }
    // Defaults stand in for what a faulty file says: what they lead to differs from machine to machine.
    for row in CONFIGURATIONS {
        let (report, found, expected) = row.look(&site).await;
        assert!(found.contains(&expected[0]), "{}: {:#?}", row.what, report.checks);
        assert_eq!(report.exit_code(), 1, "{}", row.what);
    }
}

/// Name, state and remedy of each line that is not ok.
type Lines = Vec<(&'static str, State, String)>;

impl Row {
    /// The report, what it has that is not ok, and what it should have.
    async fn look(&self, site: &Site) -> (Report, Lines, Lines) {
        let mut node = Node::well(site);
        (self.broken)(&mut node, site);
        let report = node.examine().await;
        let bad = report.checks.iter().filter(|check| check.state != State::Ok);
        let remedy = |check: &Check| check.fix.as_ref().map(ToString::to_string).unwrap_or_default();
        let found = bad.map(|check| (check.name, check.state, remedy(check))).collect();
        let at = node.directory.path().display();
        let fill = |fix: &str| fix.replace("DIR/", &format!("{at}/")).replace("DIR ", &format!("{at} "));
        let expected = self.bad.iter().map(|(name, state, fix)| (*name, *state, fill(fix))).collect();
        (report, found, expected)
    }
}
