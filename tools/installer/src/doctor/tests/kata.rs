use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use serde_json::json;

use super::site::Site;
use super::{Node, Row, old_kernel};
use crate::doctor::check::State::{Failed, Warning};

const NAME: &str = "io.containerd.kata-qemu.v2";
const TUNED: &str = "[hypervisor.qemu]\nshared_fs = 'virtio-fs'\nvirtio_fs_extra_args = ['--thread-pool-size=16', '--xattr']\n\
    [agent.kata]\ncreate_container_timeout = 120\n";
const UNTUNED: &str = "[hypervisor.qemu]\nshared_fs = 'virtio-fs'\nvirtio_fs_extra_args = ['--thread-pool-size=1', '--announce-submounts']\n\
    [runtime]\ncreate_container_timeout = 60\n";
const LONGER: &str = "set `create_container_timeout = 120` in DIR/kata.toml; new pods use it";

pub const ROWS: &[Row] = &[
    Row { what: "a tuned Kata", broken: |node, _| install(node, "Rust", "4.1.0", TUNED, None), bad: &[] },
    Row {
        what: "Kata with its default settings",
        broken: |node, _| install(node, "Golang", "3.23.0", UNTUNED, None),
        bad: &[
            (
                "kata.virtiofs",
                Warning,
                "set `virtio_fs_extra_args = [\"--announce-submounts\", \"--thread-pool-size=16\", \"--xattr\"]` in DIR/kata.toml; new pods use it",
            ),
            ("kata.timeout", Warning, LONGER),
        ],
    },
    Row {
        what: "a disk does not depend on virtiofsd",
        broken: |node, _| install(node, "Golang", "3.23.0", UNTUNED, Some("layerDisk")),
        bad: &[("kata.timeout", Warning, LONGER)],
    },
    Row {
        what: "a drop-in turns virtio-fs off",
        broken: |node, _| {
            install(node, "Rust", "4.1.0", TUNED, None);
            fs::create_dir(node.at("config.d")).unwrap();
            fs::write(node.at("config.d/10.toml"), "[hypervisor.qemu]\nshared_fs = 'none'\n").unwrap();
        },
        bad: &[(
            "kata.virtiofs",
            Warning,
            "set `shared_fs = \"virtio-fs\"` in DIR/config.d/10.toml; new pods use it",
        )],
    },
    Row {
        what: "the Go runtime gets the form of runtime-rs",
        broken: |node, _| install(node, "Golang", "4.1.0", TUNED, Some("disk")),
        bad: &[(
            "kata.runtime",
            Failed,
            "set `vm.runtimes: [{name: io.containerd.kata-qemu.v2, rootfs: layerDisk}]` in DIR/snapshotter.yaml; systemctl restart d7y-snapshotter",
        )],
    },
    Row {
        what: "runtime-rs is too old for a disk",
        broken: |node, _| install(node, "Rust", "3.28.0", TUNED, Some("disk")),
        bad: &[(
            "kata.runtime",
            Failed,
            "set `vm.runtimes: [{name: io.containerd.kata-qemu.v2, rootfs: share}]` in DIR/snapshotter.yaml; systemctl restart d7y-snapshotter",
        )],
    },
    Row {
        what: "the Go runtime is too old for a disk",
        broken: |node, _| install(node, "Golang", "3.22.0", TUNED, Some("layerDisk")),
        bad: &[(
            "kata.runtime",
            Failed,
            "set `vm.runtimes: [{name: io.containerd.kata-qemu.v2, rootfs: share}]` in DIR/snapshotter.yaml; systemctl restart d7y-snapshotter",
        )],
    },
    Row {
        what: "the kernel cannot mount layerDisk, and another runtime is listed",
        broken: |node, _| {
            install(node, "Golang", "4.1.0", TUNED, None);
            node.machine.erofs = old_kernel();
            let other = json!({"name": "io.containerd.other.v2", "rootfs": "disk"});
            node.snapshotter["vm"] = json!({"runtimes": [other, {"name": NAME, "rootfs": "layerDisk"}]});
        },
        bad: &[(
            "kata.erofs",
            Warning,
            "set `vm.runtimes: [{name: io.containerd.other.v2, rootfs: disk}, {name: io.containerd.kata-qemu.v2, rootfs: share}]` \
                 in DIR/snapshotter.yaml; systemctl restart d7y-snapshotter",
        )],
    },
    Row {
        what: "a disk has no virtio-fs to fall back to",
        broken: |node, _| {
            install(node, "Rust", "4.1.0", "[hypervisor.qemu]\nshared_fs = 'none'\n", Some("disk"))
        },
        bad: &[(
            "kata.virtiofs",
            Warning,
            "set `shared_fs = \"virtio-fs\"` in DIR/kata.toml; new pods use it",
        )],
    },
    Row {
        what: "mkfs.ext4 is missing",
        broken: |node, _| {
            install(node, "Rust", "4.1.0", TUNED, Some("disk"));
            node.machine.programs.clear();
        },
        bad: &[("kata.mkfs", Failed, "apt-get install e2fsprogs")],
    },
    Row {
        what: "a listed runtime is not installed",
        broken: |node, _| {
            node.snapshotter["vm"] =
                json!({"runtimes": [{"name": "io.containerd.kata.v2", "rootfs": "share"}]})
        },
        bad: &[("kata.runtime", Warning, "containerd config dump | grep runtime_type")],
    },
    Row {
        what: "containerd has a runtime whose shim is missing",
        broken: |node, _| {
            node.containerd_config += &format!(
                "\n[plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.kata-qemu]\nruntime_type = '{NAME}'\n"
            );
        },
        bad: &[("kata.runtime", Warning, "containerd-shim-kata-qemu-v2 --version")],
    },
    Row {
        what: "Kata's configuration is missing",
        broken: |node, _| {
            install(node, "Rust", "4.1.0", TUNED, None);
            fs::remove_file(node.at("kata.toml")).unwrap();
        },
        bad: &[(
            "kata.config",
            Warning,
            "find /etc/kata-containers /usr/share/defaults/kata-containers /opt/kata/share/defaults/kata-containers -name 'configuration*.toml'",
        )],
    },
    Row {
        what: "Kata's configuration is not TOML",
        broken: |node, _| install(node, "Rust", "4.1.0", "[hypervisor.qemu\n", None),
        bad: &[("kata.config", Warning, "sudoedit DIR/kata.toml")],
    },
    Row {
        what: "a drop-in is not TOML",
        broken: |node, _| {
            install(node, "Rust", "4.1.0", TUNED, None);
            fs::create_dir(node.at("config.d")).unwrap();
            fs::write(node.at("config.d/10.toml"), "shared_fs =\n").unwrap();
        },
        bad: &[("kata.config", Warning, "sudoedit DIR/config.d/10.toml")],
    },
    Row {
        what: "Firecracker gets share",
        broken: |node, _| install(node, "Golang", "4.1.0", "[hypervisor.firecracker]\n", None),
        bad: &[(
            "kata.virtiofs",
            Warning,
            "set `snapshotter = \"devmapper\"` in containerd's entry for io.containerd.kata-qemu.v2; systemctl restart containerd",
        )],
    },
    Row {
        what: "nydusd replaces virtiofsd",
        broken: |node, _| {
            install(node, "Rust", "4.1.0", &TUNED.replace("'virtio-fs'", "'virtio-fs-nydus'"), None)
        },
        bad: &[(
            "kata.virtiofs",
            Warning,
            "set `shared_fs = \"virtio-fs\"` in DIR/kata.toml; new pods use it",
        )],
    },
    Row {
        what: "16 threads as a separate argument",
        broken: |node, _| install(node, "Rust", "4.1.0", &TUNED.replace("size=16", "size', '16"), None),
        bad: &[],
    },
    Row {
        what: "one thread as a separate argument",
        broken: |node, _| install(node, "Rust", "4.1.0", &TUNED.replace("size=16", "size', '1"), None),
        bad: &[(
            "kata.virtiofs",
            Warning,
            "set `virtio_fs_extra_args = [\"--xattr\", \"--thread-pool-size=16\"]` in DIR/kata.toml; new pods use it",
        )],
    },
];

#[tokio::test(flavor = "multi_thread")]
async fn kata_refused_form_names_its_cause() {
    let site = Site::start().await;
    for (language, version, rootfs, size, expected) in [
        ("Golang", "4.1.0", "disk", "10GiB", "which only runtime-rs accepts"),
        ("Rust", "4.1.0", "layerDisk", "10GiB", "which only the Go runtime accepts"),
        ("Golang", "3.22.0", "layerDisk", "10GiB", "which needs version 3.23 or newer"),
        ("Rust", "3.28.0", "disk", "10GiB", "which needs version 3.29 or newer"),
        (
            "Rust",
            "3.31.0",
            "disk",
            "0B",
            "which needs version 3.32 or newer, or a vm.writableDiskSize above 0",
        ),
    ] {
        let mut node = Node::well(&site);
        install(&mut node, language, version, TUNED, Some(rootfs));
        node.snapshotter["vm"]["writableDiskSize"] = json!(size);
        let lines = node.examine().await.checks;
        let line = lines.iter().find(|check| check.name == "kata.runtime").unwrap();
        assert!(line.state == Failed && line.detail.ends_with(expected), "{line:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kata_lines_name_the_version_or_the_confidential_limit() {
    let site = Site::start().await;
    let confidential = "[hypervisor.qemu]\nconfidential_guest = true\nshared_fs = 'none'\n";
    for (config, expected) in [
        (None, None),
        (Some(TUNED), Some("is Kata's runtime-rs 4.1 and gets `rootfs: share`; it also accepts `disk`")),
        (Some(confidential), Some("runs confidential containers, which d7y does not serve lazily")),
    ] {
        let mut node = Node::well(&site);
        if let Some(config) = config {
            install(&mut node, "Rust", "4.1.0", config, None);
        }
        let mut lines = node.examine().await.checks;
        lines.retain(|check| check.name.starts_with("kata."));
        assert_eq!(lines.len(), usize::from(expected.is_some()), "{lines:?}");
        assert!(expected.is_none_or(|expected| lines[0].detail.contains(expected)), "{lines:?}");
    }
}

/// Adds a runtime to containerd, with a script that answers `--version` as Kata's shims do.
fn install(node: &mut Node, language: &str, version: &str, config: &str, rootfs: Option<&str>) {
    let (shim, file) = (node.at("shim.sh"), node.at("kata.toml"));
    let banner = format!(
        "Kata Containers containerd shim ({language}): id: io.containerd.kata.v2, version: {version}, commit: 0"
    );
    fs::write(&shim, format!("#!/bin/sh\necho '{banner}'\n")).unwrap();
    fs::set_permissions(&shim, Permissions::from_mode(0o755)).unwrap();
    fs::write(&file, config).unwrap();
    node.containerd_config += &format!(
        "\n[plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.kata-qemu]\n\
         runtime_type = '{NAME}'\nruntime_path = {shim:?}\nsnapshotter = ''\noptions = {{ConfigPath = {file:?}}}\n"
    );
    if let Some(rootfs) = rootfs {
        node.snapshotter["vm"] = json!({"runtimes": [{"name": NAME, "rootfs": rootfs}]});
    }
}
